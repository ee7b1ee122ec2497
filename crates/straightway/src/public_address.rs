//! Determines the node's public URL, which is used in suggested client settings and for links in responses.
use http::HeaderMap;
use http::header::VIA;
use straightway_proxy::{PublicUrl, WARM_HEADER};

use crate::certificate::ServedCertificate;
use crate::config::settings::{RouteSettings, ServedHost};
use crate::mirror_list::{needs_root, split_port};
use crate::state::NodeState;

pub(crate) const X_FORWARDED_PREFIX: &str = "x-forwarded-prefix";

/// Returns the URL that clients should be configured with. This is the `public_url` setting, if set. Otherwise it is built from
/// `guessed_authority` (`HOST:PORT`), with the host replaced if the TLS certificate does not cover it. Returns `None` if the host is
/// invalid.
pub(crate) fn suggested_url(node: &NodeState, guessed_authority: &str) -> Option<PublicUrl> {
    if let Some(url) = &node.request_settings.public_url {
        return Some(url.clone());
    }
    let is_https = node.url.starts_with("https:");
    let certificate = node.certificate.as_ref().filter(|_| is_https);
    let certificate_names = certificate.map_or_default(ServedCertificate::names);
    let is_exposed = node.listeners.data.first().is_some_and(|first| !first.ip().is_loopback());
    let certificate_names =
        if is_exposed { prefer_non_loopback(certificate_names) } else { certificate_names };
    PublicUrl::from_authority(
        is_https,
        &correct_authority(
            guessed_authority,
            &certificate_names,
            &node.request_settings.host_ports,
        ),
    )
}

/// Returns each `HOST` and `HOST:PORT` by which clients may know the node, as far as its settings and its certificate tell.
pub(crate) fn known_addresses(node: &NodeState) -> Vec<String> {
    let settings = &node.request_settings;
    let mut hosts = node.certificate.as_ref().map_or_default(ServedCertificate::names);
    hosts.extend(settings.hosts.iter().map(|host| host.as_str().to_owned()));
    if let Some(proxy) = node.proxy() {
        let routes = proxy.routes.load();
        hosts.extend(
            routes.iter().filter_map(|route| Some(route.settings.host.as_ref()?.to_string())),
        );
    }
    hosts.extend(["localhost", "127.0.0.1"].map(str::to_owned));
    let mut addresses = hosts.clone();
    for listener in node.addresses.http.iter().chain(&node.addresses.https) {
        addresses.extend(hosts.iter().map(|host| format!("{host}:{}", listener.port())));
        addresses.push(listener.to_string());
    }
    addresses
        .extend(settings.host_ports.iter().map(|(host, port)| format!("{}:{port}", host.as_str())));
    addresses.extend(settings.public_url.as_ref().map(|url| url.authority().to_owned()));
    addresses
}

/// Replaces a loopback host in an `https` URL if the node's certificate does not cover it. Commands on the server accept that certificate
/// under any name, but other clients do not.
pub(crate) fn with_certified_host(node: &NodeState, url: PublicUrl) -> PublicUrl {
    let (host, port) = split_port(url.authority());
    let is_local_tls = url.scheme() == "https" && is_local(host);
    let Some(certificate) = node.certificate.as_ref().filter(|_| is_local_tls) else { return url };
    let authority = certificate_host(host, &certificate.names()) + port;
    let certified = PublicUrl::from_authority(true, &authority);
    certified.and_then(|certified| certified.with_prefix(url.prefix())).unwrap_or(url)
}

/// Corrects a guessed `HOST:PORT`. If the certificate's `certificate_names` do not cover the host, replaces the host. Then looks up the
/// port in `host_ports` (from `--host`), first for the new host and then for the guessed host. If neither is listed, the guessed port
/// stays.
fn correct_authority(
    guessed_authority: &str,
    certificate_names: &[String],
    host_ports: &[(ServedHost, u16)],
) -> String {
    let guessed_authority = guessed_authority.to_ascii_lowercase();
    let (guessed_host, guessed_port) = split_port(&guessed_authority);
    let host = certificate_host(guessed_host, certificate_names);
    let find_host_port =
        |name: &str| host_ports.iter().find(|(served_host, _)| served_host.as_str() == name);
    match find_host_port(&host).or_else(|| find_host_port(guessed_host)) {
        Some((_, port)) => format!("{host}:{port}"),
        None => host + guessed_port,
    }
}

fn is_local(name: &str) -> bool {
    matches!(name, "localhost" | "127.0.0.1" | "[::1]")
}

/// Removes loopback names such as `localhost`, unless that would leave no name. The dashboard is often opened through `localhost`, but the
/// client settings that it shows must work on other machines.
fn prefer_non_loopback(mut names: Vec<String>) -> Vec<String> {
    if !names.iter().all(|name| is_local(name)) {
        names.retain(|name| !is_local(name));
    }
    names
}

/// Returns `host` if the certificate's `names` cover it, and otherwise the most suitable of those names.
fn certificate_host(host: &str, names: &[String]) -> String {
    let is_ip_address = host.trim_matches(['[', ']']).parse::<std::net::IpAddr>().is_ok();
    let label = host.split('.').next().filter(|_| !is_ip_address).unwrap_or("mirror");
    let expand_wildcard = |name: &String| name.replacen('*', label, 1);
    let best_name = names.iter().min_by_key(|name| {
        (expand_wildcard(name) != host, is_local(name) != is_local(host), name.starts_with('*'))
    });
    best_name.map_or_else(|| host.to_owned(), expand_wildcard)
}

/// Whether the request comes directly from the `warm` command. A `Via` header means that another node forwarded it.
pub(crate) fn is_warm_command(headers: &HeaderMap) -> bool {
    headers.contains_key(WARM_HEADER) && !headers.contains_key(VIA)
}

/// The request properties that determine the base URL for links in the response.
pub(crate) struct RequestAddress<'a> {
    /// The scheme and host to which the client addressed the request.
    pub(crate) request_url: PublicUrl,
    pub(crate) path: &'a str,
    pub(crate) headers: &'a HeaderMap,
    pub(crate) route: Option<&'a RouteSettings>,
    /// Whether the request came from a reverse proxy listed in the `trust_proxy` setting.
    pub(crate) is_trusted: bool,
    /// Whether the request path started with the path prefix of the `public_url` setting, which the node has since stripped.
    pub(crate) had_prefix: bool,
}

impl RequestAddress<'_> {
    /// Returns the base URL for links in the response. `configured_url` is the configured `public_url`. Returns `None` if the request's own
    /// scheme and host are already right.
    pub(crate) fn public_url(&self, configured_url: Option<&PublicUrl>) -> Option<PublicUrl> {
        let shows_prefix = self.had_prefix || self.headers.contains_key(X_FORWARDED_PREFIX);
        let url = match configured_url.filter(|url| self.uses(url)) {
            Some(url) if self.route.is_some_and(needs_root) && !shows_prefix => {
                url.without_prefix()
            }
            Some(url) => url.clone(),
            None => self.request_url.with_prefix(self.forwarded_prefix()?)?,
        };
        let url = url.base_for(self.route.map_or(self.path, |route| route.path.as_str()));
        (url != self.request_url).then_some(url)
    }

    /// Whether links in the response should use `url`, the configured `public_url`. Normally they should, because the node cannot always
    /// detect that a request came through a reverse proxy.
    ///
    /// Returns `false` if the route's host pattern does not match `url`. Also returns `false` if the `warm` command connected to a
    /// different address, because `warm` follows only links to the address that it connected to.
    fn uses(&self, url: &PublicUrl) -> bool {
        let host = split_port(url.authority()).0;
        let pattern = self.route.and_then(|route| route.host.as_ref());
        let is_direct_command =
            is_warm_command(self.headers) && url.authority() != self.request_url.authority();
        pattern.is_none_or(|pattern| pattern.fits(host)) && !is_direct_command
    }

    fn forwarded_prefix(&self) -> Option<&str> {
        let mut lines = self.headers.get_all(X_FORWARDED_PREFIX).iter();
        let first = lines.next()?.to_str().ok()?;
        (self.is_trusted && lines.next().is_none()).then_some(first)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_suggested_name_is_one_that_the_certificate_has() {
        for (host, names, expected) in [
            ("box", "", "box"),
            ("box", "a.example box", "box"),
            ("box", "localhost *.example a.example", "a.example"),
            ("box", "localhost *.b.example", "box.b.example"),
            ("box.b.example", "a.example *.b.example", "box.b.example"),
            ("192.0.2.1", "*.b.example", "mirror.b.example"),
            ("box", "127.0.0.1 [2001:db8::1]", "[2001:db8::1]"),
            ("127.0.0.1", "a.example localhost", "localhost"),
        ] {
            let names: Vec<String> = names.split_whitespace().map(str::to_owned).collect();
            assert_eq!(certificate_host(host, &names), expected, "{host} {names:?}");
        }
    }

    #[test]
    fn the_suggested_port_is_that_of_the_host() {
        let host_ports = [(ServedHost::new("service").unwrap(), 8080)];
        for (guess, name, expected) in [
            ("service:8443", "service", "service:8080"),
            ("localhost:8443", "service", "service:8080"),
            ("service:8443", "service.example", "service.example:8080"),
            ("localhost:8443", "localhost", "localhost:8443"),
        ] {
            assert_eq!(correct_authority(guess, &[name.to_owned()], &host_ports), expected);
        }
    }

    #[test]
    fn a_team_is_not_offered_the_loopback_name_of_a_certificate() {
        let names = prefer_non_loopback(vec!["cache.example".into(), "127.0.0.1".into()]);
        assert_eq!(certificate_host("127.0.0.1", &names), "cache.example");
        assert_eq!(prefer_non_loopback(vec!["localhost".into()]), ["localhost"]);
    }

    #[test]
    fn links_follow_the_way_that_a_request_came() {
        let direct = ("accept", "*/*");
        let proxied = ("x-forwarded-for", "192.0.2.1");
        let prefixed = (X_FORWARDED_PREFIX, "/x/");
        for (setting, kind, field, is_trusted, expected) in [
            ("", "github", prefixed, true, "http://n/x"),
            ("", "github", prefixed, false, ""),
            ("", "github", (X_FORWARDED_PREFIX, "//b.example"), true, ""),
            ("", "github", (X_FORWARDED_PREFIX, "/github"), true, ""),
            ("https://a/p", "github", direct, true, "https://a/p"),
            ("https://a/p", "github", (WARM_HEADER, "?1"), false, ""),
            ("https://n", "github", (WARM_HEADER, "?1"), false, "https://n"),
            ("https://a/p", "github", proxied, false, "https://a/p"),
            ("https://a/p", "github", prefixed, true, "https://a/p"),
            ("https://n:8443/git", "github", direct, false, "https://n:8443/git"),
            ("http://n", "github", proxied, false, ""),
            ("https://a/p", "docker", proxied, false, "https://a"),
            ("https://a/p", "docker", prefixed, false, "https://a/p"),
        ] {
            let preset = straightway_mirrors::find_preset(kind).unwrap();
            let route = RouteSettings::for_mirror(preset, Vec::new()).unwrap();
            let mut headers = HeaderMap::new();
            headers.insert(field.0, http::HeaderValue::from_static(field.1));
            let request = RequestAddress {
                request_url: "http://n".parse().unwrap(),
                path: &route.path,
                headers: &headers,
                route: Some(&route),
                is_trusted,
                had_prefix: false,
            };
            let found = request.public_url(setting.parse::<PublicUrl>().ok().as_ref());
            assert_eq!(found, expected.parse::<PublicUrl>().ok(), "{setting} {kind} {field:?}");
        }
    }
}
