//! [`S3Identity`]: authenticates an S3 request by finding the access token that signed it.
use http::HeaderValue;
use http::request::Parts;
use straightway_proxy::clock::now_ms;
use straightway_s3::{ErrorCode, S3Error, Signature};

use crate::auth::Tokens;

const UNSIGNED_MESSAGE: &str =
    "this needs a token; use its name as the key ID, and the token as the secret";
const UNKNOWN_KEY_MESSAGE: &str = "no token has this name; use admin for that of --token-file, and team for one in the file team.token";

/// The sender of an S3 request, according to its signature.
pub(super) struct S3Identity {
    /// The access key ID that the client claims. Empty without a signature.
    pub(super) key_id: String,
    /// An `Authorization` value with the token that signed the request, or the reason why authentication failed. After a failure the client
    /// is anonymous, and sees the error only if it requests a private path.
    pub(super) bearer: Result<HeaderValue, S3Error>,
}

impl S3Identity {
    pub(super) fn from_request(parts: &Parts, tokens: &Tokens) -> Self {
        let unsigned = || S3Error::new(ErrorCode::AccessDenied, UNSIGNED_MESSAGE);
        match Signature::of(parts).and_then(|signature| signature.ok_or_else(unsigned)) {
            Ok(signature) => {
                Self { key_id: signature.key_id().to_owned(), bearer: verify(&signature, tokens) }
            }
            Err(error) => Self { key_id: String::new(), bearer: Err(error) },
        }
    }
}

fn verify(signature: &Signature<'_>, tokens: &Tokens) -> Result<HeaderValue, S3Error> {
    let now_seconds = (now_ms() / 1000).cast_signed();
    let mut refusal = S3Error::new(ErrorCode::InvalidAccessKeyId, UNKNOWN_KEY_MESSAGE);
    for secret in tokens.secrets_named(signature.key_id()) {
        if let Err(error) = signature.verify(secret.expose().as_bytes(), now_seconds) {
            refusal = error;
        } else if let Ok(mut bearer) =
            HeaderValue::try_from(format!("Bearer {}", secret.expose()).into_bytes())
        {
            bearer.set_sensitive(true);
            return Ok(bearer);
        }
    }
    Err(refusal)
}
