//! Recognizes signed requests by their headers and query.
use http::{HeaderMap, HeaderName};

/// Whether a presigned URL's signature covers any header besides `Host`. If not, the signature stays valid when range or conditional
/// headers change.
pub(super) fn signs_fields(query: &str) -> bool {
    query.split('&').filter_map(|parameter| parameter.split_once('=')).any(|(name, fields)| {
        name.to_ascii_lowercase().ends_with("-signedheaders") && fields != "host"
    })
}

/// Whether `query` looks like that of a signed, expiring URL, judging by parameter names such as `sig`, `token` or `expires`.
pub(crate) fn looks_signed(query: &str) -> bool {
    let mut names = query
        .split('&')
        .filter_map(|parameter| parameter.split('=').next())
        .map(str::to_ascii_lowercase);
    names.any(|name| {
        ["sig", "token", "expire", "hmac", "auth"].iter().any(|word| name.contains(word))
    })
}

/// Whether a request carries an object store signature (such as S3's) or an HTTP message signature (RFC 9421).
pub(super) fn is_signed(headers: &HeaderMap, query: Option<&str>) -> bool {
    const SCHEMES: [&str; 6] = ["AWS", "GOOG", "OSS", "SharedKey", "Signature", "HMAC"];
    const PARAMETERS: [&str; 2] = ["X-Amz-Signature=", "X-Goog-Signature="];
    let begins = |text: &[u8], starts: &[&str]| {
        starts.iter().any(|start| {
            text.get(..start.len()).is_some_and(|text| text.eq_ignore_ascii_case(start.as_bytes()))
        })
    };
    // One pass over the header names is cheaper than a separate lookup of each signature header.
    let signs = |name: &HeaderName| match name.as_str() {
        "signature" => true,
        "authorization" => begins(headers[name].as_bytes(), &SCHEMES),
        _ => false,
    };
    headers.keys().any(signs)
        || query.is_some_and(|query| {
            query.split('&').any(|parameter| begins(parameter.as_bytes(), &PARAMETERS))
        })
}
