//! Lets requests with different `Accept-Encoding` headers share a stored response
//! ([`Policy::match_encoding`](crate::Policy::match_encoding)).
use http::HeaderValue;
use http::header::{ACCEPT_ENCODING, CONTENT_ENCODING, ETAG, HeaderMap};

use crate::Stored;
use crate::structured::members;

/// Maximum number of `Accept-Encoding` codings that are matched individually. Longer lists are only compared as a whole.
const MAX_CODINGS: usize = 12;
const IDENTITY: &[u8] = b"identity";

/// Returns the content codings in the request's `Accept-Encoding`, with `identity` last. Returns `None` if the header has weights or `*`,
/// or is too long. Such a request matches only responses fetched with an equal header.
///
/// To share variants, store each response under the [`variant_key`](crate::variant_key) for its [`shared_coding`](Stored::shared_coding),
/// and look up the key for each coding returned here.
pub fn accepted_codings(request: &HeaderMap) -> Option<Vec<&[u8]>> {
    parse_accepted_codings(request.get_all(ACCEPT_ENCODING).iter())
}

fn parse_accepted_codings<'a>(
    lines: impl Iterator<Item = &'a HeaderValue>,
) -> Option<Vec<&'a [u8]>> {
    let named = lines.flat_map(|line| members(line.as_bytes()));
    let named = named.filter(|name| !name.is_empty() && *name != IDENTITY);
    let codings: Vec<_> = named.take(MAX_CODINGS + 1).chain([IDENTITY]).collect();
    let is_name =
        |name: &&[u8]| name.iter().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'));
    (codings.len() <= MAX_CODINGS + 1 && codings.iter().all(is_name)).then_some(codings)
}

impl Stored {
    /// Returns a copy of this response that also matches the `Accept-Encoding` of `request`. The copy must be revalidated before use,
    /// because the origin may prefer a coding that only `request` accepts.
    ///
    /// Returns `None` if the response has no `ETag`, or its coding cannot be shared with `request`.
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

    /// Returns this response's content coding, if the response can be shared with requests that have a different `Accept-Encoding`.
    ///
    /// An uncompressed response is shared only if it has an `ETag` and was fetched by a request that accepted `gzip`. If that request did
    /// not accept `gzip`, the origin may have a compressed version that other clients should get. Revalidation might not reveal that
    /// version, because some origins use one `ETag` for all codings.
    pub fn shared_coding(&self) -> Option<&[u8]> {
        let offered = self.offered_codings()?;
        let mut lines = self.headers.get_all(CONTENT_ENCODING).iter().map(HeaderValue::as_bytes);
        let coding = lines.next().unwrap_or(IDENTITY);
        let was_chosen = coding != IDENTITY
            || offered.contains(&&b"gzip"[..]) && self.headers.contains_key(ETAG);
        (was_chosen && offered.contains(&coding) && lines.next().is_none()).then_some(coding)
    }

    /// Whether this response's content coding can be served to `request` without asking the origin. `request` must accept the coding. If
    /// the response has an `ETag`, the origin must also have been offered every coding that `request` accepts. Otherwise a revalidation
    /// might yield a better coding.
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
        parse_accepted_codings(value.iter())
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
            assert_eq!(
                policy.matches_variant(&stored, &request),
                fits,
                "{offered}, {coding}, {wanted}"
            );
            let wider = stored.for_more_codings(&request);
            assert_eq!(wider.is_some(), may_be_confirmed, "{offered}, {coding}, {wanted}");
            assert!(wider.is_none_or(|wider| policy.matches_variant(&wider, &request)
                && wider.freshness().must_validate()));
        }
    }
}
