//! Rewrites a response's links to the public address through which the client reached the node.
//!
//! The public address never appears in stored responses, or in requests between members or from the node itself. So one stored page serves
//! every public path prefix.
use std::sync::Arc;

use http::header::{
    ACCEPT_RANGES, CONTENT_LENGTH, CONTENT_TYPE, ETAG, LOCATION, VARY, WWW_AUTHENTICATE,
};
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use straightway_mirrors::Rewriter;

use crate::cache::response::ProxyResponse;
use crate::mirror::entries::coding::{is_gzip, recode};
use crate::mirror::entries::fields::map_links;
use crate::public_url::PublicUrl;
use crate::request::ProxyRequest;

/// Marks a response whose links already use the node's public address, so that they are not rewritten twice.
#[derive(Clone)]
struct HasPublicLinks;

/// Rewrites the links in `response` to the public address through which the client reached the node. Does nothing if there is no such
/// address, or if the links were already rewritten.
pub fn use_public_links(response: &mut ProxyResponse, request: &ProxyRequest) {
    let Some(public_url) = &request.client.public_url else { return };
    if response.head.extensions_mut().insert(HasPublicLinks).is_some() {
        return;
    }
    let settings = &request.route.settings;
    let links = PublicLinkRewriter {
        node_url: request.node_url(),
        route_path: settings.path.clone(),
        public_url: public_url.clone(),
    };
    let status = response.head.status();
    let headers = response.head.headers_mut();
    if !public_url.prefix().is_empty() {
        // A caching proxy may forward a prefix that its client made up. `Vary` stops that proxy from serving the result to other clients.
        headers.append(VARY, HeaderValue::from_static("x-forwarded-prefix"));
    }
    if settings.mirror.is_some() {
        links.map_headers(headers);
    } else if settings.rewrite_location {
        map_header(headers, &LOCATION, |location| {
            // Leave a `Location` unchanged if it is an absolute URL or already has the prefix. The application then knows its public
            // address.
            let lacks_prefix =
                location.starts_with('/') && public_url.strip_prefix(location).is_none();
            links.map(location).filter(|_| lacks_prefix)
        });
    }
    let is_page = matches!(status, StatusCode::OK | StatusCode::NOT_MODIFIED);
    let Some(rewrite) = request.public_rewrite().filter(|_| is_page) else { return };
    map_header(headers, &ETAG, |stored_etag| public_url.public_etag(stored_etag));
    headers.remove(CONTENT_LENGTH);
    headers.remove(ACCEPT_RANGES);
    if status == StatusCode::NOT_MODIFIED {
        return;
    }
    let content_type = headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok());
    let map = Box::new(move |link: &str| links.map(link));
    let rewriter = Rewriter::new(rewrite, content_type.unwrap_or_default(), map);
    let to_gzip = is_gzip(headers) && request.accepts_gzip();
    recode(response, Some(rewriter), to_gzip);
}

/// Rewrites the links of one route to the public address through which the client reached the node.
struct PublicLinkRewriter {
    /// The scheme and host in the node's absolute links.
    node_url: String,
    /// The route's path.
    route_path: String,
    public_url: Arc<PublicUrl>,
}

impl PublicLinkRewriter {
    /// Rewrites `link` to use the node's public address. Returns `None` if the link points outside the route. A relative link stays
    /// relative, because Hugging Face's client follows only relative redirects.
    fn map(&self, link: &str) -> Option<String> {
        let is_in_route = |path: &str| {
            path.starts_with('/') && !path.starts_with("//") && path.starts_with(&self.route_path)
        };
        match link.strip_prefix(&self.node_url) {
            Some(path) => is_in_route(path).then(|| format!("{}{path}", self.public_url)),
            None => is_in_route(link).then(|| format!("{}{link}", self.public_url.prefix())),
        }
    }

    fn map_headers(&self, headers: &mut HeaderMap) {
        map_links(headers, |link| self.map(link));
        map_header(headers, &LOCATION, |location| self.map(location));
        map_header(headers, &WWW_AUTHENTICATE, |challenge| {
            let realm = challenge.strip_prefix("Bearer realm=\"")?;
            Some(format!("Bearer realm=\"{}", self.map(realm)?))
        });
    }
}

fn map_header(
    headers: &mut HeaderMap,
    name: &HeaderName,
    map: impl FnOnce(&str) -> Option<String>,
) {
    if let Some(value) = headers.get_mut(name)
        && let Some(text) = value.to_str().ok().and_then(map)
        && let Ok(mapped) = HeaderValue::try_from(text.into_bytes())
    {
        *value = mapped;
    }
}

#[cfg(test)]
mod tests {
    use http::header::LINK;

    use super::*;

    #[test]
    fn only_links_into_the_route_get_the_public_address() {
        let public = Arc::new("https://a/p".parse().unwrap());
        let links = PublicLinkRewriter {
            node_url: "http://n".to_owned(),
            route_path: "/v2/".to_owned(),
            public_url: public,
        };
        for (name, made, expected) in [
            (LOCATION, "/v2/x?y", "/p/v2/x?y"),
            (LOCATION, "http://n/v2/x", "https://a/p/v2/x"),
            (LINK, "<http://n/v2/x>; rel=next", "<https://a/p/v2/x>; rel=next"),
            (
                WWW_AUTHENTICATE,
                "Bearer realm=\"http://n/v2/token\"",
                "Bearer realm=\"https://a/p/v2/token\"",
            ),
        ] {
            let mut fields = HeaderMap::from_iter([(name.clone(), HeaderValue::from_static(made))]);
            links.map_headers(&mut fields);
            assert_eq!(fields[name], expected);
        }
        for other in ["http://n:81/v2/x", "http://n.example/v2/x", "//n/v2/x", "/x", "../x", "#top"]
        {
            assert_eq!(links.map(other), None, "{other}");
        }
    }
}
