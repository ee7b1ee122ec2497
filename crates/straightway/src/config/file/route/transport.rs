//! Parses a route's TLS settings and origin credentials.
use std::sync::Arc;

use http::HeaderValue;
use http::uri::Scheme;
use rustls_pki_types::ServerName;
use straightway_proxy::route_tls;
use toml::de::DeTable;

use crate::config::file::findings::ConfigFindings;
use crate::config::pem;
use crate::config::secret_text::Credentials;
use crate::config::settings::{OriginAddress, RouteSettings};
use crate::config::token_file;
use crate::config::values::{load_token, parse_path};

const TLS_KEYS: [&str; 4] = ["ca_file", "client_cert", "client_key", "tls_name"];

/// Reads the file named by `credentials_file`, and converts its content to an `Authorization` header value.
pub(super) fn read_credentials(file: &str) -> Result<Option<HeaderValue>, String> {
    let secret = load_token(&parse_path(file))
        .or_else(|why| token_file::first_of_several(&parse_path(file)).ok_or(why))?;
    let read = Credentials::read(secret.expose()).map_err(|why| format!("{file} {why}"))?;
    let mut value = HeaderValue::try_from(read.to_header())
        .map_err(|_| format!("{file} holds characters that no header has; put a token in it"))?;
    value.set_sensitive(true);
    Ok(Some(value))
}

/// Parses a route's TLS settings together, because they depend on each other.
pub(super) fn read_tls(
    route: &mut RouteSettings,
    table: &DeTable<'_>,
    found: &mut ConfigFindings<'_>,
) {
    let Some(first) = TLS_KEYS.iter().find_map(|key| table.get(*key)) else { return };
    let faults = found.error_count();
    let certificates = |file: &str| {
        pem::certificates(&parse_path(file))
            .map_err(|error| format!("{file} cannot be used: {error}"))
    };
    let authorities = read(table, "ca_file", found, certificates);
    let chain = read(table, "client_cert", found, certificates);
    let key = read(table, "client_key", found, |file| {
        pem::private_key(&parse_path(file))
            .map_err(|error| format!("{file} cannot be used: {error}"))
    });
    let name = read(table, "tls_name", found, |name| {
        ServerName::try_from(name.to_owned())
            .map_err(|_| format!("{name:?} is no host name; write it without scheme and port"))
    });
    if let (Some(alone), None) | (None, Some(alone)) =
        (table.get("client_cert"), table.get("client_key"))
    {
        found.add_error(
            &alone.span(),
            "client_cert and client_key need each other; add the other one",
        );
    }
    if found.error_count() > faults {
        return;
    }
    let is_encrypted = |origin: &OriginAddress| matches!(origin, OriginAddress::Server { scheme, .. } if *scheme == Scheme::HTTPS);
    if let Some(idle) = table.get("client_cert").or_else(|| table.get("tls_name"))
        && !route.origins.iter().any(is_encrypted)
    {
        found.add_warning(
            &idle.span(),
            "this has no effect, because no origin of the route has https",
        );
    }
    match route_tls(&authorities.unwrap_or_default(), chain.zip(key), name) {
        Ok(tls) => route.tls = Some(Arc::new(tls)),
        Err(message) => found.add_error(&first.span(), message),
    }
}

/// Parses the string value of a configuration key. Returns `None` if the key is absent, or after recording an error for an invalid value.
pub(super) fn read<T>(
    table: &DeTable<'_>,
    key: &str,
    found: &mut ConfigFindings<'_>,
    read: impl Fn(&str) -> Result<T, String>,
) -> Option<T> {
    let value = table.get(key)?;
    let text = value.get_ref().as_str().ok_or_else(|| "this takes text in quotes".to_owned());
    text.and_then(|text| read(text.trim())).map_err(|why| found.add_error(&value.span(), why)).ok()
}
