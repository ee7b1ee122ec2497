//! Whether a response that was fetched for one request may answer another one.
use http::HeaderName;
use http::header::COOKIE;

use crate::{Policy, RequestHead, Stored, Timestamp};

/// The situation in which a response fetched for one request is reused for another.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub enum Occasion<'a> {
    /// The request came after the response headers had arrived, as with an ordinary cache hit. The caller has already checked the
    /// response's age with [`Policy::look_up`] or [`Policy::may_serve_on_error`].
    Later,
    /// The request waited for a concurrent request, given here, to fetch or revalidate the response.
    Waited(RequestHead<'a>),
}

impl Policy {
    /// Whether `stored`, which was fetched for another request, may be sent in response to `request`. Call this on every code path that
    /// reuses a response.
    ///
    /// `request` must match the original request in the headers that `Vary` lists, and in its scheme (`X-Forwarded-Proto`). These rules
    /// also apply:
    ///
    /// | the response | may answer |
    /// |---|---|
    /// | has a lifetime | every request. [`store`](Self::store) has refused it if the lifetime is guessed and its request had credentials |
    /// | [is never fresh](Stored::is_never_fresh) | waiting requests with equal credentials. Later ones only while it may be used stale, and only if the origin allows that or neither request had credentials |
    ///
    /// ```
    /// use straightway_caching::{Occasion, Policy, Storable, Timestamp};
    ///
    /// let policy = Policy::default();
    /// let now = Timestamp::from_unix_ms(0);
    /// let anonymous = http::Request::get("/a").body(())?;
    /// let signed_in = http::Request::get("/a").header("cookie", "user=1").body(())?;
    /// let response = http::Response::builder().header("etag", "\"1\"").body(())?;
    /// let cause = (&anonymous).into();
    /// let Ok(Storable::Whole(stored)) = policy.store(&cause, &(&response).into(), now, now) else { panic!() };
    ///
    /// assert!(policy.may_share(&stored, &cause, Occasion::Waited(cause), now));
    /// assert!(!policy.may_share(&stored, &(&signed_in).into(), Occasion::Waited(cause), now));
    /// # Ok::<(), http::Error>(())
    /// ```
    pub fn may_share(
        &self,
        stored: &Stored,
        request: &RequestHead<'_>,
        occasion: Occasion<'_>,
        now: Timestamp,
    ) -> bool {
        if !self.matches_variant(stored, request.sent()) {
            return false;
        }
        if !stored.is_never_fresh() {
            return true;
        }
        let freshness = stored.freshness();
        match occasion {
            Occasion::Waited(cause) => cause.has_same_credentials(request),
            Occasion::Later if freshness.must_validate() => false,
            Occasion::Later if freshness.stale_if_error().is_some() => true,
            Occasion::Later => {
                let is_allowed = freshness.stale_for(now) < freshness.stale_while_revalidate();
                !stored.had_credentials && (is_allowed || !request.has_credentials())
            }
        }
    }
}

impl Stored {
    /// Whether the response has no period of freshness, because it requires validation before each use or was already stale on arrival.
    pub fn is_never_fresh(&self) -> bool {
        self.freshness.must_validate || self.freshness.lifetime <= self.freshness.initial_age
    }
}

impl RequestHead<'_> {
    /// Whether client credentials are forwarded to the origin. Credentials are `Cookie` and any header whose name contains `auth`, `token`,
    /// `key` or `secret`.
    pub fn has_credentials(&self) -> bool {
        self.credentials().next().is_some()
    }

    /// Whether both requests forward the same client credentials to the origin. Also true if neither has credentials.
    pub fn has_same_credentials(&self, other: &RequestHead<'_>) -> bool {
        let is_equal = |name| self.sent().get_all(name) == other.sent().get_all(name);
        self.credentials().chain(other.credentials()).all(is_equal)
    }

    /// Whether the client's header `name` is forwarded to the origin unchanged. A value that the cache sets for all clients does not count,
    /// because it identifies no client.
    pub(crate) fn forwards_header(&self, name: &HeaderName) -> bool {
        self.headers().contains_key(name)
            && self.headers().get_all(name) == self.sent().get_all(name)
    }

    /// Returns the names of the request headers that forward client [credentials](Self::has_credentials) to the origin.
    #[doc(hidden)]
    pub fn credentials(&self) -> impl Iterator<Item = &HeaderName> {
        self.headers().keys().filter(|name| is_credential(name) && self.forwards_header(name))
    }
}

fn is_credential(name: &HeaderName) -> bool {
    name == COOKIE
        || ["auth", "token", "key", "secret"].iter().any(|part| name.as_str().contains(part))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{NotStored, Storable};

    type Fields<'a> = &'a [(&'static str, &'static str)];

    const NOW: Timestamp = Timestamp::from_unix_ms(1_800_000_000_000);
    const ALICE: Fields = &[("cookie", "alice")];
    const BOB: Fields = &[("x-api-key", "bob")];
    const OLD: (&str, &str) = ("last-modified", "Mon, 01 Jan 2024 00:00:00 GMT");

    fn request(fields: Fields) -> http::Request<()> {
        let request = fields
            .iter()
            .fold(http::Request::get("/a"), |to, (name, value)| to.header(*name, *value));
        request.body(()).unwrap()
    }

    fn store(cause: Fields, response: Fields) -> Result<Stored, NotStored> {
        let mut head = http::Response::new(());
        *head.headers_mut() = request(response).headers().clone();
        match Policy::default().store(&(&request(cause)).into(), &(&head).into(), NOW, NOW)? {
            Storable::Whole(stored) | Storable::Part(stored, _) => {
                Ok(Stored::from_bytes(stored.to_bytes().into()).unwrap())
            }
        }
    }

    #[test]
    fn a_response_to_credentials_is_stored_only_by_the_word_of_the_origin() {
        for (directives, is_stored) in [
            ("", false),
            ("public", false),
            ("no-cache", false),
            ("max-age=0, must-revalidate", false),
            ("max-age=60", true),
            ("public, no-cache", true),
        ] {
            let response = [OLD, ("cache-control", directives)];
            assert!(store(&[], &response).is_ok(), "{directives}");
            for user in [ALICE, BOB] {
                assert_eq!(store(user, &response).is_ok(), is_stored, "{directives}, {user:?}");
            }
        }
    }

    #[test]
    fn who_may_get_a_response() {
        let https: Fields = &[("x-forwarded-proto", "https")];
        let none: Fields = &[];
        for (cause, directives, other, waiting, later) in [
            (ALICE, "max-age=60", BOB, true, true),
            (ALICE, "public, no-cache", ALICE, true, false),
            (ALICE, "public, no-cache", BOB, false, false),
            (ALICE, "public, max-age=0", none, false, false),
            (none, "max-age=0", none, true, true),
            (none, "max-age=0", ALICE, false, false),
            (none, "max-age=0, stale-if-error=60", ALICE, false, true),
            (&[("x-forwarded-proto", "http")], "max-age=60", https, false, false),
            (https, "max-age=60", https, true, true),
        ] {
            let stored = store(cause, &[OLD, ("cache-control", directives)]).unwrap();
            let cause = request(cause);
            let other = request(other);
            let shared = [Occasion::Waited((&cause).into()), Occasion::Later].map(|occasion| {
                Policy::default().may_share(&stored, &(&other).into(), occasion, NOW)
            });
            assert_eq!(shared, [waiting, later], "{cause:?}, {directives}, {other:?}");
        }
    }

    #[test]
    fn fields_that_the_cache_sets_or_removes_are_no_credentials() {
        let client = request(ALICE);
        let sent = request(BOB);
        assert!(RequestHead::from(&client).has_credentials());
        assert!(!RequestHead::from(&client).sent_as(sent.headers()).has_credentials());
    }
}
