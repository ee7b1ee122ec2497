//! [`Signature`]: proves that the sender of a request knows the secret of a key ID.
mod fields;
mod v2;
mod v4;
mod validity;

use std::fmt;

use http::header::AUTHORIZATION;
use http::request::Parts;

use crate::error::{ErrorCode, S3Error};
use crate::query::Query;

/// The signature of a request, not yet verified: version 4 in the header or the URL, or version 2 in the URL.
pub struct Signature<'a> {
    request: &'a Parts,
    query: Query,
    version: Version,
}

enum Version {
    V2(v2::SignatureV2),
    V4(v4::SignatureV4),
}

impl<'a> Signature<'a> {
    /// Parses the signature from an unmodified request, without verifying it. Returns `None` for an anonymous request.
    pub fn of(request: &'a Parts) -> Result<Option<Self>, S3Error> {
        let query = Query::from_uri(&request.uri)?;
        let auth_header_count = request.headers.get_all(AUTHORIZATION).iter().count();
        let version = match (
            auth_header_count,
            query.value(v4::SIGNATURE_PARAMETER),
            query.value(v2::SIGNATURE_PARAMETER),
        ) {
            (0, None, None) => return Ok(None),
            (1, None, None) => Version::V4(v4::SignatureV4::from_headers(&request.headers)?),
            (0, Some(_), None) => Version::V4(v4::SignatureV4::from_query(&query)?),
            (0, None, Some(_)) => Version::V2(v2::SignatureV2::from_query(&query)?),
            _ => return Err(S3Error::invalid_argument("the request has several logins; send one")),
        };
        Ok(Some(Self { request, query, version }))
    }

    /// The key ID that the client claims.
    pub fn key_id(&self) -> &str {
        match &self.version {
            Version::V2(signature) => &signature.key_id,
            Version::V4(signature) => &signature.key_id,
        }
    }

    /// Verifies the signature against `secret` in constant time, and checks that it is valid at the Unix time `now_seconds`.
    pub fn verify(&self, secret: &[u8], now_seconds: i64) -> Result<(), S3Error> {
        let (validity, is_match) = match &self.version {
            Version::V2(signature) => {
                (signature.validity, signature.matches(self.request, &self.query, secret))
            }
            Version::V4(signature) => {
                (signature.validity, signature.matches(self.request, &self.query, secret))
            }
        };
        validity.check(now_seconds)?;
        if is_match {
            return Ok(());
        }
        let message = "the signature is wrong; use a token's name as the key ID and the token as the secret, \
                       and have proxies pass on Host and the path unchanged";
        Err(S3Error::new(ErrorCode::SignatureDoesNotMatch, message))
    }
}

/// Omits the signature, because anyone who reads it in a log could replay the request.
impl fmt::Debug for Signature<'_> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Signature").field("key_id", &self.key_id()).finish_non_exhaustive()
    }
}
