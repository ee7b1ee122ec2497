//! The URLs of nodes, as users type them.
use std::borrow::Cow;
use std::net::SocketAddr;

use http::Uri;

use crate::config::units::trim_space_and_bom;

/// Returns the socket address in `url`, or `None` if the host needs a DNS lookup.
pub(crate) fn address_of(url: &str) -> Option<SocketAddr> {
    let base: Uri = with_scheme(url).parse().ok()?;
    let host = base.host()?;
    let host = if host.eq_ignore_ascii_case("localhost") { "127.0.0.1" } else { host };
    format!("{host}:{}", port_of(&base)).parse().ok()
}

/// Derives the default admin URL from the data listener's `url`: the same host, port + 1, without TLS.
pub(crate) fn admin_url_of(url: &str) -> Option<String> {
    let base: Uri = with_scheme(url).parse().ok()?;
    Some(format!("http://{}:{}", base.host()?, port_of(&base).checked_add(1)?))
}

/// The host and port of the node at `url`.
pub(crate) fn authority_of(url: &str) -> Option<String> {
    Some(with_scheme(url).parse::<Uri>().ok()?.authority()?.to_string())
}

/// Whether `url` asks for TLS.
pub(crate) fn is_https(url: &str) -> bool {
    with_scheme(url).get(..8).is_some_and(|scheme| scheme.eq_ignore_ascii_case("https://"))
}

pub(super) fn port_of(url: &Uri) -> u16 {
    let is_encrypted = url.scheme_str().is_some_and(|scheme| scheme.eq_ignore_ascii_case("https"));
    url.port_u16().unwrap_or(if is_encrypted { 443 } else { 80 })
}

/// Expands an abbreviated URL by adding the missing scheme. A bare port such as `:8080` refers to this machine.
pub(super) fn with_scheme(url: &str) -> Cow<'_, str> {
    match trim_space_and_bom(url) {
        url if url.contains("://") => url.into(),
        url if url.starts_with(':') => format!("http://127.0.0.1{url}").into(),
        url => format!("http://{url}").into(),
    }
}
