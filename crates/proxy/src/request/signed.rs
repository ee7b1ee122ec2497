//! Recognizes signed requests by their headers and query.
use http::{HeaderMap, HeaderName};

/// Whether a presigned URL's signature covers any header besides `Host`. If not, the signature stays valid when range or conditional
/// headers change.
pub(super) fn signature_covers_headers(query: &str) -> bool {
    query.split('&').filter_map(|parameter| parameter.split_once('=')).any(
        |(name, signed_headers)| {
            name.to_ascii_lowercase().ends_with("-signedheaders") && signed_headers != "host"
        },
    )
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
    let has_any_prefix = |text: &[u8], prefixes: &[&str]| {
        prefixes.iter().any(|prefix| {
            text.get(..prefix.len())
                .is_some_and(|text| text.eq_ignore_ascii_case(prefix.as_bytes()))
        })
    };
    // One pass over the header names is cheaper than a separate lookup of each signature header.
    let is_signature_header = |name: &HeaderName| match name.as_str() {
        "signature" => true,
        "authorization" => has_any_prefix(headers[name].as_bytes(), &SCHEMES),
        _ => false,
    };
    headers.keys().any(is_signature_header)
        || query.is_some_and(|query| {
            query.split('&').any(|parameter| has_any_prefix(parameter.as_bytes(), &PARAMETERS))
        })
}
