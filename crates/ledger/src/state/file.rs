//! [`File`]: a path that the clients of an item need.
use std::collections::BTreeSet;
use std::ops::Not;

use serde::{Deserialize, Serialize};

use crate::names::Text;

/// A path that the clients of an item need.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct File {
    /// The stem of the keys of its responses. It identifies the file within its item.
    pub key: Text,
    /// The key of its body, if that is stored under its digest.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub blob: Option<Text>,
    /// The length of the body in bytes. 0: it is not known.
    pub bytes: u64,
    /// The file's host and path at the node, by which it is fetched again. The host may be empty.
    pub url: Text,
    /// How much the file matters to its item.
    pub role: FileRole,
    /// The parts of the file that a command has seen stored. Only that can be lost.
    #[serde(default, skip_serializing_if = "FileParts::is_empty")]
    pub stored: FileParts,
    /// Whether its body is long, and has to lie whole on each member that holds it.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub is_indivisible: bool,
    /// The tags by which its responses can be purged.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub purge_tags: BTreeSet<Text>,
    /// A number that stays the same for as long as any item or lease has the key. So if two copies agree on it, the file was neither
    /// removed nor purged in between. A command leaves it to the ledger.
    pub generation: Option<u32>,
}

/// What a file means to its item. The holds end when a purge takes the last file of the highest role.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FileRole {
    /// A list, a description or an index page.
    Document,
    /// Other versions may have the file at the same path, as with the layers of images.
    #[default]
    Shared,
    /// The file's path names the item.
    Distinct,
}

/// Some of the responses that make up a file.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub struct FileParts {
    /// A response under its key that only says which body the path has.
    #[serde(skip_serializing_if = "Not::not")]
    pub name: bool,
    /// A whole body under its key.
    #[serde(skip_serializing_if = "Not::not")]
    pub body: bool,
    /// A whole body under its digest.
    #[serde(skip_serializing_if = "Not::not")]
    pub blob: bool,
}

impl File {
    /// The file's keys, each with the bytes that are stored under it.
    pub fn keys(&self) -> impl Iterator<Item = (&Text, u64)> {
        let body_key = self.blob.as_ref().unwrap_or(&self.key);
        let name_key = self.blob.as_ref().map(|_| (&self.key, 0));
        name_key.into_iter().chain([(body_key, self.bytes)])
    }

    /// The two parts of [`Self::url`].
    pub fn host_and_path(&self) -> (&str, &str) {
        self.url.split_at(self.url.find('/').unwrap_or_default())
    }

    /// Takes over what was known about the same body, because a request may leave it out.
    pub(crate) fn complete_from(&mut self, earlier: &Self) {
        self.purge_tags.extend(earlier.purge_tags.iter().cloned());
        if self.blob.is_some() && self.blob != earlier.blob {
            return;
        }
        self.blob.clone_from(&earlier.blob);
        if self.bytes == 0 {
            self.bytes = earlier.bytes;
        }
        self.stored.name |= earlier.stored.name;
        self.stored.body |= earlier.stored.body;
        self.stored.blob |= earlier.stored.blob;
    }
}

impl FileParts {
    /// Whether no part is set.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// The parts that `others` lack.
    #[must_use]
    pub fn without(self, others: Self) -> Self {
        Self {
            name: self.name && !others.name,
            body: self.body && !others.body,
            blob: self.blob && !others.blob,
        }
    }
}
