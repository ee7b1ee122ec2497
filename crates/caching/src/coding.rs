//! Requests that word `Accept-Encoding` differently and would get the same bytes ([`Policy::match_encoding`](crate::Policy::match_encoding)).
use http::HeaderValue;
use http::header::{ACCEPT_ENCODING, CONTENT_ENCODING, ETAG, HeaderMap};

use crate::Stored;
use crate::structured::members;

/// Maximum number of `Accept-Encoding` codings that are matched individually. Longer lists are only compared as a whole.
const MAX_CODINGS: usize = 12;
const IDENTITY: &[u8] = b"identity";

/// The content codings that a request accepts, `identity` last. `None` if the list has weights or
/// `*`, or is too long. The request then matches only an equal `Accept-Encoding`.
///
/// A store that finds variants by their [`variant_key`](crate::variant_key) keeps a response under the key for its
/// [`shared_coding`](Stored::shared_coding) alone,
/// and tries each of these.
pub fn accepted_codings(request: &HeaderMap) -> Option<Vec<&[u8]>> {
    accepted(request.get_all(ACCEPT_ENCODING).iter())
}

fn accepted<'a>(lines: impl Iterator<Item = &'a HeaderValue>) -> Option<Vec<&'a [u8]>> {
    let named = lines.flat_map(|line| members(line.as_bytes()));
    let named = named.filter(|name| !name.is_empty() && *name != IDENTITY);
    let codings: Vec<_> = named.take(MAX_CODINGS + 1).chain([IDENTITY]).collect();
    let is_name =
        |name: &&[u8]| name.iter().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'));
    (codings.len() <= MAX_CODINGS + 1 && codings.iter().all(is_name)).then_some(codings)
}

impl Stored {
    /// Returns a copy of this response for a request that accepts its content coding plus additional codings. The copy must be revalidated
    /// first, because the origin may prefer an additional coding; afterwards it matches both requests. Returns `None` if the response
    /// cannot be revalidated for this request.
    pub fn for_more_codings(&self, request: &HeaderMap) -> Option<Self> {
        let mut offered = self.offered_codings()?;
        let wanted = accepted_codings(request)?;
        if !wanted.contains(&self.shared_coding()?) || !self.headers.contains_key(ETAG) {
            return None;
        }
        offered.extend(wanted);
        offered.sort_unstable();
        offered.dedup();
        let all = HeaderValue::from_bytes(&offered.join(&b", "[..])).ok()?;
        let mut wider = self.invalidated();
        wider.selecting.iter_mut().flatten().find(|(name, _)| name == ACCEPT_ENCODING)?.1 =
            Some(all);
        Some(wider)
    }

    /// The content coding of this response. `None` if the response fits only the `Accept-Encoding`
    /// of the request that fetched it.
    ///
    /// An uncompressed response counts only if it has an `ETag` and the origin was offered `gzip`. A tag may be the same for all codings,
    /// and would otherwise confirm the uncompressed response although the origin can compress.
    pub fn shared_coding(&self) -> Option<&[u8]> {
        let offered = self.offered_codings()?;
        let mut lines = self.headers.get_all(CONTENT_ENCODING).iter().map(HeaderValue::as_bytes);
        let coding = lines.next().unwrap_or(IDENTITY);
        let was_chosen = coding != IDENTITY
            || offered.contains(&&b"gzip"[..]) && self.headers.contains_key(ETAG);
        (was_chosen && offered.contains(&coding) && lines.next().is_none()).then_some(coding)
    }

    /// Whether the request accepts this response's coding, and the origin was offered every coding
    /// that the request accepts. A response without an `ETag` cannot be validated for further
    /// codings, so it needs only the first condition.
    pub(crate) fn has_coding_for(&self, request: &HeaderMap) -> bool {
        let Some((offered, wanted)) = self.offered_codings().zip(accepted_codings(request)) else {
            return false;
        };
        self.shared_coding().is_some_and(|coding| wanted.contains(&coding))
            && (!self.headers.contains_key(ETAG)
                || wanted.iter().all(|coding| offered.contains(coding)))
    }

    fn offered_codings(&self) -> Option<Vec<&[u8]>> {
        let (_, value) =
            self.selecting.iter().flatten().find(|(name, _)| name == ACCEPT_ENCODING)?;
        accepted(value.iter())
    }
}

#[cfg(test)]
mod tests {
    use http::StatusCode;
    use http::header::VARY;

    use super::*;
    use crate::{Policy, Times, Timestamp};

    #[test]
    fn a_coding_serves_requests_that_would_get_it_too() {
        let policy = Policy { match_encoding: true, ..Policy::default() };
        let accepting =
            |list| HeaderMap::from_iter([(ACCEPT_ENCODING, HeaderValue::from_static(list))]);
        for (offered, coding, wanted, fits, may_be_confirmed) in [
            ("gzip, br", "gzip", "gzip", true, true),
            ("gzip, br", "br", "gzip", false, false),
            ("gzip", "gzip", "gzip, br", false, true),
            ("gzip, br", "gzip", "br, gzip;q=0", false, false),
            ("gzip, br", "identity", "", true, true),
            ("identity", "identity", "gzip", false, false),
        ] {
            let fields = [(VARY, "accept-encoding"), (CONTENT_ENCODING, coding), (ETAG, "\"1\"")];
            let fields = fields.map(|(name, value)| (name, HeaderValue::from_static(value)));
            let times = Times::new(Timestamp::from_unix_ms(0), Timestamp::from_unix_ms(0));
            let stored = Stored::restore(
                &policy,
                StatusCode::OK,
                HeaderMap::from_iter(fields),
                &accepting(offered),
                times,
            );
            let request = accepting(wanted);
            assert_eq!(policy.fits(&stored, &request), fits, "{offered}, {coding}, {wanted}");
            let wider = stored.for_more_codings(&request);
            assert_eq!(wider.is_some(), may_be_confirmed, "{offered}, {coding}, {wanted}");
            assert!(wider.is_none_or(
                |wider| policy.fits(&wider, &request) && wider.freshness().must_validate()
            ));
        }
    }
}
