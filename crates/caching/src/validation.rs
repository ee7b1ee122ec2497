//! Requests that validate or complete stored responses (RFC 9111 §4.3.1).
use std::ops::Range;

use http::header::{
    ACCEPT_ENCODING, ETAG, HeaderMap, IF_MATCH, IF_MODIFIED_SINCE, IF_NONE_MATCH, IF_RANGE,
    IF_UNMODIFIED_SINCE, LAST_MODIFIED, RANGE,
};
use http::{HeaderValue, Method};

use crate::Stored;
use crate::etag::{self, Comparison, EntityTag};
use crate::parts::strong_tag;
use crate::selecting::is_equal;

impl Stored {
    /// Turns a request into a conditional one that validates this response.
    ///
    /// This removes the client's own preconditions and range, so apply them afterwards with [`answer`](Self::answer). A `HEAD` request is
    /// left unconditional, because its response carries the same information as a 304 (RFC 9111 §4.3.5).
    ///
    /// Pass the client's request headers as `headers`, after [`remove_hop_by_hop`](crate::remove_hop_by_hop). For a background
    /// revalidation, pass the result of [`selecting`](Self::selecting).
    pub fn make_conditional(&self, method: &Method, headers: &mut HeaderMap) {
        for name in
            [IF_MATCH, IF_NONE_MATCH, IF_MODIFIED_SINCE, IF_UNMODIFIED_SINCE, IF_RANGE, RANGE]
        {
            headers.remove(name);
        }
        if *method == Method::HEAD {
            return;
        }
        // Send both validators exactly as received, because old servers do not support entity tags.
        for (validator, condition) in [(ETAG, IF_NONE_MATCH), (LAST_MODIFIED, IF_MODIFIED_SINCE)] {
            if let Some(value) = self.headers().get(validator) {
                headers.insert(condition, value.clone());
            }
        }
    }

    /// Sets `Range` and `If-Range` in `headers` to fetch the missing `bytes` of this partially stored response. If the representation has
    /// changed, the origin sends the new one in full.
    ///
    /// Returns `false` and leaves `headers` unchanged if `bytes` is empty or the response has no strong `ETag`, which is needed to combine
    /// ranges (RFC 9111 §3.4).
    pub fn make_partial(&self, bytes: &Range<u64>, headers: &mut HeaderMap) -> bool {
        let tag = self.headers().get(ETAG).filter(|_| strong_tag(self.headers()).is_some());
        let range = bytes.end.checked_sub(1).filter(|last| *last >= bytes.start);
        let range = range.map(|last| format!("bytes={}-{last}", bytes.start));
        let (Some(tag), Some(Ok(range))) = (tag, range.map(HeaderValue::try_from)) else {
            return false;
        };
        for name in [IF_MATCH, IF_NONE_MATCH, IF_MODIFIED_SINCE, IF_UNMODIFIED_SINCE] {
            headers.remove(name);
        }
        headers.insert(RANGE, range);
        headers.insert(IF_RANGE, tag.clone());
        true
    }
}

/// Maximum number of entity tags added to `If-None-Match`, so that servers do not reject the request as too long.
const MAX_OFFERED_ETAGS: usize = 32;

/// Adds the entity tags of up to 32 stored variants to `If-None-Match`, so that the origin can select a variant with a 304 (RFC 9111
/// §4.3.1). Call this when no variant matches the request.
///
/// Only strong tags are added, because many servers use one weak tag for all content codings. The client's preconditions are kept, and
/// nothing is added if that would change their meaning. Do not pass partially stored variants (RFC 9111 §4.3.2).
pub fn offer_variants<V: AsRef<Stored>>(variants: &[V], headers: &mut HeaderMap) {
    let client_lines: Vec<_> = headers.get_all(IF_NONE_MATCH).iter().cloned().collect();
    let client_lines: Vec<&[u8]> =
        client_lines.iter().map(|line| line.as_bytes().trim_ascii()).collect();
    let others = [IF_MATCH, IF_UNMODIFIED_SINCE, IF_MODIFIED_SINCE];
    if client_lines.contains(&&b"*"[..])
        || client_lines.is_empty() && others.iter().any(|name| headers.contains_key(name))
    {
        return;
    }
    let mut tags = client_lines;
    let offered =
        variants.iter().map(AsRef::as_ref).filter(|stored| can_be_offered(stored, headers));
    for stored in offered.take(MAX_OFFERED_ETAGS) {
        let Some(text) = stored.etag().map(|tag| tag.as_bytes().trim_ascii()) else { continue };
        let Some(tag) = EntityTag::parse(text) else { continue };
        if !tags
            .iter()
            .flat_map(|list| etag::list(list))
            .any(|other| other.matches(&tag, Comparison::Weak))
        {
            tags.push(text);
        }
    }
    if let Ok(list) = HeaderValue::from_bytes(&tags.join(&b", "[..]))
        && !tags.is_empty()
    {
        headers.insert(IF_NONE_MATCH, list);
    }
}

/// Whether the `ETag` of `stored` may be offered in `If-None-Match` for a request that does not match its `Vary` headers.
///
/// The tag must be strong. If `Vary` lists `Accept-Encoding`, the request must also match the stored value of that header. Without this
/// rule, a 304 could select the wrong content coding. Some servers use one tag for several codings. Others return 304 for the uncompressed
/// response, whichever codings the client accepts.
pub(crate) fn can_be_offered(stored: &Stored, request: &HeaderMap) -> bool {
    let mut fields = stored.selecting.iter().flatten();
    let coding = fields.find(|(name, _)| *name == ACCEPT_ENCODING);
    strong_tag(stored.headers()).is_some()
        && coding.is_none_or(|(name, value)| is_equal(name, value.as_ref(), request))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{fields, stored};

    #[test]
    fn the_stored_validators_replace_the_client_s_conditions() {
        const CLIENT: &str = "Accept: a\nIf-None-Match: \"b\"\nIf-Modified-Since: b\nIf-Match: \"b\"\n\
            If-Unmodified-Since: b\nIf-Range: \"b\"\nRange: bytes=0-";
        for (method, response, expected) in [
            (
                Method::GET,
                "ETag: W/\"a\"\nLast-Modified: x",
                "If-None-Match: W/\"a\"\nIf-Modified-Since: x",
            ),
            (Method::GET, "ETag: unquoted", "If-None-Match: unquoted"),
            (Method::GET, "", ""),
            (Method::HEAD, "ETag: \"a\"", ""),
        ] {
            let mut headers = fields(CLIENT);
            stored(response).make_conditional(&method, &mut headers);
            assert_eq!(headers, fields(&format!("Accept: a\n{expected}")), "{method} {response}");
        }
    }

    #[test]
    fn parts_are_asked_for_with_a_strong_tag() {
        let mut headers = fields("Accept: a\nIf-None-Match: \"b\"\nRange: bytes=0-");
        assert!(!stored("ETag: W/\"a\"").make_partial(&(5..10), &mut headers));
        assert!(!stored("Last-Modified: x").make_partial(&(5..10), &mut headers));
        assert!(!stored("ETag: \"a\"").make_partial(&(5..5), &mut headers));
        assert_eq!(headers.len(), 3);
        assert!(stored("ETag: \"a\"").make_partial(&(5..10), &mut headers));
        assert_eq!(headers, fields("Accept: a\nRange: bytes=5-9\nIf-Range: \"a\""));
    }

    #[test]
    fn tags_of_all_variants_join_those_of_the_client() {
        let variants = [
            "ETag: \"a\"",
            "",
            "ETag: W/\"b\"",
            "ETag: \"a\"",
            "ETag: c",
            "Vary: Accept-Encoding\nETag: \"d\"",
        ]
        .map(stored);
        for (client, expected) in [
            ("", "If-None-Match: \"a\", \"d\""),
            ("Range: bytes=0-", "Range: bytes=0-\nIf-None-Match: \"a\", \"d\""),
            ("If-None-Match: \"b\", \"d\"", "If-None-Match: \"b\", \"d\", \"a\""),
            ("Accept-Encoding: gzip", "Accept-Encoding: gzip\nIf-None-Match: \"a\""),
            ("If-None-Match: *", "If-None-Match: *"),
            ("If-Modified-Since: x", "If-Modified-Since: x"),
        ] {
            let mut headers = fields(client);
            offer_variants(&variants, &mut headers);
            assert_eq!(headers, fields(expected), "{client}");
        }
        let mut headers = fields("");
        offer_variants(&variants[1..2], &mut headers);
        assert!(headers.is_empty());
    }
}
