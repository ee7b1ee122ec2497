//! The catalogue's entry for one object.
use std::sync::Arc;

use rkyv::{Archive, Serialize};

use super::archive::{ArchivedObjectId, BorrowedText, ObjectIdDef};
use crate::ids::{ObjectId, RaftId};
use crate::store::ObjectInfo;

/// The catalogue's metadata for the object under one key. Entries are immutable and shared, so a change creates a new entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ObjectEntry {
    /// The key by which clients request the object.
    pub key: Arc<str>,
    /// The ID under which the body is stored.
    pub object: ObjectId,
    /// Body length in bytes.
    pub len: u64,
    /// SHA-256 of the body.
    pub digest: [u8; 32],
    /// MIME type.
    pub content_type: Arc<str>,
    /// Content coding, empty if none.
    pub content_encoding: Arc<str>,
    /// The tags by which the object can be purged.
    pub tags: Arc<[Arc<str>]>,
    /// When the object stops being served, in milliseconds since the Unix epoch, or 0 for never.
    pub expires_ms: u64,
    /// When the object was last changed, in milliseconds since the Unix epoch.
    pub last_modified_ms: u64,
    /// The IDs of the members that store the body, in ascending order. Never empty.
    pub holders: Arc<[RaftId]>,
    /// The number of copies that was requested when the object was stored.
    pub copies: u8,
    /// Number of evicted copies. Subtracted from `copies`, so that repair does not recreate them.
    pub evicted: u8,
    /// The log index of the command that put the object under its key.
    pub index: u64,
}

impl ObjectEntry {
    /// The target number of members that hold a copy of the object.
    pub fn due(&self) -> usize {
        usize::from(self.copies.saturating_sub(self.evicted))
    }

    /// Number of missing copies: they were not made yet, were held by a member that has been removed, or are damaged.
    pub fn missing(&self) -> usize {
        self.due().saturating_sub(self.holders.len())
    }

    /// Whether the object is still unexpired at `now_ms`.
    pub fn live(&self, now_ms: u64) -> bool {
        self.expires_ms == 0 || self.expires_ms > now_ms
    }
}

impl From<&ObjectEntry> for ObjectInfo {
    fn from(entry: &ObjectEntry) -> Self {
        Self {
            key: entry.key.to_string(),
            len: Some(entry.len),
            digest: Some(entry.digest),
            content_type: entry.content_type.to_string(),
            content_encoding: entry.content_encoding.to_string(),
            tags: entry.tags.iter().map(ToString::to_string).collect(),
            expires_ms: entry.expires_ms,
            last_modified_ms: entry.last_modified_ms,
        }
    }
}

/// The on-disk form of an [`ObjectEntry`]. It omits the object's key, which is stored as the database key.
#[derive(Debug, Archive, Serialize)]
pub(super) struct EntryRecord<'a> {
    #[rkyv(with = ObjectIdDef)]
    object: ObjectId,
    len: u64,
    digest: [u8; 32],
    content_type: BorrowedText<'a>,
    content_encoding: BorrowedText<'a>,
    tags: Vec<BorrowedText<'a>>,
    expires_ms: u64,
    last_modified_ms: u64,
    holders: Vec<RaftId>,
    copies: u8,
    evicted: u8,
    index: u64,
}

impl<'a> From<&'a ObjectEntry> for EntryRecord<'a> {
    fn from(entry: &'a ObjectEntry) -> Self {
        Self {
            object: entry.object,
            len: entry.len,
            digest: entry.digest,
            content_type: BorrowedText(&entry.content_type),
            content_encoding: BorrowedText(&entry.content_encoding),
            tags: entry.tags.iter().map(|tag| BorrowedText(tag)).collect(),
            expires_ms: entry.expires_ms,
            last_modified_ms: entry.last_modified_ms,
            holders: entry.holders.to_vec(),
            copies: entry.copies,
            evicted: entry.evicted,
            index: entry.index,
        }
    }
}

impl ArchivedEntryRecord<'_> {
    /// Converts the record into an [`ObjectEntry`]. `intern` interns the content type, content encoding and tags.
    pub(super) fn to_entry(
        &self,
        key: Arc<str>,
        mut intern: impl FnMut(&str) -> Arc<str>,
    ) -> ObjectEntry {
        ObjectEntry {
            key,
            object: ArchivedObjectId::get(&self.object),
            len: self.len.to_native(),
            digest: self.digest,
            content_type: intern(&self.content_type),
            content_encoding: intern(&self.content_encoding),
            tags: self.tags.iter().map(|tag| intern(tag)).collect(),
            expires_ms: self.expires_ms.to_native(),
            last_modified_ms: self.last_modified_ms.to_native(),
            holders: self.holders.iter().map(|holder| holder.to_native()).collect(),
            copies: self.copies,
            evicted: self.evicted,
            index: self.index.to_native(),
        }
    }
}
