//! Whether a response may be stored (RFC 9111 §3).
use http::header::{
    CONTENT_LENGTH, CONTENT_LOCATION, CONTENT_RANGE, CONTENT_TYPE, EXPIRES, IF_RANGE,
};
use http::{HeaderMap, Method, StatusCode};

use crate::directives::ResponseDirectives;
use crate::fields::{add_date, remove_unstorable};
use crate::freshness::{configured_lifetime, is_heuristically_cacheable};

use crate::reference::resolve_same_origin;
use crate::refusal::{NotStored, refusal_for_request};
use crate::selecting::extract_selecting_headers;
use crate::{ContentRange, Policy, RequestHead, ResponseHead, Stored, Times, Timestamp};

/// A response that may be stored, once its body has arrived completely.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Storable {
    /// The body is the whole representation.
    Whole(Stored),
    /// The body is only this range of the representation. The head describes the full representation, including its length.
    Part(Stored, ContentRange),
}

impl Policy {
    /// Decides whether a response may be stored, and makes the head to store.
    ///
    /// `requested` is the time at which the request was sent, `received` the time at which the head of the response arrived.
    /// Store a body only if it arrived completely (RFC 9112 §8). For an incomplete one, keep the head only if it has a strong
    /// `ETag`, and record which bytes are there (RFC 9111 §3.3).
    ///
    /// ```
    /// use straightway_caching::{NotStored, Policy, Storable, Timestamp};
    ///
    /// let sent = Timestamp::from_unix_ms(1000);
    /// let arrived = Timestamp::from_unix_ms(1100);
    /// let store = |cache_control| {
    ///     let request = http::Request::get("/a").body(())?;
    ///     let response = http::Response::builder().header("cache-control", cache_control).body(())?;
    ///     let policy = Policy::default();
    ///     Ok::<_, http::Error>(policy.store(&(&request).into(), &(&response).into(), sent, arrived))
    /// };
    /// assert!(matches!(store("max-age=60")?, Ok(Storable::Whole(_))));
    /// assert_eq!(store("max-age=60, private")?, Err(NotStored::Private));
    /// # Ok::<(), http::Error>(())
    /// ```
    pub fn store(
        &self,
        request: &RequestHead<'_>,
        response: &ResponseHead<'_>,
        requested: Timestamp,
        received: Timestamp,
    ) -> Result<Storable, NotStored> {
        let directives = ResponseDirectives::of(response.headers, &self.targeted);
        let explicit = directives.max_age.is_some()
            || directives.s_maxage.is_some()
            || !directives.targeted && response.headers.contains_key(EXPIRES);
        if request.method() != Method::GET && !(explicit && answers_get(request, response)) {
            return Err(NotStored::Method);
        }
        if matches!(response.status.as_u16(), 100..=199 | 304 | 412 | 416 | 428 | 429 | 431 | 511) {
            return Err(NotStored::Status);
        }
        if let Some(reason) = refusal_for_request(request, response.status, &directives) {
            return Err(reason);
        }
        let selecting = extract_selecting_headers(request.sent(), response.headers);
        if selecting.is_none() {
            return Err(NotStored::Varies);
        }
        if !explicit && !directives.public && !is_heuristically_cacheable(response.status) {
            return Err(NotStored::NotExplicit);
        }

        if is_stream(response.headers, explicit) {
            return Err(NotStored::Stream);
        }
        let mut headers = response.headers.clone();
        remove_unstorable(&mut headers, self, &directives);
        add_date(&mut headers, received);
        let part = match response.status {
            StatusCode::PARTIAL_CONTENT => {
                Some(rewrite_partial_headers(request, &mut headers).ok_or(NotStored::Part)?)
            }
            _ => None,
        };
        let status = if part.is_some() { StatusCode::OK } else { response.status };
        let times = Times::new(requested, received);
        let stored = Stored::from_parts(self, status, headers, selecting, times, &directives)
            .with_request_flags(request);
        let is_for_all = if stored.is_never_fresh() {
            directives.public || directives.s_maxage.is_some()
        } else {
            explicit || configured_lifetime(self, status).is_some()
        };
        if stored.had_credentials && !is_for_all {
            return Err(NotStored::Credentials);
        }
        if part.is_some_and(|range| !range.is_complete()) && !stored.has_safe_validator() {
            return Err(NotStored::Part);
        }
        let freshness = stored.freshness();
        let may_be_stale = !freshness.never_stale()
            && (!freshness.stale_while_revalidate().is_zero()
                || freshness.stale_if_error().is_some_and(|limit| !limit.is_zero()));
        let is_usable =
            !freshness.must_validate() && (freshness.is_fresh(received) || may_be_stale);
        if !is_usable && !stored.has_validator() {
            return Err(NotStored::Useless);
        }
        Ok(match part {
            Some(range) if !range.is_complete() => Storable::Part(stored, range),
            _ => Storable::Whole(stored),
        })
    }
}

/// Whether a `POST` response may be reused for a later `GET` of the same URI (RFC 9110 §9.3.3). The caller must also check for an explicit
/// lifetime.
fn answers_get(request: &RequestHead<'_>, response: &ResponseHead<'_>) -> bool {
    let location = response.headers.get(CONTENT_LOCATION);
    let location =
        location.and_then(|location| resolve_same_origin(request.target(), location.as_bytes()));
    request.method() == Method::POST
        && response.status == StatusCode::OK
        && location.is_some_and(|location| location == *request.target())
}

/// Whether the media type marks the body as a live stream, such as `text/event-stream`. Always false if the response has a
/// `Content-Length`. Streaming JSON types such as `application/x-ndjson` are also used for static files. With these types, an explicit
/// freshness lifetime (`has_lifetime`) indicates a static file.
fn is_stream(headers: &HeaderMap, has_lifetime: bool) -> bool {
    let Some(value) = headers.get(CONTENT_TYPE) else { return false };
    let name = value.as_bytes().split(|byte| *byte == b';').next().unwrap_or_default().trim_ascii();
    let is_any = |types: [&str; 2]| {
        types.iter().any(|media_type| name.eq_ignore_ascii_case(media_type.as_bytes()))
    };
    !headers.contains_key(CONTENT_LENGTH)
        && (is_any(["text/event-stream", "multipart/x-mixed-replace"])
            || !has_lifetime && is_any(["application/x-ndjson", "application/stream+json"]))
}

/// Rewrites a 206's headers to describe the whole representation, and returns the 206's range (RFC 9111 §3.3). Returns `None` if
/// `Content-Range` is invalid. Also returns `None` if the request had `If-Range`, because the origin may then omit headers.
fn rewrite_partial_headers(
    request: &RequestHead<'_>,
    headers: &mut HeaderMap,
) -> Option<ContentRange> {
    // Reject a 206 that answers `If-Range`, because the origin may omit headers that it assumes the client has (RFC 9110 §15.3.7).
    let range =
        ContentRange::from_headers(headers).filter(|_| !request.sent().contains_key(IF_RANGE))?;
    headers.remove(CONTENT_RANGE);
    headers.insert(CONTENT_LENGTH, range.complete_len().into());
    Some(range)
}

#[cfg(test)]
mod tests {
    use http::Uri;

    use super::*;
    use crate::tests::fields;

    fn store_as(
        policy: &Policy,
        (method, request): (&Method, &str),
        (status, response): (u16, &str),
    ) -> Result<Storable, NotStored> {
        let request = fields(request);
        let response = fields(response);
        let target = Uri::from_static("http://example.org/a");
        let request = RequestHead::new(method, &target, &request);
        let status = StatusCode::from_u16(status).expect("a status");
        let response = ResponseHead { status, headers: &response };
        let at = Timestamp::from_unix_ms;
        policy.store(&request, &response, at(784_111_777_000), at(784_111_778_000))
    }

    fn store(request: &str, status: u16, response: &str) -> Result<Storable, NotStored> {
        store_as(&Policy::default(), (&Method::GET, request), (status, response))
    }

    fn why(result: Result<Storable, NotStored>) -> Option<NotStored> {
        result.err()
    }

    #[test]
    fn the_first_reason_against_storing_counts() {
        const AGE: &str = "Cache-Control: max-age=60";
        const TAG: &str = "ETag: \"a\"";
        for (request, status, response, expected) in [
            ("", 200, AGE, None),
            ("", 200, TAG, None),
            ("", 200, "Last-Modified: x", None),
            ("", 200, "", Some(NotStored::Useless)),
            ("", 200, "Cache-Control: max-age=0", Some(NotStored::Useless)),
            ("", 200, "Cache-Control: max-age=60, no-cache", Some(NotStored::Useless)),
            ("", 200, "Cache-Control: max-age=60, no-cache\nETag: \"a\"", None),
            ("", 200, "Cache-Control: max-age=60\nAge: 60", Some(NotStored::Useless)),
            ("", 200, "Cache-Control: max-age=0, stale-if-error=60", None),
            ("", 200, "Cache-Control: max-age=0, stale-while-revalidate=60", None),
            (
                "",
                200,
                "Cache-Control: max-age=0, must-revalidate, stale-while-revalidate=60",
                Some(NotStored::Useless),
            ),
            ("", 200, "Cache-Control: s-maxage=0, stale-if-error=60", Some(NotStored::Useless)),
            ("", 200, "Expires: Sun, 06 Nov 1994 09:00:00 GMT", None),
            ("", 200, "Expires: 0", Some(NotStored::Useless)),
            ("", 200, "Cache-Control: no-store, max-age=60", Some(NotStored::NoStore)),
            ("Cache-Control: no-store", 200, AGE, Some(NotStored::RequestNoStore)),
            ("Cache-Control: no-cache", 200, AGE, None),
            ("", 200, "Cache-Control: max-age=60, private", Some(NotStored::Private)),
            ("", 200, "Cache-Control: max-age=60, private=\"a\"", None),
            ("Authorization: x", 200, AGE, Some(NotStored::Authorization)),
            ("Authorization: x", 200, "Cache-Control: max-age=60, public", None),
            ("Authorization: x", 200, "Cache-Control: max-age=60, must-revalidate", None),
            ("Authorization: x", 200, "Cache-Control: s-maxage=60", None),
            ("", 200, "Cache-Control: max-age=60\nVary: a\nVary: b, *", Some(NotStored::Varies)),
            ("", 200, "Cache-Control: max-age=60\nVary: a b", Some(NotStored::Varies)),
            // The targeted field counts alone.
            ("", 200, "Cache-Control: no-store\nCDN-Cache-Control: max-age=60", None),
            (
                "",
                200,
                "Cache-Control: max-age=60\nCDN-Cache-Control: private",
                Some(NotStored::Private),
            ),
            (
                "",
                302,
                "Expires: Sun, 06 Nov 1994 09:00:00 GMT\nCDN-Cache-Control: x",
                Some(NotStored::NotExplicit),
            ),
            // Status codes.
            ("", 103, AGE, Some(NotStored::Status)),
            ("If-None-Match: \"a\"", 304, AGE, Some(NotStored::Status)),
            ("If-Match: \"a\"", 412, AGE, Some(NotStored::Status)),
            ("Range: bytes=9-", 416, AGE, Some(NotStored::Status)),
            ("", 428, AGE, Some(NotStored::Status)),
            ("", 429, AGE, Some(NotStored::Status)),
            ("", 431, AGE, Some(NotStored::Status)),
            ("", 511, AGE, Some(NotStored::Status)),
            ("", 302, AGE, None),
            ("", 302, TAG, Some(NotStored::NotExplicit)),
            ("", 302, "ETag: \"a\"\nCache-Control: public", None),
            ("", 404, TAG, None),
            ("", 500, TAG, Some(NotStored::NotExplicit)),
            ("", 599, AGE, None),
            ("", 599, "Cache-Control: max-age=60, must-understand", Some(NotStored::NotUnderstood)),
            ("", 203, "Cache-Control: max-age=60, no-store, must-understand", None),
            (
                "",
                203,
                "Cache-Control: max-age=60, private, must-understand",
                Some(NotStored::Private),
            ),
        ] {
            assert_eq!(
                why(store(request, status, response)),
                expected,
                "{request} {status} {response}"
            );
        }
    }

    #[test]
    fn only_a_post_that_names_its_target_answers_get() {
        const AGE: &str = "Cache-Control: max-age=60";
        let policy = Policy::default();
        for (method, status, response, expected) in [
            (Method::POST, 200, "Content-Location: /a", None),
            (Method::POST, 200, "Content-Location: http://example.org/a", None),
            (Method::POST, 200, "Content-Location: /b", Some(NotStored::Method)),
            (Method::POST, 201, "Content-Location: /a", Some(NotStored::Method)),
            (Method::POST, 200, "", Some(NotStored::Method)),
            (Method::PUT, 200, "Content-Location: /a", Some(NotStored::Method)),
            (Method::HEAD, 200, "", Some(NotStored::Method)),
        ] {
            let found = store_as(&policy, (&method, ""), (status, &format!("{AGE}\n{response}")));
            assert_eq!(why(found), expected, "{method} {status} {response}");
        }
        let without_age =
            store_as(&policy, (&Method::POST, ""), (200, "Content-Location: /a\nETag: \"a\""));
        assert_eq!(why(without_age), Some(NotStored::Method));
    }

    #[test]
    fn parts_need_a_strong_tag() {
        const AGE: &str = "Cache-Control: max-age=60";
        for (request, response, expected) in [
            ("", "Content-Range: bytes 5-9/20\nETag: \"a\"", Some(5..10)),
            ("", "Content-Range: bytes 5-9/20\nETag: \"a\"\nContent-Length: 5", Some(5..10)),
            ("", "Content-Range: bytes 5-9/20\nETag: \"a\"\nContent-Length: 4", None),
            ("", "Content-Range: bytes 5-9/*\nETag: \"a\"", None),
            ("", "Content-Range: bytes 5-9/20\nETag: W/\"a\"", None),
            ("", "Content-Range: bytes 5-9/20", None),
            ("", "Content-Type: multipart/byteranges\nETag: \"a\"", None),
            ("If-Range: \"a\"", "Content-Range: bytes 5-9/20\nETag: \"a\"", None),
            ("", "Content-Range: bytes 0-19/20\nContent-Length: 20", Some(0..20)),
        ] {
            let found = store(request, 206, &format!("{AGE}\n{response}"));
            let (head, range) = match found {
                Ok(Storable::Part(head, range)) => (head, range.bytes()),
                Ok(Storable::Whole(head)) => (head, 0..20),
                Err(why) => {
                    assert_eq!((why, None), (NotStored::Part, expected), "{response}");
                    continue;
                }
            };
            assert_eq!((head.status(), Some(range)), (StatusCode::OK, expected), "{response}");
            assert_eq!(head.headers()[CONTENT_LENGTH], "20");
            assert!(!head.headers().contains_key(CONTENT_RANGE));
        }
    }

    #[test]
    fn no_field_removes_vary() {
        for line in
            ["Connection: vary", "Cache-Control: private=\"vary\"", "Cache-Control: no-cache=vary"]
        {
            let found = store("A: 1", 200, &format!("Cache-Control: max-age=60\nVary: a\n{line}"));
            let Ok(Storable::Whole(head)) = found else { panic!("{found:?}") };
            assert!(head.headers().contains_key("vary"), "{line}");
        }
    }

    #[test]
    fn the_stored_head_has_a_date_and_the_selecting_fields() {
        let response = "Cache-Control: max-age=60\nVary: A, b, a\nConnection: x\nX: 1\nSet-Cookie: c\nWarm: 1\nWarm: 2";
        let found = store("A: 1\nA: 2\nC: 3", 200, response);
        let Ok(Storable::Whole(head)) = found else { panic!("{found:?}") };
        assert_eq!(head.selecting(), fields("A: 1, 2"));
        let expected = "Cache-Control: max-age=60\nVary: A, b, a\nWarm: 1\nWarm: 2\nDate: Sun, 06 Nov 1994 08:49:38 GMT";
        assert_eq!(*head.headers(), fields(expected));
    }
}
