//! The request that an operator asks about, from the query of `/api/explain`.
use http::header::HOST;
use http::{HeaderMap, HeaderName, HeaderValue, Uri};
use straightway_proxy::key::{KeyForm, ResponseKey};

use crate::admin::query::{bad_request, parameters, unknown_parameter};
use crate::http::problem::Problem;

/// Maximum number of header fields of the request to explain.
const MAX_HEADERS: usize = 100;

#[derive(Debug)]
pub(super) struct ExplainRequest {
    /// The path, URL or key that the user wants explained. A URL's fragment has been removed.
    pub(super) input: String,
    /// The host by which the operator reaches the node.
    pub(super) host: String,
    pub(super) headers: HeaderMap,
}

impl ExplainRequest {
    /// Parses the query of `/api/explain`. `node_url` is the URL of the node's data listener.
    pub(super) fn parse(query: &str, node_url: &str) -> Result<Self, Problem> {
        let mut input = String::new();
        let mut host = host_in(node_url);
        let mut headers = HeaderMap::new();
        for parameter in parameters(query) {
            let (name, value) = parameter?;
            match name {
                "url" => input = value,
                "host" => host = Some(value),
                "header" if headers.len() >= MAX_HEADERS => {
                    return Err(bad_request(format!("give at most {MAX_HEADERS} headers")));
                }
                "header" => {
                    let (name, value) = parse_header_line(&value).map_err(bad_request)?;
                    headers.append(name, value);
                }
                _ => return Err(unknown_parameter(name, "url, header and host")),
            }
        }
        if let Some(key) = ResponseKey::parse_if_response(&input) {
            if key.form == KeyForm::Blob || key.is_shortened() {
                return Err(bad_request(
                    "this key does not tell its URL; give the path that clients use",
                ));
            }
            input.truncate(key.url.len());
        }
        if input.is_empty() {
            return Err(bad_request("give a path, a URL or a key as url"));
        }
        let host_header = headers.get(HOST).and_then(|host| host.to_str().ok()).map(str::to_owned);
        Ok(Self { input, host: host_header.or(host).unwrap_or_default(), headers })
    }
}

/// Parses a `Name: value` header line. The error message does not quote the line, which may contain a password.
pub(crate) fn parse_header_line(line: &str) -> Result<(HeaderName, HeaderValue), &'static str> {
    let parsed = line.split_once(':').and_then(|(name, value)| {
        Some((name.trim().parse().ok()?, HeaderValue::from_bytes(value.trim().as_bytes()).ok()?))
    });
    parsed.ok_or("a header is not valid; write it as \"Name: value\"")
}

/// The host and port of a URL.
pub(super) fn host_in(url: &str) -> Option<String> {
    let (scheme, rest) = url.split_once("://")?;
    let base_uri: Uri = format!("{scheme}://{}", rest.split(['/', '?']).next()?).parse().ok()?;
    base_uri.authority()?.as_str().rsplit('@').next().map(str::to_owned)
}
