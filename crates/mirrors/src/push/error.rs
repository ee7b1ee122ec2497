//! [`PushError`]: the refusals for which the specification has a code of its own.
use http::StatusCode;
use serde_json::json;
use thiserror::Error;

/// Why a request of a push is refused.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum PushError {
    /// The name of the repository is not valid.
    #[error(
        "this is no name of an image; write up to 255 lower-case letters and digits, with . _ - or / between them"
    )]
    Name,
    /// A digest in the request is not valid.
    #[error("the digest is missing or not valid; write sha256:HEX or sha512:HEX, in lower case")]
    Digest,
    /// The bytes do not have the digest in the request.
    #[error("the bytes are cut off, or do not have the digest {0}; push them again")]
    WrongDigest(String),
    /// The node does not have the earlier chunks of an upload.
    #[error("this upload is unknown, or has ended; push the blob again")]
    UnknownUpload,
    /// A chunk does not begin at this offset, where the upload ends.
    #[error("the upload has {0} bytes; send the chunk that begins there")]
    WrongRange(u64),
    /// An upload has this many chunks, which is the limit.
    #[error("the upload has more than {0} chunks; send larger ones")]
    TooManyChunks(u32),
    /// A manifest or its tag is refused for this reason.
    #[error("the manifest is not valid: {0}")]
    Manifest(String),
    /// A manifest lists a blob or a manifest with this digest, which its repository lacks.
    #[error(
        "the manifest lists {0}, which this repository does not have in that size; push the image again"
    )]
    MissingBlob(String),
    /// The manifest to delete (first field) belongs to an image (second field).
    #[error("{0} is a part of {1}, and goes only with that; delete that image")]
    Listed(String, String),
}

impl PushError {
    /// The status of the answer.
    pub fn status(&self) -> StatusCode {
        match self {
            Self::UnknownUpload => StatusCode::NOT_FOUND,
            Self::WrongRange(_) => StatusCode::RANGE_NOT_SATISFIABLE,
            Self::Listed(..) => StatusCode::METHOD_NOT_ALLOWED,
            _ => StatusCode::BAD_REQUEST,
        }
    }

    /// The code in the answer's document.
    pub fn code(&self) -> &'static str {
        match self {
            Self::Name => "NAME_INVALID",
            Self::Digest | Self::WrongDigest(_) => "DIGEST_INVALID",
            Self::UnknownUpload => "BLOB_UPLOAD_UNKNOWN",
            Self::WrongRange(_) | Self::TooManyChunks(_) => "BLOB_UPLOAD_INVALID",
            Self::Manifest(_) => "MANIFEST_INVALID",
            Self::MissingBlob(_) => "MANIFEST_BLOB_UNKNOWN",
            Self::Listed(..) => "UNSUPPORTED",
        }
    }
}

/// The JSON body with which a registry reports an error.
pub fn error_document(code: &str, message: &str) -> String {
    json!({ "errors": [{ "code": code, "message": message }] }).to_string()
}
