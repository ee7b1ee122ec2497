//! The URLs of nodes, as users type them.
use std::borrow::Cow;
use std::net::SocketAddr;

use http::Uri;

use crate::config::units::clean;

/// The address of the node at `url`. `None`: it takes DNS to find it.
pub(crate) fn address_of(url: &str) -> Option<SocketAddr> {
    let base: Uri = with_scheme(url).parse().ok()?;
    let host = base.host()?;
    let host = if host.eq_ignore_ascii_case("localhost") { "127.0.0.1" } else { host };
    format!("{host}:{}", port_of(&base)).parse().ok()
}

/// The default address of the admin listener of the node at `url`: the port after that of the data listener, without TLS.
pub(crate) fn admin_url_of(url: &str) -> Option<String> {
    let base: Uri = with_scheme(url).parse().ok()?;
    Some(format!("http://{}:{}", base.host()?, port_of(&base).checked_add(1)?))
}

/// The host and port of the node at `url`.
pub(crate) fn authority_of(url: &str) -> Option<String> {
    Some(with_scheme(url).parse::<Uri>().ok()?.authority()?.to_string())
}

pub(super) fn port_of(url: &Uri) -> u16 {
    let is_encrypted = url.scheme_str().is_some_and(|scheme| scheme.eq_ignore_ascii_case("https"));
    url.port_u16().unwrap_or(if is_encrypted { 443 } else { 80 })
}

/// Completes a URL as users type it: `:8080` is a port of this machine.
pub(super) fn with_scheme(url: &str) -> Cow<'_, str> {
    match clean(url) {
        url if url.contains("://") => url.into(),
        url if url.starts_with(':') => format!("http://127.0.0.1{url}").into(),
        url => format!("http://{url}").into(),
    }
}
