//! [`RequestSelector`]: the lookup key in a thread's table of recent mirror responses.
use std::sync::Arc;

use http::header::{ACCEPT, HOST, HeaderMap};
use http::request::Parts;
use http::{HeaderValue, Method, Uri};

use crate::cache::hot::url_hash;
use crate::mirror::entries::fields::PNPM_AGENT;
use crate::public_url::PublicUrl;
use crate::request::ProxyRequest;
use crate::request::coding::accepts_gzip;

/// The parts of a request that determine a mirror's response, used as the key in a thread's table of recent responses. `T` is a borrowed or
/// owned byte string.
#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent parts of a request")]
pub(super) struct RequestSelector<T> {
    is_head: bool,
    is_https: bool,
    accepts_gzip: bool,
    is_pnpm: bool,
    host: T,
    public_url: Option<Arc<PublicUrl>>,
    target: T,
    accept: Option<T>,
    /// The `Authorization` header: credentials for the mirrored service, or an access token for this node.
    authorization: Option<T>,
    if_none_match: Option<T>,
    if_modified_since: Option<T>,
}

/// A selector that outlives its request. It has copies, because the originals are slices of the connection's read
/// buffer.
pub(super) type OwnedSelector = RequestSelector<Box<[u8]>>;

impl<'a> RequestSelector<&'a [u8]> {
    /// Builds the selector for an incoming request, and takes the public address from its extensions. Returns `None` if the response may
    /// depend on something outside the selector, such as `Range`.
    pub(super) fn from_parts(request: &'a Parts, is_https: bool) -> Option<Self> {
        let Parts { method, uri, headers, .. } = request;
        let mut selector = Self::new(method, uri, headers.get(HOST)?, headers, is_https)?;
        selector.public_url = request.extensions.get::<Arc<PublicUrl>>().cloned();
        Some(selector)
    }

    /// Builds the selector for a routed request, including the node access token that the server has removed from its headers. Returns
    /// `None` if another member sent the request, or if the response may depend on something outside the selector, such as `Range`.
    pub(super) fn from_request(request: &'a ProxyRequest) -> Option<Self> {
        let ProxyRequest { method, uri, original, headers, client, .. } = request;
        let selector = Self::new(method, uri, &original.host, headers, client.is_https)?;
        let token = client.shown_token.as_ref().map(HeaderValue::as_bytes);
        // The pull statistics record the name of the client's token. So a response for a named token is reusable only if the selector
        // contains that token.
        let identifies_token = client.token_name.is_none() || token.is_some();
        (identifies_token && !client.is_member).then(|| Self {
            authorization: token.or(selector.authorization),
            public_url: client.public_url.clone(),
            ..selector
        })
    }

    fn new(
        method: &Method,
        uri: &'a Uri,
        host: &'a HeaderValue,
        headers: &'a HeaderMap,
        is_https: bool,
    ) -> Option<Self> {
        // Allow only `Accept` to be repeated. Docker sends several `Accept` lines, and a mirror reads only the first.
        let duplicate_count = headers.len() - headers.keys_len();
        let repeats_only_accept = || duplicate_count + 1 == headers.get_all(ACCEPT).iter().count();
        if !matches!(*method, Method::GET | Method::HEAD)
            || uri.authority().is_some()
            || duplicate_count > 0 && !repeats_only_accept()
        {
            return None;
        }
        let mut selector = Self {
            is_head: method == Method::HEAD,
            is_https,
            accepts_gzip: false,
            is_pnpm: false,
            host: host.as_bytes(),
            public_url: None,
            target: uri.path_and_query()?.as_str().as_bytes(),
            accept: None,
            authorization: None,
            if_none_match: None,
            if_modified_since: None,
        };
        for (name, value) in headers {
            let value = value.as_bytes();
            let value_is = |text: &str| value.eq_ignore_ascii_case(text.as_bytes());
            match name.as_str() {
                "accept" => selector.accept = selector.accept.or(Some(value)),
                "accept-encoding" => selector.accepts_gzip = accepts_gzip(headers),
                "user-agent" => selector.is_pnpm = value.starts_with(PNPM_AGENT),
                "authorization" => selector.authorization = Some(value),
                "if-none-match" => selector.if_none_match = Some(value),
                "if-modified-since" => selector.if_modified_since = Some(value),
                // Other `Connection` values can name any header as hop-by-hop, and the mirror would then ignore that header.
                "connection" if !value_is("keep-alive") && !value_is("close") => return None,
                // These two values do not affect the response, because a mirror obeys only `only-if-cached`. pip sends `max-age=0` for
                // every page.
                "cache-control" if !value_is("max-age=0") && !value_is("no-cache") => return None,
                "if-match"
                | "if-range"
                | "if-unmodified-since"
                | "range"
                | "transfer-encoding"
                | "upgrade" => return None,
                other if other.starts_with("straightway-") => return None,
                _ => {}
            }
        }
        Some(selector)
    }

    /// Hashes the request's host, path and query.
    pub(super) fn url_hash(&self) -> u64 {
        url_hash(self.host, self.target)
    }

    /// Combines the URL hash `base_hash` with the credentials, so that different users of one URL do not collide in the table.
    pub(super) fn table_hash(&self, base_hash: u64) -> u64 {
        self.authorization
            .map_or(base_hash, |credentials| url_hash(&base_hash.to_le_bytes(), credentials))
    }

    pub(super) fn matches(&self, other: &OwnedSelector) -> bool {
        self.target == &*other.target
            && (self.is_head, self.is_https) == (other.is_head, other.is_https)
            && (self.accepts_gzip, self.is_pnpm) == (other.accepts_gzip, other.is_pnpm)
            && self.host == &*other.host
            && self.public_url == other.public_url
            && self.accept == other.accept.as_deref()
            && self.if_none_match == other.if_none_match.as_deref()
            && self.if_modified_since == other.if_modified_since.as_deref()
            && is_same_secret(self.authorization, other.authorization.as_deref())
    }

    pub(super) fn to_owned(&self) -> OwnedSelector {
        RequestSelector {
            is_head: self.is_head,
            is_https: self.is_https,
            accepts_gzip: self.accepts_gzip,
            is_pnpm: self.is_pnpm,
            host: self.host.into(),
            public_url: self.public_url.clone(),
            target: self.target.into(),
            accept: self.accept.map(Box::from),
            authorization: self.authorization.map(Box::from),
            if_none_match: self.if_none_match.map(Box::from),
            if_modified_since: self.if_modified_since.map(Box::from),
        }
    }

    /// Returns the total length of the selector's strings in bytes.
    pub(super) fn text_len(&self) -> usize {
        let optional =
            [self.accept, self.authorization, self.if_none_match, self.if_modified_since];
        let texts = optional.into_iter().flatten().chain([self.host, self.target]);
        let public_len =
            self.public_url.as_ref().map_or(0, |url| url.authority().len() + url.prefix().len());
        texts.map(<[u8]>::len).sum::<usize>() + public_len
    }
}

/// Compares two secrets in constant time, so that response timing does not reveal another client's credentials.
fn is_same_secret(one: Option<&[u8]>, other: Option<&[u8]>) -> bool {
    let (Some(one), Some(other)) = (one, other) else { return one.is_none() && other.is_none() };
    let difference = one.iter().zip(other).fold(0, |bits, (one, other)| bits | (one ^ other));
    one.len() == other.len() && std::hint::black_box(difference) == 0
}

#[cfg(test)]
mod tests {
    use http::Request;

    use super::*;

    fn request(method: Method, lines: &[(&str, &str)]) -> Parts {
        let request = Request::builder().method(method).uri("/npm/a").header(HOST, "node");
        let request = lines.iter().fold(request, |all, (name, value)| all.header(*name, *value));
        request.body(()).unwrap().into_parts().0
    }

    /// `None`: the request is never answered from the table.
    fn is_like_plain_get(method: Method, lines: &[(&str, &str)]) -> Option<bool> {
        let plain = request(Method::GET, &[("accept", "a")]);
        let plain = RequestSelector::from_parts(&plain, false).unwrap().to_owned();
        Some(RequestSelector::from_parts(&request(method, lines), false)?.matches(&plain))
    }

    #[test]
    fn only_fields_that_a_mirror_ignores_may_differ() {
        for (line, expected) in [
            (("user-agent", "pip"), Some(true)),
            (("cache-control", "max-age=0"), Some(true)),
            (("accept", "b"), Some(true)),
            (("authorization", ""), Some(false)),
            (("if-none-match", "\"a\""), Some(false)),
            (("if-modified-since", "x"), Some(false)),
            (("cache-control", "only-if-cached"), None),
            (("connection", "accept"), None),
            (("host", "other"), None),
            (("range", "bytes=0-"), None),
            (("if-match", "*"), None),
            (("straightway-warm", "1"), None),
        ] {
            assert_eq!(
                is_like_plain_get(Method::GET, &[("accept", "a"), line]),
                expected,
                "{line:?}"
            );
        }
        assert_eq!(
            is_like_plain_get(Method::GET, &[("accept", "b"), ("accept", "a")]),
            Some(false)
        );
        assert_eq!(is_like_plain_get(Method::HEAD, &[("accept", "a")]), Some(false));
        assert_eq!(is_like_plain_get(Method::POST, &[("accept", "a")]), None);
    }

    #[test]
    fn an_answer_is_repeated_only_for_the_same_public_address() {
        let at = |url: &str| {
            let mut parts = request(Method::GET, &[]);
            if let Ok(url) = url.parse::<PublicUrl>() {
                parts.extensions.insert(Arc::new(url));
            }
            parts
        };
        let first = RequestSelector::from_parts(&at("http://a/p"), false).unwrap().to_owned();
        for (url, expected) in [("http://a/p", true), ("http://a/q", false), ("", false)] {
            let parts = at(url);
            assert_eq!(
                RequestSelector::from_parts(&parts, false).unwrap().matches(&first),
                expected
            );
        }
    }

    #[test]
    fn a_login_equals_neither_its_beginning_nor_none() {
        assert!(is_same_secret(Some(b"secret"), Some(b"secret")) && is_same_secret(None, None));
        for other in [Some(&b"secre"[..]), Some(b"secreT"), Some(b""), None] {
            assert!(
                !is_same_secret(Some(b"secret"), other) && !is_same_secret(other, Some(b"secret"))
            );
        }
    }
}
