//! Verifies presigned URLs that use AWS Signature Version 2, which is boto3's default for us-east-1 and other old regions.
use std::collections::BTreeMap;

use data_encoding::BASE64;
use http::request::Parts;
use ring::hmac;

use super::fields::join_header_values;
use super::validity::Validity;
use crate::error::{ErrorCode, S3Error};
use crate::query::Query;

/// The query parameter that holds the signature of a presigned URL.
pub(super) const SIGNATURE_PARAMETER: &str = "Signature";
/// The supported query parameters that a version 2 signature covers, in addition to `response-*`. As in S3, a listing's `prefix` is not
/// signed.
const SIGNED_PARAMETERS: [&str; 5] =
    ["location", "object-lock", "partNumber", "versionId", "versioning"];

/// The parsed fields of a signature of version 2, not yet verified.
pub(super) struct SignatureV2 {
    pub(super) key_id: String,
    pub(super) validity: Validity,
    mac: Vec<u8>,
}

impl SignatureV2 {
    pub(super) fn from_query(query: &Query) -> Result<Self, S3Error> {
        let parse = || {
            let expires = query.value("Expires")?.parse().ok()?;
            Some(Self {
                key_id: query.value("AWSAccessKeyId")?.to_owned(),
                validity: Validity::Url { signed: 0, expires },
                mac: BASE64
                    .decode(query.value(SIGNATURE_PARAMETER)?.as_bytes())
                    .unwrap_or_default(),
            })
        };
        let message = "the signed URL lacks AWSAccessKeyId or Expires; quote it in the shell";
        parse().ok_or_else(|| S3Error::new(ErrorCode::AccessDenied, message))
    }

    pub(super) fn matches(&self, request: &Parts, query: &Query, secret: &[u8]) -> bool {
        let key = hmac::Key::new(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, secret);
        hmac::verify(&key, string_to_sign(request, query).as_bytes(), &self.mac).is_ok()
    }
}

fn string_to_sign(request: &Parts, query: &Query) -> String {
    // Look for each signed header in the query first, because botocore moves them there when it presigns a URL.
    let header_value = |name: &str| {
        let query_value = query.value(name).map(String::from);
        query_value.or_else(|| join_header_values(&request.headers, name)).unwrap_or_default()
    };
    let mut text = format!("{}\n", request.method);
    for name in ["content-md5", "content-type", "Expires"] {
        text.extend([&header_value(name), "\n"]);
    }
    let names = request.headers.keys().map(http::HeaderName::as_str);
    let names = names.chain(query.pairs().map(|(name, _)| name));
    let amz_headers: BTreeMap<_, _> = names
        .filter(|name| name.starts_with("x-amz-"))
        .map(|name| (name, header_value(name)))
        .collect();
    for (name, value) in amz_headers {
        text.extend([name, ":", &value, "\n"]);
    }
    let path = request.uri.path();
    text.push_str(path);
    // Clients sign the path `/BUCKET` as `/BUCKET/`.
    if path.len() > 1 && path.rfind('/') == Some(0) {
        text.push('/');
    }
    let mut separator = "?";
    for (name, value) in query.pairs() {
        if SIGNED_PARAMETERS.contains(&name) || name.starts_with("response-") {
            text.extend([separator, name, if value.is_empty() { "" } else { "=" }, value]);
            separator = "&";
        }
    }
    text
}
