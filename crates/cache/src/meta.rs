//! The names, limits and versions of stored objects.
use crate::error::CacheError;

/// Maximum length of a key, in bytes.
pub const MAX_KEY_BYTES: usize = 2048;

/// The version of an object. It changes with every store of the key, and when the object is moved on disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Version {
    pub(crate) unit: u64,
    pub(crate) seq: u64,
}

/// An object's metadata, as stored in its on-disk header.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ObjectMeta {
    /// The key the object is stored under.
    pub key: String,
    /// Body length in bytes.
    pub len: u64,
    /// MIME type, when one was given.
    pub content_type: Option<String>,
    /// Tags for group invalidation.
    pub tags: Vec<String>,
    /// When the object was stored, in milliseconds since the Unix epoch.
    pub stored_ms: u64,
    /// When the object stops being served, in milliseconds since the Unix epoch.
    pub expires_ms: Option<u64>,
    /// When the object's content last changed, in milliseconds since the Unix epoch (the time of storing unless given).
    pub last_modified_ms: u64,
    /// SHA-256 of the body, when the writer computed it.
    pub digest: Option<[u8; 32]>,
}

impl ObjectMeta {
    pub(crate) fn is_expired(&self, now_ms: u64) -> bool {
        self.expires_ms.is_some_and(|expires_ms| now_ms >= expires_ms)
    }
}

/// Checks a key: 1 to 2048 bytes without NUL.
pub(crate) fn check_key(key: &str) -> Result<(), CacheError> {
    let reason = if key.is_empty() {
        "it is empty"
    } else if key.len() > MAX_KEY_BYTES {
        "it is longer than 2048 bytes"
    } else if key.as_bytes().contains(&0) {
        "it holds a NUL byte"
    } else {
        return Ok(());
    };
    Err(CacheError::InvalidKey { reason })
}
