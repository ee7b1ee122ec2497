//! How a newer response updates the head of a stored one (RFC 9111 §3.2).
use http::HeaderName;
use http::header::{AGE, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_RANGE, DATE, ETAG, HeaderMap};

use crate::directives::ResponseDirectives;
use crate::fields::{add_date, remove_unstorable};
use crate::reconcile::etags_match_weakly;
use crate::{Policy, RequestHead, ResponseHead, Stored, Times, Timestamp, vary};

/// The fields that an update never replaces. The stored body depends on its length and coding, and
/// `Content-Range` describes only the new message.
static NEVER_UPDATED: [HeaderName; 3] = [CONTENT_LENGTH, CONTENT_ENCODING, CONTENT_RANGE];

/// Maximum combined number of header lines in a stored head and its update. Otherwise an origin that sends new header names each time could
/// grow the head forever.
const MAX_LINES: usize = 512;

impl Stored {
    /// Whether the stored headers and `newer` together stay within [`MAX_LINES`].
    pub(crate) fn can_merge_headers(&self, newer: &HeaderMap) -> bool {
        self.headers().len() + newer.len() <= MAX_LINES
    }

    /// Returns this head updated by a newer response (RFC 9111 §3.2). Its age and lifetime start
    /// again.
    ///
    /// `requested` is the time at which the request was sent, `received` the time at which the newer response arrived. If that
    /// response forbids storing, the stored one remains, but must be validated before each use.
    #[must_use]
    pub fn updated(
        &self,
        policy: &Policy,
        request: &RequestHead<'_>,
        response: &ResponseHead<'_>,
        requested: Timestamp,
        received: Timestamp,
    ) -> Self {
        let mut headers = merge_headers(self.headers(), response.headers);
        let directives = ResponseDirectives::of(&headers, &policy.targeted);
        remove_unstorable(&mut headers, policy, &directives);
        add_date(&mut headers, received);
        let times = Times { requested, received: self.times().received, validated: Some(received) };
        let selecting = vary::updated_selecting_headers(policy, self, request.sent(), &headers);
        let updated =
            Self::from_parts(policy, self.status(), headers, selecting, times, &directives);
        // If `Last-Modified` is unchanged, keep its original strength as a validator. A later `Date` must not make a weak validator strong.
        let is_same_date = updated.modified == self.modified;
        let has_strong_date =
            if is_same_date { self.has_strong_date } else { updated.has_strong_date };
        Self { has_strong_date, ..updated }.with_request_flags(request)
    }
}

/// Returns the `stored` headers overwritten by the `newer` headers. Ignores hop-by-hop headers, [`NEVER_UPDATED`] and an `ETag` that
/// differs only in `W/`. The old `Age` and `Date` are always dropped.
fn merge_headers(stored: &HeaderMap, newer: &HeaderMap) -> HeaderMap {
    let mut newer = newer.clone();
    crate::remove_hop_by_hop(&mut newer);
    // Keep the stored `ETag` if the new one differs only in `W/`, so that an update does not change whether the tag is weak or strong.
    if let (Some(old), Some(new)) = (stored.get(ETAG), newer.get(ETAG))
        && etags_match_weakly(old, new)
    {
        newer.remove(ETAG);
    }
    for name in &NEVER_UPDATED {
        newer.remove(name);
    }
    let mut merged = stored.clone();
    // Remove the headers that `newer` replaces. Always remove `Age` and `Date`, because they apply only to the old message.
    for name in newer.keys().chain(&[AGE, DATE]) {
        merged.remove(name);
    }
    for (name, value) in &newer {
        // Ignore the error, because appending cannot fail within the size limit that [`Stored::can_merge_headers`] checks.
        let _ = merged.try_append(name, value.clone());
    }
    merged
}

#[cfg(test)]
mod tests {
    use http::{Method, StatusCode, Uri};

    use super::*;
    use crate::tests::{fields, stored, stored_in_1994};

    fn updated(stored: &Stored, request: &str, response: &str) -> Stored {
        let headers = fields(request);
        let target = Uri::from_static("/");
        let request = RequestHead::new(&Method::GET, &target, &headers);
        let response =
            ResponseHead { status: StatusCode::NOT_MODIFIED, headers: &fields(response) };
        let at = Timestamp::from_unix_ms;
        stored.updated(&Policy::default(), &request, &response, at(60_000), at(61_000))
    }

    #[test]
    fn an_update_replaces_and_adds_fields() {
        let old = stored(
            "Cache-Control: max-age=10\nAge: 5\nDate: Thu, 01 Jan 1970 00:00:00 GMT\nA: 1\nA: 2\nB: 1\n\
            Content-Length: 5\nContent-Encoding: gzip\nContent-Type: x",
        );
        let new = updated(
            &old,
            "",
            "Cache-Control: max-age=20\nA: 3\nA: 4\nC: 5\nContent-Length: 0\nContent-Encoding: br\n\
            Content-Range: bytes 0-0/1\nContent-Type: y\nConnection: d\nD: 1\nSet-Cookie: e",
        );
        let expected = fields(
            "Cache-Control: max-age=20\nDate: Thu, 01 Jan 1970 00:01:01 GMT\nA: 3\nA: 4\nB: 1\nC: 5\n\
            Content-Length: 5\nContent-Encoding: gzip\nContent-Type: y",
        );
        assert_eq!(*new.headers(), expected);
        let now = Timestamp::from_unix_ms(62_000);
        assert_eq!(new.freshness().age(now).as_secs(), 2);
        assert_eq!(new.freshness().lifetime().as_secs(), 20);
        assert_eq!(new.times().received, old.times().received);
        assert_eq!(new.times().validated, Some(Timestamp::from_unix_ms(61_000)));
    }

    #[test]
    fn an_equal_tag_stays_weak_or_strong() {
        for (old, new, expected) in [
            ("W/\"a\"", "\"a\"", "W/\"a\""),
            ("\"a\"", "W/\"a\"", "\"a\""),
            ("\"a\"", "\"b\"", "\"b\""),
        ] {
            let new = updated(&stored(&format!("ETag: {old}")), "", &format!("ETag: {new}"));
            assert_eq!(new.headers()[ETAG], expected);
        }
    }

    #[test]
    fn a_newer_date_makes_no_weak_date_strong() {
        const EPOCH: &str = "Thu, 01 Jan 1970 00:00:00 GMT";
        // The second one arrived at a cache whose clock is ahead of the origin's.
        let response = format!("Last-Modified: {EPOCH}\nDate: {EPOCH}");
        for old in [stored(&response), stored_in_1994(&response)] {
            assert_eq!(old.strong_date(), None);
            let new = updated(&old, "", "Date: Thu, 01 Jan 1970 00:01:01 GMT");
            assert_eq!(new.strong_date(), None, "the body is still from the second of its change");
        }
        let old = stored_in_1994("Last-Modified: Thu, 01 Jan 1970 00:00:00 GMT");
        assert_eq!(updated(&old, "", "").strong_date(), old.modified, "a strong one stays strong");
    }

    #[test]
    fn an_update_can_forbid_use_without_validation() {
        let old = stored("Cache-Control: max-age=10");
        for directives in ["no-store", "private", "no-cache"] {
            let new = updated(&old, "", &format!("Cache-Control: {directives}"));
            assert!(new.freshness().must_validate(), "{directives}");
        }
        let again = updated(&old.invalidated(), "", "");
        assert!(!again.freshness().must_validate(), "a validation ends the invalidation");
    }

    #[test]
    fn an_update_can_make_a_response_fit_no_request() {
        let many: Vec<_> = (0..33).map(|name| format!("x-{name}")).collect();
        for vary in ["*", "not a name", &many.join(",")] {
            let new = updated(&stored(""), "", &format!("Vary: {vary}"));
            assert!(Policy::default().select(&fields(""), &[new]).is_none(), "{vary}");
        }
    }

    #[test]
    fn selecting_fields_follow_the_request_that_was_confirmed() {
        let old = updated(&stored(""), "A: 1, 2", "Vary: a");
        for (request, response, expected) in [
            ("A: 1,2", "", "A: 1, 2"),
            ("A: 1,2\nB: 3", "Vary: a, b", "A: 1,2\nB: 3"),
            ("A: 3", "", "A: 3"),
            ("A: 3", "Vary: *", ""),
        ] {
            let new = updated(&old, request, response);
            assert_eq!(new.selecting(), fields(expected), "{request} {response}");
        }
    }
}
