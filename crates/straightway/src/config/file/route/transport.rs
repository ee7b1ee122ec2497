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
        .or_else(|reason| token_file::read_first_token(&parse_path(file)).ok_or(reason))?;
    let credentials =
        Credentials::parse(secret.expose()).map_err(|reason| format!("{file} {reason}"))?;
    let mut value = HeaderValue::try_from(credentials.to_header().into_bytes())
        .map_err(|_| format!("{file} holds characters that no header has; put a token in it"))?;
    value.set_sensitive(true);
    Ok(Some(value))
}

/// Parses a route's TLS settings together, because they depend on each other.
pub(super) fn read_tls(
    route: &mut RouteSettings,
    table: &DeTable<'_>,
    findings: &mut ConfigFindings<'_>,
) {
    let Some(first_value) = TLS_KEYS.iter().find_map(|key| table.get(*key)) else { return };
    let errors_before = findings.error_count();
    let read_certificates = |file: &str| {
        pem::read_certificates(&parse_path(file))
            .map_err(|error| format!("{file} cannot be used: {error}"))
    };
    let authorities = read(table, "ca_file", findings, read_certificates);
    let chain = read(table, "client_cert", findings, read_certificates);
    let key = read(table, "client_key", findings, |file| {
        pem::read_private_key(&parse_path(file))
            .map_err(|error| format!("{file} cannot be used: {error}"))
    });
    let server_name = read(table, "tls_name", findings, |server_name| {
        ServerName::try_from(server_name.to_owned()).map_err(|_| {
            format!("{server_name:?} is no host name; write it without scheme and port")
        })
    });
    if let (Some(unpaired_value), None) | (None, Some(unpaired_value)) =
        (table.get("client_cert"), table.get("client_key"))
    {
        findings.add_error(
            &unpaired_value.span(),
            "client_cert and client_key need each other; add the other one",
        );
    }
    if findings.error_count() > errors_before {
        return;
    }
    let is_encrypted = |origin: &OriginAddress| matches!(origin, OriginAddress::Server { scheme, .. } if *scheme == Scheme::HTTPS);
    if let Some(unused_value) = table.get("client_cert").or_else(|| table.get("tls_name"))
        && !route.origins.iter().any(is_encrypted)
    {
        findings.add_warning(
            &unused_value.span(),
            "this has no effect, because no origin of the route has https",
        );
    }
    match route_tls(&authorities.unwrap_or_default(), chain.zip(key), server_name) {
        Ok(tls) => route.tls = Some(Arc::new(tls)),
        Err(message) => findings.add_error(&first_value.span(), message),
    }
}

/// Parses the string value of a configuration key. Returns `None` if the key is absent, or after recording an error for an invalid value.
pub(super) fn read<T>(
    table: &DeTable<'_>,
    key: &str,
    findings: &mut ConfigFindings<'_>,
    read: impl Fn(&str) -> Result<T, String>,
) -> Option<T> {
    let value = table.get(key)?;
    let text = value.get_ref().as_str().ok_or_else(|| "this takes text in quotes".to_owned());
    text.and_then(|text| read(text.trim()))
        .map_err(|message| findings.add_error(&value.span(), message))
        .ok()
}
