//! Strips S3 signatures from requests to a model hub mirror. Otherwise the mirror would treat each signature as new credentials, and check
//! it with the hub.
use http::header::AUTHORIZATION;
use http::{HeaderMap, Method, Uri};

use crate::route::{MirrorRouting, Route};

/// The query parameters of a URL presigned with AWS Signature Version 2.
const V2_PARAMETERS: [&str; 3] = ["AWSAccessKeyId=", "Signature=", "Expires="];

/// Removes an S3 signature from a request's headers and query, so that the hub mirror treats the request as anonymous.
pub(super) fn remove(route: &Route, method: &Method, uri: &mut Uri, headers: &mut HeaderMap) {
    let mut authorizations = headers.get_all(AUTHORIZATION).iter();
    if authorizations.any(|value| {
        begins_with(value.as_bytes(), "AWS4-") || begins_with(value.as_bytes(), "AWS ")
    }) {
        headers.remove(AUTHORIZATION);
        let names: Vec<_> =
            headers.keys().filter(|name| name.as_str().starts_with("x-amz-")).cloned().collect();
        for name in names {
            headers.remove(name);
        }
    }
    // Keep the query's signature on uploads and on URLs of the hub's storage hosts, because the hub itself signed those URLs.
    if let Some(unsigned_uri) = without_signature(uri)
        && method.is_safe()
        && !matches!(route.locate(uri, ""), MirrorRouting::Cached(located) if located.external_url.is_some())
    {
        *uri = unsigned_uri;
    }
}

/// Returns the path and query of `uri` without S3 signature parameters, or `None` if the URL is not signed.
fn without_signature(uri: &Uri) -> Option<Uri> {
    let parameters = uri.query()?.split('&');
    let is_v4_parameter = |parameter: &str| begins_with(parameter.as_bytes(), "X-Amz-");
    if !parameters
        .clone()
        .any(|parameter| is_v4_parameter(parameter) || parameter.starts_with(V2_PARAMETERS[0]))
    {
        return None;
    }
    let other_parameters: Vec<_> = parameters
        .filter(|parameter| {
            !is_v4_parameter(parameter)
                && !V2_PARAMETERS.iter().any(|name| parameter.starts_with(name))
        })
        .collect();
    let separator = if other_parameters.is_empty() { "" } else { "?" };
    format!("{}{separator}{}", uri.path(), other_parameters.join("&")).parse().ok()
}

fn begins_with(text: &[u8], prefix: &str) -> bool {
    text.get(..prefix.len()).is_some_and(|text| text.eq_ignore_ascii_case(prefix.as_bytes()))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn only_the_signature_leaves_a_query(
            before in "([a-c%=?/]{1,4}&){0,2}",
            signature in "([Xx]-[Aa]mz-Signature|Expires=1&Signature=a&AWSAccessKeyId)=[a%=?/]{0,4}",
            after in "[a-c%=?/&]{1,6}",
        ) {
            let unsigned: Uri = format!("/a?{before}{after}").parse().unwrap();
            let signed = format!("/a?{before}{signature}&{after}").parse().unwrap();
            prop_assert_eq!(without_signature(&unsigned), None);
            prop_assert_eq!(without_signature(&signed), Some(unsigned));
        }
    }
}
