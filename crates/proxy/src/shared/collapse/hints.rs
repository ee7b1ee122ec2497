//! Remembers how the origin recently behaved for each URL, so that later requests skip optimizations that would fail.
use std::time::Duration;

use crate::bounded_table::BoundedTable;

/// The time after which a [`UrlHint`] expires.
const HINT_LIFETIME: Duration = Duration::from_mins(2);
/// Maximum number of hints in one table.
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
    /// A body failed its digest check, so a client may hold a corrupt partial download.
    WrongDigest,
}

impl UrlHint {
    /// Returns the two hints that disable request collapsing. Requests with and without credentials have separate hints, and
    /// `with_credentials` selects which.
    pub(crate) fn for_bypass(with_credentials: bool) -> [Self; 2] {
        [Self::HitForPass { with_credentials }, Self::ErrorForPass { with_credentials }]
    }
}

/// The recent [`UrlHint`]s, indexed by a keyed hash of the URL and hint. A hash collision is harmless: at worst the node sends extra origin
/// requests or ignores a client's `Range`.
#[derive(Debug, Default)]
pub(crate) struct UrlHints {
    /// The hints that merely avoid wasted origin requests. Clients can flood this table, so it holds no hints needed for correctness.
    optimizations: Table,
    /// The [`UrlHint::WrongDigest`] hints, which stop clients from completing a corrupt file. Stored separately so that other hints cannot
    /// evict them.
    wrong_digests: Table,
}

type Table = BoundedTable<(), MAX_HINTS>;

impl UrlHints {
    fn table(&self, hint: UrlHint) -> &Table {
        if hint == UrlHint::WrongDigest { &self.wrong_digests } else { &self.optimizations }
    }

    pub(crate) fn insert(&self, key: &str, hint: UrlHint) {
        self.table(hint).insert((key, hint), ());
    }

    pub(crate) fn has(&self, key: &str, hint: UrlHint) -> bool {
        self.table(hint).get((key, hint)).is_some_and(|((), age)| age < HINT_LIFETIME)
    }

    pub(crate) fn forget(&self, key: &str, hint: UrlHint) {
        self.table(hint).remove((key, hint));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_hints_do_not_displace_a_wrong_digest() {
        let hints = UrlHints::default();
        hints.insert("file", UrlHint::WrongDigest);
        for number in 0..=MAX_HINTS {
            hints.insert(&number.to_string(), UrlHint::ForwardClientRange);
        }
        let kept = (0..=MAX_HINTS)
            .filter(|number| hints.has(&number.to_string(), UrlHint::ForwardClientRange));
        assert_eq!(kept.count(), MAX_HINTS);
        assert!(hints.has("file", UrlHint::WrongDigest));
    }
}
