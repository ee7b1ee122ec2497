//! A cluster object's metadata. All members serve the same metadata, although their local copies have different timestamps.
use std::sync::Arc;

use bytes::Bytes;
use http::HeaderValue;
use http::header::CONTENT_ENCODING;
use straightway_cache::ObjectMeta;
use straightway_cluster::catalogue::Entry;

use super::store::meta_of;
use crate::objects::fields::StoredHeaders;

/// A cluster object's metadata: its catalogue entry, and the encoded headers stored with each copy.
#[derive(Debug)]
pub(crate) struct ObjectDescription {
    pub(super) entry: Arc<Entry>,
    pub(super) attributes: Bytes,
}

impl ObjectDescription {
    /// The length of the object in bytes.
    pub(crate) fn len(&self) -> u64 {
        self.entry.len
    }

    /// Returns the object's metadata from its catalogue entry.
    pub(crate) fn meta(&self) -> ObjectMeta {
        meta_of(&self.entry)
    }

    /// Returns the object's stored response headers in encoded form.
    pub(crate) fn attributes(&self) -> &Bytes {
        &self.attributes
    }

    /// Decodes the object's stored response headers. If they lack `Content-Encoding`, it is taken from the catalogue entry.
    pub(crate) fn stored_headers(&self) -> StoredHeaders {
        let mut stored_headers = StoredHeaders::decode(&self.attributes);
        // Always assume that another version has the same `Last-Modified` second, because two members can store the same key concurrently
        // without knowing it.
        stored_headers.shared_second = true;
        if !stored_headers.headers.iter().any(|(name, _)| *name == CONTENT_ENCODING)
            && !self.entry.content_encoding.is_empty()
            && let Ok(coding) = HeaderValue::from_str(&self.entry.content_encoding)
        {
            stored_headers.headers.push((CONTENT_ENCODING, coding));
        }
        stored_headers
    }
}
