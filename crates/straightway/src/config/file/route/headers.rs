//! Parses a route's `request_headers` and `response_headers`.
use http::{HeaderName, HeaderValue};
use toml::de::DeValue;

use super::Value;
use crate::config::file::findings::ConfigFindings;
use crate::config::file::scalar_to_string;
use crate::config::settings::FieldChanges;

/// Framing and hop-by-hop headers (RFC 9110 §7.6.1). The configuration cannot change them.
const CONNECTION_HEADERS: &[&str] = &[
    "connection",
    "content-length",
    "keep-alive",
    "proxy-connection",
    "te",
    "trailer",
    "transfer-encoding",
    "upgrade",
];

/// Request headers that the cache generates from its stored response, so a route must not set them.
const CACHE_MANAGED_HEADERS: &[&str] =
    &["if-match", "if-modified-since", "if-none-match", "if-range", "if-unmodified-since", "range"];

/// Parses changes to request headers (if `is_request`) or response headers. `{ a = "value", b = false }` sets `a` and removes `b`.
pub(super) fn read_header_changes(
    value: &Value<'_>,
    is_request: bool,
    findings: &mut ConfigFindings<'_>,
) -> FieldChanges {
    let mut changes = FieldChanges::default();
    let Some(table) = value.get_ref().as_table() else {
        findings.add_error(&value.span(), "write a table, such as { x-name = \"value\", x-other = false }; false removes a header");
        return changes;
    };
    for (key, value) in table {
        let name = match parse_header_name(key.get_ref(), is_request) {
            Ok(name) => name,
            Err(message) => {
                findings.add_error(&key.span(), message);
                continue;
            }
        };
        match (value.get_ref(), scalar_to_string(value.get_ref())) {
            (DeValue::Boolean(false), _) => changes.remove.push(name),
            (DeValue::Boolean(true), _) | (_, None) => {
                findings.add_error(
                    &value.span(),
                    "write the value in quotes, or false to remove the header",
                );
            }
            (_, Some(text)) => match HeaderValue::from_bytes(text.as_bytes()) {
                Ok(text) => changes.set.push((name, text)),
                Err(_) => findings.add_error(
                    &value.span(),
                    "a header's value holds no line breaks or control characters",
                ),
            },
        }
    }
    changes
}

fn parse_header_name(text: &str, is_request: bool) -> Result<HeaderName, String> {
    let name =
        HeaderName::try_from(text).map_err(|_| format!("{text:?} is not the name of a header"))?;
    if CONNECTION_HEADERS.contains(&name.as_str()) {
        return Err(format!(
            "{name} belongs to one connection and is made by the node; leave it out"
        ));
    }
    if is_request && name == http::header::HOST {
        return Err(
            "the host has a key of its own; write host_header = \"NAME\" in the route".into()
        );
    }
    if is_request && CACHE_MANAGED_HEADERS.contains(&name.as_str()) {
        return Err(format!("{name} is set by the node from the stored response; leave it out"));
    }
    Ok(name)
}
