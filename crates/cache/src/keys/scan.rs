//! Scans the key index by key prefix or by tag.
use std::io;

use super::blobs::BlobStore;
use super::index::KeyIndex;
use super::merge::MergeCursor;
use super::name::{self, ParsedName};

impl KeyIndex {
    /// Scans the keys that start with `prefix` and sort after `after`. Returns `None` if the key index is incomplete.
    ///
    /// Reads from the device, so call it on a thread that may block.
    pub(crate) fn scan_prefix<'a>(
        &'a self,
        blobs: &'a dyn BlobStore,
        prefix: &str,
        after: Option<&str>,
    ) -> Option<KeyScan<'a>> {
        // The lowest name after `after` is `after` with a NUL byte appended.
        let after = after.map_or(Vec::new(), |after| [after.as_bytes(), &[0]].concat());
        let from = name::FIRST_KEY.max(prefix.as_bytes()).max(&after);
        Some(KeyScan::new(self, self.merge_cursor(blobs, from)?, prefix))
    }

    /// Scans the key hashes of all objects with `tag`. Returns `None` if the key index is incomplete or the tag is invalid.
    ///
    /// Reads from the device, so call it on a thread that may block.
    pub(crate) fn scan_tag<'a>(
        &'a self,
        blobs: &'a dyn BlobStore,
        tag: &str,
    ) -> Option<TagScan<'a>> {
        let prefix = name::tag_prefix(tag)?;
        Some(TagScan::new(self, self.merge_cursor(blobs, &prefix)?, prefix))
    }

    fn merge_cursor<'a>(
        &'a self,
        blobs: &'a dyn BlobStore,
        from: &[u8],
    ) -> Option<MergeCursor<'a>> {
        let (runs, memtables) = {
            let state = self.state.lock();
            if !state.is_loaded || state.missing_since.is_some() {
                return None;
            }
            let memtables = state.full_memtables.iter().chain([&state.memtable]).cloned().collect();
            (state.runs.clone(), memtables)
        };
        MergeCursor::new(blobs, &runs, memtables, from)
            .map_err(|unreadable| self.retire_unreadable(unreadable))
            .ok()
    }
}

/// An ordered scan of the key index entries with a given prefix.
struct NameScan<'a> {
    key_index: &'a KeyIndex,
    cursor: MergeCursor<'a>,
    prefix: Vec<u8>,
    name: Vec<u8>,
    at_end: bool,
}

impl NameScan<'_> {
    /// Returns the next entry. Returns `None` at the end, and on every call after an error.
    fn next(&mut self) -> Option<io::Result<ParsedName<'_>>> {
        if self.at_end {
            return None;
        }
        self.at_end = true;
        match self.cursor.next(&mut self.name) {
            Ok(has_entry) if !has_entry || !self.name.starts_with(&self.prefix) => None,
            Ok(_) => {
                let name = ParsedName::parse(&self.name)?;
                self.at_end = false;
                Some(Ok(name))
            }
            Err(unreadable) => Some(Err(self.key_index.retire_unreadable(unreadable))),
        }
    }
}

/// An ordered scan of the keys with a given prefix. It may yield keys of removed objects, so the caller must look up each key.
///
/// An error means that the scan is incomplete. A rebuild of the key index has then been scheduled.
pub(crate) struct KeyScan<'a>(NameScan<'a>);

impl<'a> KeyScan<'a> {
    fn new(key_index: &'a KeyIndex, cursor: MergeCursor<'a>, prefix: &str) -> Self {
        Self(NameScan::new(key_index, cursor, prefix.as_bytes().to_vec()))
    }
}

impl Iterator for KeyScan<'_> {
    type Item = io::Result<String>;

    fn next(&mut self) -> Option<Self::Item> {
        match self.0.next()? {
            Ok(ParsedName::Key(key)) => Some(Ok(key.to_owned())),
            Ok(ParsedName::Tagged(_)) => None,
            Err(error) => Some(Err(error)),
        }
    }
}

/// An iterator over the key hashes of the objects with a given tag. It may yield objects that were removed or no longer have the tag.
///
/// An error means that the scan is incomplete. A rebuild of the key index has then been scheduled.
pub(crate) struct TagScan<'a>(NameScan<'a>);

impl<'a> TagScan<'a> {
    fn new(key_index: &'a KeyIndex, cursor: MergeCursor<'a>, prefix: Vec<u8>) -> Self {
        Self(NameScan::new(key_index, cursor, prefix))
    }
}

impl Iterator for TagScan<'_> {
    type Item = io::Result<u64>;

    fn next(&mut self) -> Option<Self::Item> {
        match self.0.next()? {
            Ok(ParsedName::Tagged(hash)) => Some(Ok(hash)),
            Ok(ParsedName::Key(_)) => None,
            Err(error) => Some(Err(error)),
        }
    }
}

impl<'a> NameScan<'a> {
    fn new(key_index: &'a KeyIndex, cursor: MergeCursor<'a>, prefix: Vec<u8>) -> Self {
        Self { key_index, cursor, prefix, name: Vec::new(), at_end: false }
    }
}
