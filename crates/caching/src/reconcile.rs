//! The effect of an origin's response on the stored responses (RFC 9111 §4.3.3 to §4.3.5).
use http::header::{CONTENT_LENGTH, ETAG, IF_NONE_MATCH, LAST_MODIFIED};
use http::{HeaderName, HeaderValue, Method, StatusCode};

use crate::etag::{self, Comparison, EntityTag};
use crate::parts::strong_tag;
use crate::refusal::refusal_for_request;
use crate::validation::can_be_offered;
use crate::{
    Answer, ContentRange, Failure, Policy, RequestHead, ResponseDirectives, ResponseHead, Stored,
    Timestamp,
};

/// What the cache must do with a response that has arrived from the origin.
#[derive(Debug, PartialEq, Eq)]
pub enum Outcome<'a, V = Stored> {
    /// The origin confirmed this stored response. Refresh its headers with [`Stored::updated`], and send it. The response may be another
    /// request's variant, whose `ETag` was sent by [`offer_variants`](crate::offer_variants). In that case, store the refreshed headers as
    /// a new variant with the same body.
    Unchanged(&'a V),
    /// The response carries missing bytes of this partially stored response. Store the bytes, and replace the head with
    /// [`Stored::updated`].
    Extended(&'a V, ContentRange),
    /// The origin failed, and this stored response may be sent instead. Keep it as it is.
    Stale(&'a V),
    /// Send the new response. If [`Policy::store`] allows, store it in place of the stored responses that match the request. Otherwise
    /// [invalidate](Stored::invalidated) the response that was being validated, which the origin no longer serves.
    Replaced,
    /// Send the response, and [invalidate](Stored::invalidated) the stored one, which has changed at the origin.
    Outdated(&'a V),
    /// Forward the origin's response to the client, and leave the stored responses unchanged. For example, a 206 may be unstorable but
    /// still answer the client's `If-Range` request exactly.
    Unrelated,
    /// The origin's response is unusable, so retry the request without the preconditions and range that the cache added. This happens if a
    /// 304 matches no stored response, if merging the new headers would exceed the size limit, or if a 206 can neither be stored nor answer
    /// the client.
    Repeat,
}

impl Policy {
    /// Decides what the response to a `GET` or `HEAD` request does to the stored responses.
    ///
    /// `request` is the client's original request, including its preconditions. `asked` lists the stored responses whose validators were
    /// sent to the origin, and may be empty. Use [`invalidated_uris`](crate::invalidated_uris) for other methods.
    ///
    /// ```
    /// use http::{HeaderMap, HeaderValue, StatusCode, header::ETAG};
    /// use straightway_caching::{Outcome, Policy, Stored, Times, Timestamp};
    ///
    /// let policy = Policy::default();
    /// let epoch = Timestamp::from_unix_ms(0);
    /// let mut headers = HeaderMap::new();
    /// headers.insert(ETAG, HeaderValue::from_static("\"v1\""));
    /// let times = Times::new(epoch, epoch);
    /// let stored = Stored::restore(&policy, StatusCode::OK, headers, &HeaderMap::new(), times);
    ///
    /// let request = http::Request::get("/a").body(())?;
    /// let response = http::Response::builder().status(304).header("etag", "\"v1\"").body(())?;
    /// let asked = [stored];
    /// let outcome = policy.reconcile(&(&request).into(), &asked, &(&response).into(), epoch);
    /// assert_eq!(outcome, Outcome::Unchanged(&asked[0]));
    /// # Ok::<(), http::Error>(())
    /// ```
    pub fn reconcile<'a, V: AsRef<Stored>>(
        &self,
        request: &RequestHead<'_>,
        asked: &'a [V],
        response: &ResponseHead<'_>,
        now: Timestamp,
    ) -> Outcome<'a, V> {
        if response.status == StatusCode::NOT_MODIFIED {
            return self.reconcile_not_modified(request, asked, response);
        }
        let extended = |variant: &'a V| Some((variant, variant.as_ref().combines_with(response)?));
        if let Some((variant, range)) = asked.iter().find_map(extended) {
            return self.reconcile_partial(request, variant, range, response, now);
        }
        let fitting = self.select(request.sent(), asked);
        if is_request_specific(response.status) {
            return match fitting {
                Some(variant) => self.reconcile_error(request, variant, response.status, now),
                None if asked.is_empty() => Outcome::Replaced,
                None => Outcome::Unrelated,
            };
        }
        match fitting {
            _ if request.method() != Method::HEAD => Outcome::Replaced,
            Some(variant) if is_confirmed_by_head(variant.as_ref(), response) => {
                Outcome::Unchanged(variant)
            }
            Some(variant) if is_refuted_by_head(variant.as_ref(), response) => {
                Outcome::Outdated(variant)
            }
            _ => Outcome::Unrelated,
        }
    }

    /// Decides how to handle a 206 that carries a range of the stored response `variant`: store it, only forward it, or retry the request.
    fn reconcile_partial<'a, V: AsRef<Stored>>(
        &self,
        request: &RequestHead<'_>,
        variant: &'a V,
        range: ContentRange,
        response: &ResponseHead<'_>,
        now: Timestamp,
    ) -> Outcome<'a, V> {
        let stored = variant.as_ref();
        let directives = ResponseDirectives::of(response.headers, &self.targeted);
        let may_be_stored = refusal_for_request(request, response.status, &directives).is_none()
            && stored.can_merge_headers(response.headers);
        // Some servers answer `HEAD` with a 206. It has no body, so there is nothing to add to the stored response.
        if request.method() == Method::HEAD {
            Outcome::Unrelated
        } else if may_be_stored {
            Outcome::Extended(variant, range)
        } else if request.has.if_range
            && stored.answer(request, range.complete_len(), now) == Answer::Part(range.bytes())
        {
            // Forward the 206, because it is exactly the range that the client requested and a retry would return the same bytes. The
            // client must have sent `If-Range` itself, because the origin may omit headers that it assumes such a client has (RFC 9110
            // §15.3.7).
            Outcome::Unrelated
        } else {
            Outcome::Repeat
        }
    }

    fn reconcile_error<'a, V: AsRef<Stored>>(
        &self,
        request: &RequestHead<'_>,
        variant: &'a V,
        status: StatusCode,
        now: Timestamp,
    ) -> Outcome<'a, V> {
        let stored = variant.as_ref();
        if self.may_serve_on_error(request, stored, Failure::Status(status), now) {
            Outcome::Stale(variant)
        } else if stored.status().is_server_error() && request.method() != Method::HEAD {
            Outcome::Replaced
        } else {
            // Do not replace the stored response with the error, because a later revalidation may succeed.
            Outcome::Unrelated
        }
    }

    /// Finds the response that a 304 confirms (RFC 9111 §4.3.4).
    fn reconcile_not_modified<'a, V: AsRef<Stored>>(
        &self,
        request: &RequestHead<'_>,
        asked: &'a [V],
        response: &ResponseHead<'_>,
    ) -> Outcome<'a, V> {
        let is_validated = self.select(request.sent(), asked).is_some();
        let is_confirmed = |variant: &&'a V| {
            let stored = variant.as_ref();
            if is_validated {
                return is_confirmed(stored, response, asked.len() == 1);
            }
            // No stored variant matches this request, so the origin chose among the `ETag`s of other variants. Require a strong `ETag`,
            // because only that identifies a variant.
            let old = strong_tag(stored.headers());
            let new = strong_tag(response.headers);
            old.is_some() && old == new && can_be_offered(stored, request.sent())
        };
        let newest = asked.iter().filter(is_confirmed).max_by_key(|variant| {
            let stored = variant.as_ref();
            (stored.date, stored.times().received)
        });
        match newest {
            Some(variant) if variant.as_ref().can_merge_headers(response.headers) => {
                Outcome::Unchanged(variant)
            }
            None if !is_validated && answers_client_condition(request, asked, response) => {
                Outcome::Unrelated
            }
            _ => Outcome::Repeat,
        }
    }
}

/// Whether the validators in the 304 `response` identify `stored`. A 304 without validators counts if `is_only_one` is true, meaning that
/// only `stored` was being revalidated.
fn is_confirmed(stored: &Stored, response: &ResponseHead<'_>, is_only_one: bool) -> bool {
    let modified = response.headers.get(LAST_MODIFIED);
    let is_same_date = stored.headers().get(LAST_MODIFIED) == modified;
    match (response.headers.get(ETAG), stored.etag()) {
        // Use weak comparison, because nginx marks the `ETag` as weak on a compressed response but not on the corresponding 304.
        (Some(tag), Some(stored)) => etags_match_weakly(stored, tag),
        // Some servers send an `ETag` only in a 304, so the stored response has none. Fall back to `Last-Modified` if it is a strong
        // validator.
        (Some(_), None) => modified.is_some() && is_same_date && stored.strong_date().is_some(),
        (None, _) if modified.is_some() => is_same_date,
        // A 304 without validators is unambiguous only if a single response was being revalidated.
        (None, _) => is_only_one,
    }
}

/// Whether a 304 answers the client's own precondition, rather than an `ETag` that the cache added with
/// [`offer_variants`](crate::offer_variants). `asked` lists the stored responses whose validators were sent to the origin.
fn answers_client_condition<V: AsRef<Stored>>(
    request: &RequestHead<'_>,
    asked: &[V],
    response: &ResponseHead<'_>,
) -> bool {
    let headers = request.headers();
    if !asked.iter().any(|variant| can_be_offered(variant.as_ref(), headers)) {
        return true;
    }
    if !headers.contains_key(IF_NONE_MATCH) {
        return request.has.condition;
    }
    let tag = response.headers.get(ETAG).and_then(|tag| EntityTag::parse(tag.as_bytes()));
    let mut client_tags =
        headers.get_all(IF_NONE_MATCH).iter().flat_map(|line| etag::list(line.as_bytes()));
    tag.is_some_and(|tag| client_tags.any(|client_tag| client_tag.matches(&tag, Comparison::Weak)))
}

/// Whether `status` describes this particular request or the server's state, rather than the resource.
fn is_request_specific(status: StatusCode) -> bool {
    status.is_server_error()
        || matches!(
            status.as_u16(),
            100..=199 | 400 | 401 | 407 | 408 | 412 | 416 | 417 | 421 | 425 | 426 | 428 | 429 | 431
        )
}

/// Whether two `ETag` values are equal, ignoring `W/`. Malformed tags are compared byte for byte.
pub(crate) fn etags_match_weakly(left: &HeaderValue, right: &HeaderValue) -> bool {
    match (EntityTag::parse(left.as_bytes()), EntityTag::parse(right.as_bytes())) {
        (Some(left), Some(right)) => left.matches(&right, Comparison::Weak),
        _ => left == right,
    }
}

/// Whether the answer to a `HEAD` request shows that the stored response is unchanged (RFC 9111 §4.3.5).
///
/// Unlike the RFC, this requires a validator. Otherwise a client that polls with `HEAD` would keep an old body fresh for ever.
fn is_confirmed_by_head(stored: &Stored, response: &ResponseHead<'_>) -> bool {
    [ETAG, LAST_MODIFIED].iter().any(|name| response.headers.contains_key(name))
        && !is_refuted_by_head(stored, response)
}

/// Whether a `HEAD` response makes `stored` outdated. It does if its `ETag`, `Last-Modified` or `Content-Length` differs. It also does if
/// one of the two responses is not a 200, or if their merged headers would be too large.
fn is_refuted_by_head(stored: &Stored, response: &ResponseHead<'_>) -> bool {
    let differs = |name: &HeaderName| {
        let new = response.headers.get(name);
        new.is_some() && stored.headers().get(name) != new
    };
    response.status != StatusCode::OK
        || !stored.can_merge_headers(response.headers)
        || stored.status() != StatusCode::OK
        || [ETAG, LAST_MODIFIED, CONTENT_LENGTH].iter().any(differs)
}

#[cfg(test)]
mod tests {
    use http::Uri;

    use super::*;
    use crate::tests::{fields, stored, stored_as, stored_in_1994};

    fn reconcile(
        (method, request): (&Method, &str),
        asked: &[Stored],
        (status, response): (u16, &str),
    ) -> String {
        let headers = fields(request);
        let target = Uri::from_static("/");
        let request = RequestHead::new(method, &target, &headers);
        let status = StatusCode::from_u16(status).expect("a status");
        let response = ResponseHead { status, headers: &fields(response) };
        let now = Timestamp::from_unix_ms(20_000);
        let place = |variant: &Stored| asked.iter().position(|other| std::ptr::eq(other, variant));
        match Policy::default().reconcile(&request, asked, &response, now) {
            Outcome::Unchanged(variant) => {
                format!("unchanged {}", place(variant).expect("one of them"))
            }
            Outcome::Extended(_, range) => format!("extended {range}"),
            Outcome::Stale(_) => "stale".to_owned(),
            Outcome::Replaced => "replaced".to_owned(),
            Outcome::Outdated(_) => "outdated".to_owned(),
            Outcome::Unrelated => "unrelated".to_owned(),
            Outcome::Repeat => "repeat".to_owned(),
        }
    }

    #[test]
    fn a_304_confirms_the_response_that_it_names() {
        const OLD: &str = "Date: Sun, 06 Nov 1994 08:00:00 GMT";
        const NEW: &str = "Date: Sun, 06 Nov 1994 09:00:00 GMT";
        const DATED: &str =
            "Last-Modified: Sun, 06 Nov 1994 08:00:00 GMT\nDate: Sun, 06 Nov 1994 09:00:00 GMT";
        let only_variant = |response: &str| vec![stored_in_1994(response)];
        let two = vec![
            stored(&format!("ETag: W/\"a\"\nLast-Modified: x\n{NEW}")),
            stored(&format!("ETag: W/\"a\"\nLast-Modified: x\n{OLD}")),
            stored(&format!("ETag: \"b\"\nLast-Modified: y\n{OLD}")),
        ];
        for (request, asked, response, expected) in [
            ("", only_variant("ETag: \"a\""), "ETag: \"a\"", "unchanged 0"),
            ("", only_variant("ETag: \"a\""), "ETag: W/\"a\"", "unchanged 0"),
            ("", only_variant("ETag: \"a\""), "", "unchanged 0"),
            ("", only_variant("ETag: \"a\""), "ETag: \"b\"", "repeat"),
            ("", only_variant("ETag: W/\"a\""), "ETag: \"a\"", "unchanged 0"),
            ("", only_variant("ETag: a"), "ETag: a", "unchanged 0"),
            ("", only_variant("ETag: a"), "ETag: b", "repeat"),
            ("", only_variant("Last-Modified: x"), "Last-Modified: x", "unchanged 0"),
            ("", only_variant("Last-Modified: x"), "Last-Modified: y", "repeat"),
            ("", only_variant("Last-Modified: x"), "ETag: \"a\"\nLast-Modified: x", "repeat"),
            ("", only_variant(DATED), &format!("ETag: \"a\"\n{DATED}"), "unchanged 0"),
            ("", only_variant(DATED), "ETag: \"a\"", "repeat"),
            ("If-None-Match: \"b\"", only_variant("ETag: \"a\""), "ETag: \"b\"", "repeat"),
            ("If-None-Match: \"b\"", vec![], "ETag: \"b\"", "unrelated"),
            ("If-Modified-Since: x", vec![], "", "unrelated"),
            ("", two.clone(), "ETag: \"b\"", "unchanged 2"),
            ("", two.clone(), "ETag: W/\"a\"", "unchanged 0"),
            ("", two.clone(), "Last-Modified: y", "unchanged 2"),
            ("", two.clone(), "", "repeat"),
        ] {
            let found = reconcile((&Method::GET, request), &asked, (304, response));
            assert_eq!(found, expected, "{request}: {response}");
        }
    }

    #[test]
    fn only_a_strong_tag_confirms_another_variant() {
        let gzip = "Vary: Accept-Encoding, B\nContent-Encoding: gzip";
        for (request, asked, response, expected) in [
            ("A: 1", "Vary: A\nETag: \"a\"", "ETag: \"a\"", "unchanged 0"),
            ("A: 1", "Vary: A\nETag: W/\"a\"", "ETag: W/\"a\"", "unrelated"),
            ("A: 1", "Vary: A\nETag: \"a\"", "ETag: W/\"a\"", "repeat"),
            ("A: 1", "Vary: A\nETag: \"a\"", "", "repeat"),
            ("A: 1", "Vary: A\nLast-Modified: x", "Last-Modified: x", "unrelated"),
            ("A: 1\nIf-None-Match: \"b\"", "Vary: A\nETag: \"a\"", "ETag: \"b\"", "unrelated"),
            ("A: 1\nIf-None-Match: \"b\"", "Vary: A\nETag: \"a\"", "ETag: \"a\"", "unchanged 0"),
            ("A: 1\nIf-Modified-Since: x", "Vary: A\nETag: \"a\"", "ETag: \"b\"", "unrelated"),
            ("A: 1\nIf-None-Match: \"b\"", "Vary: A\nETag: \"a\"", "", "repeat"),
            ("B: 1", &format!("{gzip}\nETag: \"a\""), "ETag: \"a\"", "unchanged 0"),
            ("Accept-Encoding: br", &format!("{gzip}\nETag: \"a\""), "ETag: \"a\"", "unrelated"),
        ] {
            let found = reconcile((&Method::GET, request), &[stored(asked)], (304, response));
            assert_eq!(found, expected, "{request}: {asked}: {response}");
        }
    }

    #[test]
    fn a_head_that_grew_too_long_is_fetched_again() {
        let long: Vec<_> = (0..400).map(|line| format!("X-{line}: 1")).collect();
        let long = long.join("\n");
        let asked = [stored(&format!("ETag: \"a\"\n{long}"))];
        let get = (&Method::GET, "");
        assert_eq!(reconcile(get, &asked, (304, "ETag: \"a\"")), "unchanged 0");
        assert_eq!(reconcile(get, &asked, (304, &format!("ETag: \"a\"\n{long}"))), "repeat");
    }

    #[test]
    fn errors_never_replace_a_response_that_can_be_validated() {
        let stale = "Cache-Control: max-age=10\nETag: \"a\"";
        let strict = "Cache-Control: max-age=10, must-revalidate\nETag: \"a\"";
        let get = (&Method::GET, "");
        for (response, status, expected) in [
            (stale, 200, "replaced"),
            (stale, 302, "replaced"),
            (stale, 404, "replaced"),
            (stale, 503, "stale"),
            (stale, 500, "unrelated"),
            (stale, 428, "unrelated"),
            (stale, 429, "stale"),
            (stale, 412, "unrelated"),
            (strict, 503, "unrelated"),
        ] {
            let found = reconcile(get, &[stored(response)], (status, "Cache-Control: max-age=60"));
            assert_eq!(found, expected, "{response}: {status}");
        }
        let error = [stored_as(503, strict)];
        assert_eq!(reconcile(get, &error, (500, "")), "replaced");
        assert_eq!(reconcile(get, &[], (503, "")), "replaced");
        let other_variant = [stored(&format!("Vary: x\n{stale}"))];
        assert_eq!(reconcile((&Method::GET, "X: 1"), &other_variant, (503, "")), "unrelated");
    }

    #[test]
    fn head_confirms_or_outdates() {
        let asked = [stored("ETag: \"a\"\nLast-Modified: x\nContent-Length: 5")];
        for (status, response, expected) in [
            (200, "", "unrelated"),
            (200, "Content-Length: 5", "unrelated"),
            (200, "Content-Length: 6", "outdated"),
            (200, "Last-Modified: x", "unchanged 0"),
            (200, "ETag: \"a\"\nContent-Length: 5", "unchanged 0"),
            (200, "ETag: \"b\"\nContent-Length: 5", "outdated"),
            (200, "ETag: \"a\"\nContent-Length: 6", "outdated"),
            (200, "Last-Modified: y", "outdated"),
            (404, "", "outdated"),
            (503, "", "stale"),
            (429, "", "stale"),
        ] {
            let found = reconcile((&Method::HEAD, ""), &asked, (status, response));
            assert_eq!(found, expected, "{status} {response}");
        }
        assert_eq!(reconcile((&Method::HEAD, ""), &[], (200, "")), "unrelated");
    }

    #[test]
    fn parts_of_one_version_are_combined() {
        for (response, new, expected) in [
            ("ETag: \"a\"\nContent-Length: 20", "ETag: \"a\"", "extended bytes 5-9/20"),
            ("ETag: \"a\"\nContent-Length: 20", "ETag: \"b\"", "replaced"),
            ("ETag: \"a\"\nContent-Length: 21", "ETag: \"a\"", "replaced"),
            ("ETag: \"a\"", "ETag: \"a\"", "replaced"),
            ("ETag: W/\"a\"\nContent-Length: 20", "ETag: W/\"a\"", "replaced"),
            ("Last-Modified: x\nContent-Length: 20", "Last-Modified: x", "replaced"),
        ] {
            let new = format!("Content-Range: bytes 5-9/20\n{new}");
            let found = reconcile((&Method::GET, ""), &[stored(response)], (206, &new));
            assert_eq!(found, expected, "{response}: {new}");
        }
    }

    #[test]
    fn a_part_that_may_not_be_stored_extends_nothing() {
        let asked = [stored("ETag: \"a\"\nContent-Length: 20")];
        let long: Vec<_> = (0..520).map(|line| format!("X-{line}: 1")).collect();
        for (request, response, expected) in [
            ("", "", "extended bytes 5-9/20"),
            ("", "Cache-Control: no-store", "repeat"),
            ("", "Cache-Control: private", "repeat"),
            ("", &long.join("\n"), "repeat"),
            ("Cache-Control: no-store", "", "repeat"),
            ("Authorization: x", "", "repeat"),
            ("Authorization: x", "Cache-Control: public", "extended bytes 5-9/20"),
            // The client can have these bytes as they are, but no more or less than it asked for.
            ("Range: bytes=5-9", "", "extended bytes 5-9/20"),
            ("Range: bytes=5-9\nIf-Range: \"a\"", "Cache-Control: no-store", "unrelated"),
            ("Range: bytes=5-9", "Cache-Control: no-store", "repeat"),
            ("Range: bytes=0-9\nIf-Range: \"a\"", "Cache-Control: no-store", "repeat"),
            ("Range: bytes=5-9\nIf-Range: \"b\"", "Cache-Control: no-store", "repeat"),
        ] {
            let part = format!("Content-Range: bytes 5-9/20\nETag: \"a\"\n{response}");
            let found = reconcile((&Method::GET, request), &asked, (206, &part));
            assert_eq!(found, expected, "{request}: {response:.40}");
        }
        let part = "Content-Range: bytes 5-9/20\nETag: \"a\"";
        let found = reconcile((&Method::HEAD, "Range: bytes=5-9"), &asked, (206, part));
        assert_eq!(found, "unrelated", "it has no body");
    }
}
