//! [`File`]: a path that the clients of an item need.
use std::collections::BTreeSet;
use std::ops::Not;

use serde::{Deserialize, Serialize};

use crate::names::Text;

/// One file of a ledger item, identified by its cache key.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct File {
    /// The common prefix of the cache keys of the file's responses. It identifies the file within its item.
    pub key: Text,
    /// The cache key of the file's body, if the body is stored by digest.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub blob: Option<Text>,
    /// The length of the body in bytes, or 0 if unknown.
    pub bytes: u64,
    /// The host and path under which this node serves the file, used to refetch it. The host may be empty.
    pub url: Text,
    /// How essential the file is to its artifact. This determines whether purging the file ends the artifact's protection from eviction.
    pub role: FileRole,
    /// The parts of the file that a command has confirmed as cached. Only these parts can later count as lost.
    #[serde(default, skip_serializing_if = "FileParts::is_empty")]
    pub stored: FileParts,
    /// True if the body is large but cannot be split across members, so each replica must be complete.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub is_indivisible: bool,
    /// The tags by which the file's cached responses can be purged.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub purge_tags: BTreeSet<Text>,
    /// A number that changes if the cache key is removed from the ledger and added again. It stays constant while any ledger entry (item or
    /// lease) uses the key. The ledger assigns the number, so commands pass `None`.
    pub generation: Option<u32>,
}

/// How essential a file is to its artifact, from least to most essential. Once all of an artifact's most essential files are purged, its
/// remaining files lose their protection from eviction.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FileRole {
    /// A metadata document, such as a listing or an index page.
    Document,
    /// A file that several versions may share under the same path, such as a layer of a container image.
    #[default]
    Shared,
    /// The file's path is specific to this item.
    Distinct,
}

/// Flags for the cache entries that can make up a file.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub struct FileParts {
    /// A *name* entry, which is stored under the file's key and only points to a separately stored body.
    #[serde(skip_serializing_if = "Not::not")]
    pub name: bool,
    /// A complete body stored under the file's key.
    #[serde(skip_serializing_if = "Not::not")]
    pub body: bool,
    /// A complete body stored under its digest.
    #[serde(skip_serializing_if = "Not::not")]
    pub blob: bool,
}

impl File {
    /// Returns the file's cache keys, each with the number of body bytes stored under it. A body that is stored by digest gives two keys:
    /// [`Self::key`] with 0 bytes, and `blob` with the body's length.
    pub fn keys(&self) -> impl Iterator<Item = (&Text, u64)> {
        let body_key = self.blob.as_ref().unwrap_or(&self.key);
        let name_key = self.blob.as_ref().map(|_| (&self.key, 0));
        name_key.into_iter().chain([(body_key, self.bytes)])
    }

    /// Splits [`Self::url`] into `(host, path)`. The host may be empty.
    pub fn host_and_path(&self) -> (&str, &str) {
        self.url.split_at(self.url.find('/').unwrap_or_default())
    }

    /// Fills in missing details from `old_file`, a previous entry for the same file. If `self` specifies a different blob, only the purge
    /// tags are copied.
    pub(crate) fn complete_from(&mut self, old_file: &Self) {
        self.purge_tags.extend(old_file.purge_tags.iter().cloned());
        if self.blob.is_some() && self.blob != old_file.blob {
            return;
        }
        self.blob.clone_from(&old_file.blob);
        if self.bytes == 0 {
            self.bytes = old_file.bytes;
        }
        self.stored.name |= old_file.stored.name;
        self.stored.body |= old_file.stored.body;
        self.stored.blob |= old_file.stored.blob;
    }
}

impl FileParts {
    /// Whether no part is set.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Returns the parts that are set in `self` but not in `others`.
    #[must_use]
    pub fn without(self, others: Self) -> Self {
        Self {
            name: self.name && !others.name,
            body: self.body && !others.body,
            blob: self.blob && !others.blob,
        }
    }
}
