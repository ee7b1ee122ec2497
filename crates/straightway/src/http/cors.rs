//! CORS for the data listeners, as defined by the Fetch standard.
//!
//! A browser exposes a cross-origin response to a script only if the response allows the script's origin. Before a request that an HTML
//! form could not send, the browser asks for permission with an `OPTIONS` preflight.
use http::header::{
    ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN,
    ACCESS_CONTROL_EXPOSE_HEADERS, ACCESS_CONTROL_MAX_AGE, ACCESS_CONTROL_REQUEST_HEADERS,
    ACCESS_CONTROL_REQUEST_METHOD, HeaderMap, ORIGIN, VARY,
};
use http::request::Parts;
use http::{HeaderValue, Method, Response, StatusCode};
use straightway_caching::structured::members;

use super::body::Body;
use crate::state::NodeState;

/// The `Access-Control-Expose-Headers` value. `*` covers custom headers stored by a `PUT`. The others are listed by name because older
/// browsers do not support `*`.
const EXPOSED_HEADERS: HeaderValue = HeaderValue::from_static(
    "accept-ranges, age, cache-status, content-digest, content-disposition, content-encoding, content-length, content-range, date, \
     digest, etag, link, location, repr-digest, retry-after, www-authenticate, *",
);
/// The `Access-Control-Max-Age` value: how many seconds a browser may cache a preflight result. Chromium accepts no more than this.
const MAX_AGE: HeaderValue = HeaderValue::from_static("7200");
/// The methods allowed for a site that is permitted only by `--allow-origin '*'`.
const READ_METHODS: HeaderValue = HeaderValue::from_static("GET, HEAD");
const ANY: HeaderValue = HeaderValue::from_static("*");

/// The data for the CORS headers of a response.
#[derive(Debug)]
pub(super) struct CorsContext {
    /// The `Access-Control-Allow-Origin` value, or `None` if the request's origin is not allowed.
    allow_origin: Option<HeaderValue>,
    /// Whether the response depends on the `Origin` header, and so needs `Vary: origin`.
    varies_by_origin: bool,
    preflight: Option<Preflight>,
}

/// A preflight request, by which a browser asks whether it may send a request.
#[derive(Debug)]
struct Preflight {
    method: HeaderValue,
    headers: Option<HeaderValue>,
}

impl CorsContext {
    /// Builds the CORS context for a request from the configured list of allowed origins. A `*` in that list lets any site read. Returns
    /// `None` if no origins are configured.
    pub(super) fn for_request(node: &NodeState, parts: &Parts) -> Option<Box<Self>> {
        // Box the context, so that it does not enlarge every request's future on nodes without CORS.
        node.cors_origins()
            .map(|cors_origins| Box::new(Self::from_allowed_origins(&cors_origins, parts)))
    }

    fn from_allowed_origins(cors_origins: &[String], parts: &Parts) -> Self {
        let is_listed = |origin: &&HeaderValue| {
            cors_origins.iter().any(|allowed_origin| {
                allowed_origin != "*" && allowed_origin.as_bytes() == origin.as_bytes()
            })
        };
        let listed_origin = parts.headers.get(ORIGIN).filter(is_listed).cloned();
        let preflight = || {
            let method = parts.headers.get(ACCESS_CONTROL_REQUEST_METHOD)?;
            let method = if listed_origin.is_some() { method.clone() } else { READ_METHODS };
            let headers = parts.headers.get(ACCESS_CONTROL_REQUEST_HEADERS).cloned();
            Some(Preflight { method, headers })
        };
        let preflight = if parts.method == Method::OPTIONS { preflight() } else { None };
        let wildcard =
            cors_origins.iter().any(|allowed_origin| allowed_origin == "*").then_some(ANY);
        let varies_by_origin = cors_origins.iter().any(|allowed_origin| allowed_origin != "*");
        Self { allow_origin: listed_origin.or(wildcard), varies_by_origin, preflight }
    }

    /// Adds the CORS headers to `response`, unless the upstream server has already set its own.
    pub(super) fn add_to(self, response: &mut Response<Body>) {
        if response.headers().contains_key(ACCESS_CONTROL_ALLOW_ORIGIN) {
            return;
        }
        if let (Some(preflight), Some(_)) = (&self.preflight, &self.allow_origin) {
            // Replace the handler's response with a 204. A preflight asks about a later request, so the outcome of the `OPTIONS` request
            // itself is irrelevant.
            *response = Response::new(Body::Empty);
            *response.status_mut() = StatusCode::NO_CONTENT;
            let headers = response.headers_mut();
            headers.insert(ACCESS_CONTROL_ALLOW_METHODS, preflight.method.clone());
            if let Some(requested_headers) = &preflight.headers {
                headers.insert(ACCESS_CONTROL_ALLOW_HEADERS, requested_headers.clone());
            }
            headers.insert(ACCESS_CONTROL_MAX_AGE, MAX_AGE);
        }
        let headers = response.headers_mut();
        if self.varies_by_origin {
            add_vary_origin(headers);
        }
        if let Some(allow_origin) = self.allow_origin {
            headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, allow_origin);
            if self.preflight.is_none() {
                headers.insert(ACCESS_CONTROL_EXPOSE_HEADERS, EXPOSED_HEADERS);
            }
        }
    }
}

/// Adds `Vary: origin` unless `Vary` already covers it. Otherwise a browser could cache a response that has no CORS headers, for example
/// for an `<img>`, and reuse it for a script's request that needs them.
fn add_vary_origin(headers: &mut HeaderMap) {
    let has_origin = headers
        .get_all(VARY)
        .iter()
        .flat_map(|line| members(line.as_bytes()))
        .any(|name| name == b"*" || name.eq_ignore_ascii_case(b"origin"));
    if !has_origin {
        headers.append(VARY, HeaderValue::from_static("origin"));
    }
}

#[cfg(test)]
mod tests {
    use http::Request;

    use super::*;

    /// The headers of an answer to this request, where the node or an origin has already set some.
    fn answer(allowed: &[&str], method: &str, lines: &str, set: &str) -> (u16, String) {
        let header = |line: &str| {
            let (name, value) = line.split_once(": ").expect("a colon");
            (name.to_owned(), value.to_owned())
        };
        let mut request = Request::builder().method(method);
        for (name, value) in lines.lines().map(header) {
            request = request.header(name, value);
        }
        let mut response = Response::builder().status(206);
        for (name, value) in set.lines().map(header) {
            response = response.header(name, value);
        }
        let mut response = response.body(Body::Empty).expect("a response");
        let allowed: Vec<String> = allowed.iter().map(|page| (*page).to_owned()).collect();
        let (parts, ()) = request.body(()).expect("a request").into_parts();
        if !allowed.is_empty() {
            CorsContext::from_allowed_origins(&allowed, &parts).add_to(&mut response);
        }
        let exposed = response.headers_mut().remove(ACCESS_CONTROL_EXPOSE_HEADERS);
        let mut lines: Vec<String> = response
            .headers()
            .iter()
            .map(|(name, value)| format!("{name}: {}", value.to_str().expect("text")))
            .collect();
        lines.extend(exposed.map(|_| "exposed".to_owned()));
        (response.status().as_u16(), lines.join("\n").replace("access-control-", ""))
    }

    #[test]
    fn an_answer_names_the_page_that_may_read_it() {
        let page = "origin: https://a.example";
        for (allowed, lines, set, expected) in [
            (&[][..], page, "", ""),
            (
                &["https://a.example"],
                page,
                "",
                "vary: origin\nallow-origin: https://a.example\nexposed",
            ),
            (&["https://a.example"], "origin: https://a.example.org", "", "vary: origin"),
            (&["https://a.example"], "", "", "vary: origin"),
            (&["https://b.example"], page, "vary: Accept, Origin", "vary: Accept, Origin"),
            (&["*"], page, "", "allow-origin: *\nexposed"),
            (&["*"], "", "", "allow-origin: *\nexposed"),
            (
                &["*", "https://a.example"],
                page,
                "",
                "vary: origin\nallow-origin: https://a.example\nexposed",
            ),
            (
                &["*", "https://a.example"],
                page,
                "access-control-allow-origin: https://c.example",
                "allow-origin: https://c.example",
            ),
        ] {
            let expected = (206, expected.to_owned());
            assert_eq!(answer(allowed, "GET", lines, set), expected, "{allowed:?} {lines} {set}");
        }
    }

    #[test]
    fn a_page_that_is_named_may_send_what_it_asks_for() {
        let asked = "origin: https://a.example\naccess-control-request-method: PUT\naccess-control-request-headers: range,x-a";
        let put = "allow-methods: PUT\nallow-headers: range,x-a\nmax-age: 7200\nvary: origin\nallow-origin: https://a.example";
        assert_eq!(
            answer(&["https://a.example"], "OPTIONS", asked, "allow: GET"),
            (204, put.into())
        );
        let read =
            "allow-methods: GET, HEAD\nallow-headers: range,x-a\nmax-age: 7200\nallow-origin: *";
        assert_eq!(answer(&["*"], "OPTIONS", asked, ""), (204, read.into()));
        assert_eq!(answer(&["https://b.example"], "OPTIONS", asked, "").0, 206);
        let plain = answer(&["https://a.example"], "OPTIONS", "origin: https://a.example", "");
        assert_eq!(plain.0, 206, "no question of a browser");
    }
}
