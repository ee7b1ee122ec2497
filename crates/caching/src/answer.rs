//! A client's own conditions and ranges, applied to a stored response (RFC 9111 §4.3.2, RFC 9110 §13 and §14).
use std::ops::Range;

use http::header::{HeaderMap, IF_RANGE, RANGE};
use http::{HeaderValue, Method, StatusCode};

use crate::conditional::Validators;
use crate::etag::{Comparison, EntityTag};
use crate::parts::strong_tag;
use crate::range::{self, Decision};
use crate::{RequestHead, Stored, Timestamp, date};

/// The kind of response to send for a cached response, given the request's preconditions and ranges.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Answer {
    /// Respond with 304 and the headers from [`Stored::not_modified_headers_at`].
    NotModified,
    /// Respond with the stored status and the whole body.
    Whole,
    /// 206 with these bytes of the body.
    Part(Range<u64>),
    /// 206 with these parts of the body, as `multipart/byteranges`.
    Parts(Vec<Range<u64>>),
    /// 416: no requested range overlaps the body.
    Unsatisfiable,
    /// Forward the request unchanged, and do not store the response. The cached response fails `If-Match` or `If-Unmodified-Since`, and
    /// only the origin may reject a request for that reason (RFC 9111 §4.3.2).
    Forward,
}

impl Stored {
    /// Applies the request's preconditions and ranges to this stored response. Call it after deciding that the response may be served.
    ///
    /// `complete_len` is the length of the whole body in bytes. If only parts are stored, use [`missing`](crate::missing) to find the bytes
    /// that must be fetched.
    ///
    /// ```
    /// use http::{HeaderMap, StatusCode};
    /// use straightway_caching::{Answer, Policy, Stored, Times, Timestamp};
    ///
    /// let now = Timestamp::from_unix_ms(0);
    /// let policy = Policy::default();
    /// let times = Times::new(now, now);
    /// let stored = Stored::restore(&policy, StatusCode::OK, HeaderMap::new(), &HeaderMap::new(), times);
    ///
    /// let request = http::Request::get("/a").header("range", "bytes=-5").body(())?;
    /// assert_eq!(stored.answer(&(&request).into(), 100, now), Answer::Part(95..100));
    /// # Ok::<(), http::Error>(())
    /// ```
    pub fn answer(&self, request: &RequestHead<'_>, complete_len: u64, now: Timestamp) -> Answer {
        // Preconditions apply only if the response would otherwise be 2xx (RFC 9110 §13.2.1).
        if !self.status().is_success() {
            return Answer::Whole;
        }
        let headers = request.headers();
        let etag = self.etag().map(HeaderValue::as_bytes);
        let validators = Validators { etag, modified: self.modified, now };
        // Only the origin may reject a request for `If-Match` or `If-Unmodified-Since`, so forward the request if either fails. Serve it
        // from the cache if they pass, because parallel downloads send `If-Match` with every range.
        if request.has.condition_of_origin && !validators.pass_preconditions(headers) {
            return Answer::Forward;
        }
        // If the response has no `Last-Modified`, compare `If-Modified-Since` with its `Date` instead (RFC 9111 §4.3.2).
        let dated = Validators { modified: self.modified.or(Some(self.date)), ..validators };
        if request.has.condition && dated.match_client_copy(headers) {
            return Answer::NotModified;
        }
        // Only GET defines ranges (RFC 9110 §14.2).
        if !request.has.range || request.method() != Method::GET || self.status() != StatusCode::OK
        {
            return Answer::Whole;
        }
        let mut ranges = headers.get_all(RANGE).iter();
        match (ranges.next(), ranges.next()) {
            (Some(range), None) if !request.has.if_range || self.matches_if_range(headers, now) => {
                match range::decide(range.as_bytes(), complete_len) {
                    Decision::Whole => Answer::Whole,
                    Decision::Single(range) => Answer::Part(range),
                    Decision::Multi(ranges) => Answer::Parts(ranges),
                    Decision::Unsatisfiable => Answer::Unsatisfiable,
                }
            }
            _ => Answer::Whole,
        }
    }

    /// Whether `If-Range` names exactly this response by a strong validator (RFC 9110 §13.1.5).
    fn matches_if_range(&self, request: &HeaderMap, now: Timestamp) -> bool {
        let mut lines = request.get_all(IF_RANGE).iter().map(HeaderValue::as_bytes);
        let (Some(line), None) = (lines.next(), lines.next()) else { return false };
        if let Some(tag) = EntityTag::parse(line) {
            return strong_tag(&self.headers)
                .is_some_and(|stored| stored.matches(&tag, Comparison::Strong));
        }
        // Also accept an exact match with an unquoted `ETag`. Origins that send such malformed tags accept them in `If-Range` too.
        self.has_safe_validator() && self.etag().is_some_and(|tag| tag == line)
            || self.strong_date().is_some_and(|modified| date::parse(line, now) == Some(modified))
    }
}

#[cfg(test)]
mod tests {
    use http::Uri;

    use super::*;
    use crate::tests::{fields, stored, stored_as, stored_in_1994};

    const TAGGED: &str = "ETag: \"a\"\nLast-Modified: Sun, 06 Nov 1994 08:00:00 GMT\n\
        Date: Sun, 06 Nov 1994 09:00:00 GMT";

    fn answer_as(method: &Method, request: &str, stored: &Stored) -> Answer {
        let headers = fields(request);
        let target = Uri::from_static("/");
        let request = RequestHead::new(method, &target, &headers);
        stored.answer(&request, 100, Timestamp::from_unix_ms(784_200_000_000))
    }

    fn answer(request: &str, response: &str) -> Answer {
        answer_as(&Method::GET, request, &stored_in_1994(response))
    }

    #[test]
    fn conditions_lead_to_304_or_the_response() {
        const UNDATED: &str = "Date: Sun, 06 Nov 1994 09:00:00 GMT";
        for (request, response, known) in [
            ("", TAGGED, false),
            ("If-None-Match: \"a\"", TAGGED, true),
            ("If-None-Match: W/\"a\"", TAGGED, true),
            ("If-None-Match: \"b\", \"a\", \"c\"", TAGGED, true),
            ("If-None-Match: \"b\"\nIf-None-Match: \"a\"", TAGGED, true),
            ("If-None-Match: *", TAGGED, true),
            ("If-None-Match: *", "", true),
            ("If-None-Match: \"b\"", TAGGED, false),
            ("If-None-Match: \"a\"", "", false),
            ("If-None-Match: a", "ETag: a", true),
            ("If-None-Match: a", TAGGED, false),
            ("If-Modified-Since: Sun, 06 Nov 1994 08:00:00 GMT", TAGGED, true),
            ("If-Modified-Since: Sunday, 06-Nov-94 08:00:00 GMT", TAGGED, true),
            ("If-Modified-Since: Sun, 06 Nov 1994 08:00:01 GMT", TAGGED, true),
            ("If-Modified-Since: Sun, 06 Nov 1994 07:59:59 GMT", TAGGED, false),
            ("If-Modified-Since: soon", TAGGED, false),
            (
                "If-Modified-Since: Sun, 06 Nov 1994 08:00:00 GMT\nIf-Modified-Since: x",
                TAGGED,
                false,
            ),
            ("If-Modified-Since: Sun, 06 Nov 1994 09:00:00 GMT", UNDATED, true),
            ("If-Modified-Since: Sun, 06 Nov 1994 08:59:59 GMT", UNDATED, false),
            // The tag alone counts.
            (
                "If-None-Match: \"b\"\nIf-Modified-Since: Sun, 06 Nov 1994 08:00:00 GMT",
                TAGGED,
                false,
            ),
            (
                "If-None-Match: \"a\"\nIf-Modified-Since: Sun, 06 Nov 1994 07:00:00 GMT",
                TAGGED,
                true,
            ),
        ] {
            let expected = if known { Answer::NotModified } else { Answer::Whole };
            assert_eq!(answer(request, response), expected, "{request}: {response}");
        }
        let not_found = stored_as(404, TAGGED);
        assert_eq!(answer_as(&Method::GET, "If-None-Match: \"a\"", &not_found), Answer::Whole);
        let head = answer_as(&Method::HEAD, "If-None-Match: \"a\"", &stored(TAGGED));
        assert_eq!(head, Answer::NotModified);
    }

    #[test]
    fn only_the_origin_refuses_a_request() {
        for (request, expected) in [
            ("If-Match: \"b\", \"a\"", Answer::Whole),
            ("If-Match: *", Answer::Whole),
            ("If-Match: \"a\"\nRange: bytes=0-9", Answer::Part(0..10)),
            ("If-Match: \"b\"", Answer::Forward),
            ("If-Match: W/\"a\"", Answer::Forward),
            ("If-Unmodified-Since: Sun, 06 Nov 1994 08:00:00 GMT", Answer::Whole),
            ("If-Unmodified-Since: Sun, 06 Nov 1994 07:00:00 GMT", Answer::Forward),
            ("If-Unmodified-Since: x", Answer::Whole),
            ("If-Match: \"a\"\nIf-Unmodified-Since: Sun, 06 Nov 1994 07:00:00 GMT", Answer::Whole),
        ] {
            assert_eq!(answer(request, TAGGED), expected, "{request}");
        }
        let unknown = "If-Unmodified-Since: Sun, 06 Nov 1994 07:00:00 GMT";
        assert_eq!(answer(unknown, "ETag: \"a\""), Answer::Whole);
    }

    #[test]
    fn ranges_count_if_they_are_meant_for_this_response() {
        const YOUNG: &str = "Last-Modified: Sun, 06 Nov 1994 08:00:00 GMT\n\
            Date: Sun, 06 Nov 1994 08:00:00 GMT";
        let part = Answer::Part(10..20);
        let whole = Answer::Whole;
        for (request, response, expected) in [
            ("", TAGGED, &part),
            ("If-Range: \"a\"", TAGGED, &part),
            ("If-Range: \"b\"", TAGGED, &whole),
            ("If-Range: W/\"a\"", TAGGED, &whole),
            ("If-Range: W/\"a\"", "ETag: W/\"a\"", &whole),
            ("If-Range: \"a\"\nIf-Range: \"a\"", TAGGED, &whole),
            ("If-Range: Sun, 06 Nov 1994 08:00:00 GMT", TAGGED, &part),
            ("If-Range: Sun, 06 Nov 1994 08:00:01 GMT", TAGGED, &whole),
            ("If-Range: Sun, 06 Nov 1994 08:00:00 GMT", YOUNG, &whole),
            ("If-Range: x", "", &whole),
            ("Range: bytes=10-19", TAGGED, &whole),
        ] {
            let request = format!("Range: bytes=10-19\n{request}");
            assert_eq!(answer(&request, response), *expected, "{request}: {response}");
        }
        let range = "Range: bytes=10-19";
        assert_eq!(answer_as(&Method::HEAD, range, &stored("")), whole);
        assert_eq!(answer_as(&Method::GET, range, &stored_as(203, "")), whole);
        assert_eq!(answer("Range: bytes=100-", ""), Answer::Unsatisfiable);
        assert_eq!(answer("Range: bytes=0-0, -1", ""), Answer::Parts(vec![0..1, 99..100]));
        assert_eq!(answer("Range: lines=1-2", ""), whole);
    }
}
