//! Rewrites `Location` headers that point to an origin, so that they point to this node.
use http::uri::{Authority, Scheme};
use http::{HeaderValue, Uri};
use straightway_caching::resolve_reference;

use super::{OriginAddress, Route, Target, query};

impl Route {
    /// Rewrites a `Location` that points to one of the route's origins into a path on this node. Returns `None` if the header should stay
    /// unchanged.
    ///
    /// `client_host` and `client_scheme` come from the client's request. `sent_target` is the request target for the first origin.
    pub(crate) fn map_location(
        &self,
        location: &HeaderValue,
        client_host: &HeaderValue,
        sent_target: &Target,
        client_scheme: &Scheme,
    ) -> Option<HeaderValue> {
        let text = location.to_str().ok().filter(|_| self.settings.rewrite_location)?;
        let (url, fragment) = text.split_at(text.find('#').unwrap_or(text.len()));
        if self.settings.mirror.is_some() {
            let url =
                resolve_reference(&self.url_of(&sent_target.key).parse().ok()?, url.as_bytes())?;
            return format!("{}{fragment}", self.path_for_client(&url)?)
                .into_bytes()
                .try_into()
                .ok();
        }
        let url: Uri = url.parse().ok()?;
        let scheme = url.scheme()?;
        let url_authority = url.authority()?;
        let matches_host = |host: &[u8]| is_same_host(url_authority, host, scheme);
        let (_, origin_base) =
            self.settings.origins.iter().zip(&self.origin_bases).find(|(origin, _)| {
                let OriginAddress::Server { scheme: origin_scheme, authority, .. } = origin else {
                    return false;
                };
                // Accept the origin's scheme, and also the client's, which applications read from `X-Forwarded-Proto`. A redirect to any
                // other scheme, or one that changes only the scheme, must stay unchanged, because the node would not switch schemes itself.
                (scheme == origin_scheme
                    || scheme == client_scheme
                        && url.path_and_query() != Some(&sent_target.path_and_query))
                    && (matches_host(authority.as_str().as_bytes())
                        || matches_host(sent_target.host.as_bytes()))
            })?;
        let route_path = &self.settings.path;
        // Leave the URL unchanged if the origin already built it for clients, with the node's host name. If the URL switches schemes,
        // rewriting it to a bare path would also lose the switch.
        if matches_host(client_host.as_bytes())
            && (origin_base.base == *route_path
                || scheme != client_scheme
                || url.path().starts_with(route_path.as_str()) && !route_path.is_empty())
        {
            return None;
        }
        let rest = url.path().strip_prefix(origin_base.base.as_str())?;
        let is_inside = origin_base.base.ends_with('/') || rest.is_empty() || rest.starts_with('/');
        let path = format!("{route_path}{rest}");
        // Put `/.` before a path that starts with two slashes, which clients would read as a host name. Browsers treat a backslash as a
        // slash.
        let path_prefix = if path.starts_with("//") || path.starts_with("/\\") {
            "/."
        } else if path.is_empty() {
            "/"
        } else {
            ""
        };
        let query = url.query().map_or_default(|query| format!("?{query}"));
        // Do not rewrite a URL with query parameters that the route drops. The origin would never receive them, and would redirect again.
        let mut filtered_query = String::new();
        query::push_filtered(
            &mut filtered_query,
            url.query(),
            &self.settings.query,
            &self.settings.unkeyed_query,
        );
        format!("{path_prefix}{path}{query}{fragment}")
            .into_bytes()
            .try_into()
            .ok()
            .filter(|_| is_inside && filtered_query == query)
    }
}

fn is_same_host(authority: &Authority, host: &[u8], scheme: &Scheme) -> bool {
    let host = std::str::from_utf8(host).unwrap_or_default();
    let strip_default_port = |host| super::without_default_port(host, scheme.as_str());
    strip_default_port(authority.as_str()).eq_ignore_ascii_case(strip_default_port(host))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::route::RouteSettings;

    #[test]
    fn a_redirect_that_would_come_again_is_not_mapped() {
        let mut settings = RouteSettings::new(vec!["http://app".parse().unwrap()]);
        settings.query = crate::route::QueryRule::Ignore;
        let route = Route::new(settings);
        let client = HeaderValue::from_static("node");
        let sent = route.target("node", &Uri::from_static("/a"));
        for (location, is_mapped) in
            [("https://app/a", false), ("https://app/a/", true), ("http://app/a?sig=1", false)]
        {
            let mapped = route.map_location(
                &HeaderValue::from_static(location),
                &client,
                &sent,
                &Scheme::HTTPS,
            );
            assert_eq!(mapped.is_some(), is_mapped, "{location}");
        }
    }

    #[test]
    fn only_urls_below_the_origin_are_mapped() {
        for (path, origin, location, expected) in [
            ("", "http://app:3000", "http://app:3000/docs/?a#b", Some("/docs/?a#b")),
            ("", "http://app", "http://APP:80", Some("/")),
            ("/app/", "http://app/pub/", "http://app/pub/x", Some("/app/x")),
            ("/app/", "http://app/pub/", "http://app/other", None),
            ("/app", "http://app/pub", "http://app/public", None),
            ("", "http://app", "http://app//other.example/", Some("/.//other.example/")),
            ("", "http://app", "https://app/x", None),
            ("", "http://app", "http://other.example/x", None),
            ("", "http://app", "/x", None),
        ] {
            let mut settings = RouteSettings::new(vec![origin.parse().unwrap()]);
            settings.path = path.into();
            let [location, client] = [location, "node"].map(HeaderValue::from_static);
            let sent = Route::new(settings.clone()).target("node", &Uri::from_static("/app/a"));
            let map = |settings| {
                Route::new(settings).map_location(&location, &client, &sent, &Scheme::HTTP)
            };
            assert_eq!(
                map(settings.clone()),
                expected.map(HeaderValue::from_static),
                "{location:?}"
            );
            assert_eq!(map(RouteSettings { rewrite_location: false, ..settings }), None);
        }
    }
}
