//! Derives requests for other ranges of the same body.
use std::ops::Range;

use http::Method;
use http::header::{IF_RANGE, RANGE};

use super::{CONDITIONAL_HEADERS, ProxyRequest};
use crate::ranges::range_header;

impl ProxyRequest {
    /// Derives an unconditional `GET` for `range`. `None` requests the whole body.
    pub(crate) fn for_range(&self, range: Option<&Range<u64>>) -> Self {
        let mut headers = self.headers.clone();
        for name in CONDITIONAL_HEADERS.iter().chain(&[RANGE, IF_RANGE]) {
            headers.remove(name);
        }
        headers.extend(range.map(|range| (RANGE, range_header(range))));
        self.subrequest(Method::GET, headers)
    }
}
