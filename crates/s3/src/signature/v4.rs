//! Signature Version 4. reqsign makes the canonical request, and ring computes and compares the HMACs.
//!
//! The signer in `reqsign` cannot be used to verify a request, because it uses the current time and its own choice of headers instead of
//! the client's.
use data_encoding::HEXLOWER;
use http::request::Parts;
use http::uri::{Authority, Scheme};
use http::{HeaderMap, HeaderName};
use reqsign_aws_core::signing::{canonical_request_string, canonicalize_query};
use reqsign_core::SigningRequest;
use reqsign_core::time::Timestamp;
use ring::{digest, hmac};

use super::fields::join_header_values;
use super::validity::Validity;
use crate::error::{ErrorCode, S3Error};
use crate::query::Query;

/// The query parameter that holds the signature of a presigned URL.
pub(super) const SIGNATURE_PARAMETER: &str = "X-Amz-Signature";
const ALGORITHM: &str = "AWS4-HMAC-SHA256";
const SCOPE_END: &str = "/s3/aws4_request";
/// The SHA-256 of an empty body. It is the default payload hash for clients, such as older curl, that omit `x-amz-content-sha256`.
const EMPTY_PAYLOAD_HASH: &str = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";
const MAX_URL_SECONDS: i64 = 7 * 24 * 60 * 60;
const MAX_SIGNED_HEADERS: usize = 64;

/// The parsed fields of a signature of version 4, not yet verified.
pub(super) struct SignatureV4 {
    pub(super) key_id: String,
    pub(super) validity: Validity,
    signed_at: Timestamp,
    /// The credential scope: `DATE/REGION/s3/aws4_request`.
    scope: String,
    signed_headers: Vec<HeaderName>,
    payload_hash: String,
    mac: Vec<u8>,
}

impl SignatureV4 {
    pub(super) fn from_headers(headers: &HeaderMap) -> Result<Self, S3Error> {
        let authorization = join_header_values(headers, "authorization").unwrap_or_default();
        let Some((ALGORITHM, parts)) = authorization.split_once(' ') else {
            let message = "this kind of Authorization is not supported; use AWS4-HMAC-SHA256";
            return Err(S3Error::new(ErrorCode::InvalidRequest, message));
        };
        let part = |name: &str| {
            parts.split(',').find_map(|part| part.trim().strip_prefix(name)?.strip_prefix('='))
        };
        let parse = || {
            let date = join_header_values(headers, "x-amz-date")
                .or_else(|| join_header_values(headers, "date"))?;
            let signed_at = date.parse().or_else(|_| Timestamp::parse_rfc2822(&date)).ok()?;
            let payload_hash = join_header_values(headers, "x-amz-content-sha256");
            Self::new(part, signed_at, payload_hash.as_deref().unwrap_or(EMPTY_PAYLOAD_HASH))
        };
        let message = "the signature needs Credential=KEY/DATE/REGION/s3/aws4_request, SignedHeaders with host, \
                       Signature, and an X-Amz-Date of that date";
        parse().ok_or_else(|| S3Error::new(ErrorCode::AuthorizationHeaderMalformed, message))
    }

    pub(super) fn from_query(query: &Query) -> Result<Self, S3Error> {
        let parameter = |name: &str| query.value(&format!("X-Amz-{name}"));
        let parse = || {
            let lifetime_seconds: i64 = parameter("Expires")?.parse().ok()?;
            if parameter("Algorithm")? != ALGORITHM
                || !(0..=MAX_URL_SECONDS).contains(&lifetime_seconds)
            {
                return None;
            }
            let signed_at: Timestamp = parameter("Date")?.parse().ok()?;
            let signature = Self::new(
                parameter,
                signed_at,
                parameter("Content-Sha256").unwrap_or("UNSIGNED-PAYLOAD"),
            )?;
            let signed_seconds = signed_at.as_second();
            Some(Self {
                validity: Validity::Url {
                    signed: signed_seconds,
                    expires: signed_seconds + lifetime_seconds,
                },
                ..signature
            })
        };
        let message = "the signed URL is incomplete or lasts over a week; sign a new one";
        parse().ok_or_else(|| S3Error::new(ErrorCode::AuthorizationQueryParametersError, message))
    }

    pub(super) fn matches(&self, request: &Parts, query: &Query, secret: &[u8]) -> bool {
        let Some(canonical_request) = self.canonical_request(request, query) else { return false };
        let hash =
            HEXLOWER.encode(digest::digest(&digest::SHA256, canonical_request.as_bytes()).as_ref());
        let string_to_sign =
            [ALGORITHM, &self.signed_at.format_iso8601(), &self.scope, &hash].join("\n");
        let mut key = hmac::Key::new(hmac::HMAC_SHA256, &[b"AWS4", secret].concat());
        for part in self.scope.split('/') {
            key = hmac::Key::new(hmac::HMAC_SHA256, hmac::sign(&key, part.as_bytes()).as_ref());
        }
        hmac::verify(&key, string_to_sign.as_bytes(), &self.mac).is_ok()
    }

    fn new<'a>(
        parameter: impl Fn(&str) -> Option<&'a str>,
        signed_at: Timestamp,
        payload_hash: &str,
    ) -> Option<Self> {
        let (rest, region) = parameter("Credential")?.strip_suffix(SCOPE_END)?.rsplit_once('/')?;
        let (key_id, date) = rest.rsplit_once('/')?;
        // A list with too many names is rejected: its last piece still contains a semicolon, and so fails to parse as a header name.
        let names = parameter("SignedHeaders")?.splitn(MAX_SIGNED_HEADERS, ';');
        let signed_headers: Vec<HeaderName> =
            names.map(|name| name.parse().ok()).collect::<Option<_>>()?;
        if date != signed_at.format_date() || !signed_headers.contains(&http::header::HOST) {
            return None;
        }
        Some(Self {
            key_id: key_id.to_owned(),
            validity: Validity::Header { signed: signed_at.as_second() },
            signed_at,
            scope: format!("{date}/{region}{SCOPE_END}"),
            signed_headers,
            payload_hash: payload_hash.to_owned(),
            mac: HEXLOWER.decode(parameter("Signature")?.as_bytes()).unwrap_or_default(),
        })
    }

    /// Builds the canonical request, which the signature covers. Returns `None` if a signed header is missing or not ASCII, or the path is
    /// not UTF-8.
    fn canonical_request(&self, request: &Parts, query: &Query) -> Option<String> {
        let mut headers = HeaderMap::new();
        for name in &self.signed_headers {
            let value = join_header_values(&request.headers, name.as_str())?;
            let words: Vec<&str> = value.split_ascii_whitespace().collect();
            headers.insert(name, words.join(" ").try_into().ok()?);
        }
        let signed_pairs = query.pairs().filter(|(name, _)| *name != SIGNATURE_PARAMETER);
        let signing_request = SigningRequest {
            method: request.method.clone(),
            // The scheme and authority are placeholders, because the canonical request does not include them.
            scheme: Scheme::HTTP,
            authority: Authority::from_static("localhost"),
            path: request.uri.path().to_owned(),
            query: signed_pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect(),
            headers,
        };
        let text =
            canonical_request_string(&signing_request, &canonicalize_query(&signing_request, &[]))
                .ok()?;
        // Replace the last line, which is the payload hash. `reqsign` can take that hash only from a signed header, which the request may
        // not have.
        let (leading_lines, _) = text.rsplit_once('\n')?;
        Some(format!("{leading_lines}\n{}", self.payload_hash))
    }
}
