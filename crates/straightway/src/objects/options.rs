//! The description of an object that a client stores.
use std::time::Duration;

use super::fields::StoredHeaders;

/// The properties of an object that are known before its body.
#[derive(Debug)]
pub(crate) struct ObjectOptions {
    /// The length of the body, if it was announced.
    pub(crate) len: Option<u64>,
    /// The object's MIME type.
    pub(crate) content_type: Option<String>,
    /// The time to live, or `None` for the configured default.
    pub(crate) ttl: Option<Duration>,
    /// Tags by which the object can be purged.
    pub(crate) tags: Vec<String>,
    /// The headers to return when the object is read. The flag `stored_headers.shared_second` (another version may have been stored in the
    /// same second) is not set until the object is stored.
    pub(crate) stored_headers: StoredHeaders,
}
