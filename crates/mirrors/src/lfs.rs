//! The batch request of Git LFS, which every kind with Git repositories must tell from an upload.
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::digest::is_hex;

/// The media type of the batch API.
pub const LFS_JSON: &str = "application/vnd.git-lfs+json";

/// A file stored in Git LFS.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LfsObject {
    /// The object's SHA-256 in hex.
    pub oid: String,
    pub(crate) size: u64,
}

/// A Git LFS batch request, which asks for the download URLs of objects.
#[derive(Debug, Deserialize)]
pub struct LfsBatch {
    pub(crate) operation: String,
    pub(crate) objects: Vec<LfsObject>,
}

impl LfsBatch {
    /// Parses a batch request body. Returns `None` unless it is a download in which every object ID is a SHA-256.
    pub fn parse_download(body: &[u8]) -> Option<Self> {
        serde_json::from_slice(body).ok().filter(|batch: &Self| {
            batch.operation == "download"
                && batch.objects.iter().all(|object| is_hex(&object.oid, 64))
        })
    }

    /// Serializes the request for the upstream service. The body offers only the `basic` transfer, not Xet, and contains nothing that could
    /// be read as an upload.
    pub fn to_json(&self) -> String {
        json!({ "operation": self.operation, "transfers": ["basic"], "objects": self.objects })
            .to_string()
    }
}
