//! [`Discard`]: responses that a change removes from the caches.
use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::file::File;
use crate::names::Text;

/// How the keys continue of the files that an index has linked with a signature.
const SIGNED_LINK: &str = "#link-";

/// Responses that the caches must remove.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Discard {
    /// The response with exactly this key. The ledger withholds it while its stem is in use.
    Key(Text),
    /// All responses under this stem. The ledger withholds the discard while the stem is in use.
    Stem(Text),
    /// The responses whose keys begin with this, unless the ledger [uses](crate::Ledger::uses) them.
    Folder(Text),
    /// All responses that a purge covers.
    Purge(Purge),
    /// The responses of a login.
    Login(Revocation),
    /// The responses of the artifacts with a name, unless the ledger uses them.
    Named(Box<NamedDiscard>),
}

/// What `rm` removes on the members that it could not ask for their keys. They may apply it before they have routes.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct NamedDiscard {
    /// The IDs of the members that could not be asked.
    pub members: Vec<u64>,
    /// The name of the mirrors' preset.
    pub kind: String,
    /// The name of the repository.
    pub repository: String,
    /// Whether `repository` is only the beginning of names.
    pub is_beginning: bool,
    /// The versions, commits, tags and digests that go. `None`: all do.
    pub references: Option<BTreeSet<String>>,
    /// How the keys of each route begin, and whether the route is a mirror of that kind.
    pub roots: BTreeSet<(String, bool)>,
}

/// What a purge covers. A file leaves the ledger even if that is only one of its responses.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Purge {
    /// The response with this key.
    Key(Text),
    /// The responses whose keys begin with this prefix. An empty prefix covers all.
    Prefix(Text),
    /// The responses with this tag, as far as [`File::purge_tags`] knows.
    Tag(Text),
}

/// The responses that the service has refused to a login.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Revocation {
    /// How the keys of the responses begin.
    pub prefix: Text,
    /// How the keys end, which is the hash of the login.
    pub suffix: Text,
}

impl Purge {
    pub(crate) fn covers(&self, file: &File) -> bool {
        match self {
            // The same stem without a signature is another file.
            Self::Prefix(prefix) if prefix.ends_with(SIGNED_LINK) && !file.url.contains('?') => {
                false
            }
            Self::Tag(tag) => file.purge_tags.contains(tag),
            _ => file.keys().any(|(stem, _)| self.covers_stem(stem)),
        }
    }

    fn covers_stem(&self, stem: &str) -> bool {
        match self {
            Self::Prefix(prefix) if stem.starts_with(&**prefix) => true,
            Self::Key(key) | Self::Prefix(key) => stems_of(key).any(|other| other == stem),
            Self::Tag(_) => false,
        }
    }
}

impl Revocation {
    /// Whether the revocation covers the response with this key.
    pub fn covers(&self, key: &str) -> bool {
        key.starts_with(&*self.prefix) && key.ends_with(&*self.suffix)
    }
}

/// The stems that cover a key: all that precedes a `#`, and the key itself.
pub(crate) fn stems_of(key: &str) -> impl Iterator<Item = &str> {
    key.match_indices('#').map(|(at, _)| &key[..at]).chain([key])
}
