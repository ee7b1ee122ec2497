//! [`HiddenFailures`]: tells `warm` of a service's failure that a stale response or a substitute hides from other clients.
use http::HeaderMap;

use crate::bounded_table::BoundedTable;
use crate::request::ProxyRequest;
use crate::store::responses::now;
use crate::upstream::StatusClass;
use crate::upstream::quota::retry_after_secs;

/// The response header with the hidden status and the seconds to wait, as in `429 120`. Like all headers that have `ratelimit` in their
/// name, it passes through other nodes without being stored.
pub const HIDDEN_FAILURE_HEADER: &str = "straightway-ratelimit-hidden";
/// Maximum number of failures whose requests are not answered yet.
const MAX_FAILURES: usize = 1024;

/// The values for [`HIDDEN_FAILURE_HEADER`], by the URL that `warm` has asked for. `None` stands for a withdrawal.
#[derive(Debug, Default)]
pub(crate) struct HiddenFailures(BoundedTable<Option<String>, MAX_FAILURES>);

impl HiddenFailures {
    /// Remembers the response to a mirror's step for `warm`, if it is a failure. A member's 504 to the search for a substitute is only a
    /// cache miss.
    pub(super) fn note(&self, step: &ProxyRequest, head: &http::response::Parts) {
        if StatusClass::from_status(head.status) == StatusClass::Outage
            && step.is_mirror_step()
            && step.is_warming()
            && !step.directives().only_if_cached
        {
            let wait_secs = retry_after_secs(&head.headers, now()).unwrap_or(0);
            self.0.insert(step.client_url(), Some(format!("{} {wait_secs}", head.status.as_u16())));
        }
    }

    /// Remembers that kept content answers `step` because the service has withdrawn it. That is no failure, so a retry would not help.
    pub(crate) fn note_withdrawal(&self, step: &ProxyRequest) {
        if step.is_warming() {
            self.0.insert(step.client_url(), None);
        }
    }

    /// Adds the header to a response that stands in for the service's. A service that has not answered counts as 504.
    pub(crate) fn reveal(&self, request: &ProxyRequest, headers: &mut HeaderMap) {
        if request.is_warming()
            && request.preset().is_some()
            && !request.is_offline()
            && !request.directives().only_if_cached
        {
            let failure =
                self.0.remove(request.client_url()).unwrap_or_else(|| Some("504 0".to_owned()));
            if let Some(Ok(value)) = failure.map(|failure| failure.parse()) {
                headers.entry(HIDDEN_FAILURE_HEADER).or_insert(value);
            }
        }
    }
}
