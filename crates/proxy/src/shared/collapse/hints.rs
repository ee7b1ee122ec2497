//! Remembers how the origin recently behaved for each URL, so that later requests skip optimizations that would fail.
use std::time::Duration;

use crate::bounded_table::BoundedTable;

/// The time after which a [`UrlHint`] expires.
const HINT_LIFETIME: Duration = Duration::from_mins(2);
/// Maximum number of hints.
const MAX_HINTS: usize = 64 * 1024;

/// An observation about a URL's recent responses that changes how later requests for the URL are handled.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum UrlHint {
    /// The last response was uncacheable, so requests are not collapsed. Tracked separately for requests with and without credentials.
    HitForPass { with_credentials: bool },
    /// The last response was an uncacheable error, so concurrent requests do not share one fetch. The hint is ignored if another cluster
    /// member is responsible for the URL, because that member may have a stale copy to serve.
    ErrorForPass { with_credentials: bool },
    /// The origin mishandled a range chosen by the node, so clients' `Range` headers are forwarded unchanged.
    ForwardClientRange,
    /// A range request returned a different version of the file. The next download therefore uses a single response on one member, instead
    /// of range requests from several members.
    NoStripes,
    /// The origin returned an error for a conditional request, so the node adds no conditional headers of its own.
    NoConditionalRequests,
    /// The origin rejects `HEAD` requests but accepts `GET`.
    NoHead,
    /// The service with this root URL sends digests with its files, so its index is not asked for them in advance.
    StatesDigests,
    /// A mirror has begun to download the file for a login. Its entries may not be stored yet.
    Downloaded,
}

impl UrlHint {
    /// Returns the two hints that disable request collapsing. Requests with and without credentials have separate hints, and
    /// `with_credentials` selects which.
    pub(crate) fn for_bypass(with_credentials: bool) -> [Self; 2] {
        [Self::HitForPass { with_credentials }, Self::ErrorForPass { with_credentials }]
    }
}

/// The recent [`UrlHint`]s, indexed by a keyed hash of the URL and hint. Clients can flood the table, so a hint may only save origin
/// requests, and must not be needed for correctness.
#[derive(Debug, Default)]
pub(crate) struct UrlHints(BoundedTable<(), MAX_HINTS>);

impl UrlHints {
    pub(crate) fn insert(&self, key: &str, hint: UrlHint) {
        self.0.insert((key, hint), ());
    }

    pub(crate) fn has(&self, key: &str, hint: UrlHint) -> bool {
        self.0.get((key, hint)).is_some_and(|((), age)| age < HINT_LIFETIME)
    }

    pub(crate) fn forget(&self, key: &str, hint: UrlHint) {
        self.0.remove((key, hint));
    }
}
