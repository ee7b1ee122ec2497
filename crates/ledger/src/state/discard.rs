//! [`Discard`]: responses that a change removes from the caches.
use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::file::File;
use crate::names::Text;

/// The marker appended to the cache key of a file that a package index links to with a signed URL.
const SIGNED_LINK_MARKER: &str = "#link-";

/// Responses that the caches must remove.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Discard {
    /// The response with exactly this key. It is not deleted while a ledger entry or a running command uses its file.
    Key(Text),
    /// The response with this key, and all responses with keys of the form `KEY#SUFFIX`. They are not deleted while a ledger entry or a
    /// running command uses the key.
    Stem(Text),
    /// All responses whose keys start with this prefix, except those that the ledger still [uses](crate::Ledger::uses).
    Folder(Text),
    /// All responses that a purge covers.
    Purge(Purge),
    /// The responses cached for credentials that have lost access.
    Login(Revocation),
    /// The responses of artifacts selected by name. Responses that a ledger entry or a running command still uses are not deleted.
    Named(Box<NamedDiscard>),
}

/// An instruction to delete artifacts by name instead of by cache key. `rm` sends it to the members whose cache keys it could not list. The
/// routes' key prefixes are included, because a member may apply the instruction before loading its routes.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct NamedDiscard {
    /// The IDs of the cluster members that `rm` could not query for cache keys.
    pub members: Vec<u64>,
    /// The type of mirror, given by its preset's name, such as `docker` or `pypi`.
    pub kind: String,
    /// The name of the repository.
    pub repository: String,
    /// True if `repository` is a name prefix rather than a full name.
    pub is_beginning: bool,
    /// The versions, commits, tags and digests to remove. `None` removes all of them.
    pub references: Option<BTreeSet<String>>,
    /// For each route, its cache key prefix and whether it is a mirror of type `kind`.
    pub roots: BTreeSet<(String, bool)>,
}

/// Selects the cached responses to purge. A file is removed from the ledger if any of its responses matches.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Purge {
    /// The response with this key.
    Key(Text),
    /// The responses whose keys begin with this prefix. An empty prefix covers all.
    Prefix(Text),
    /// The responses with this purge tag. The ledger matches it against the tags recorded in [`File::purge_tags`].
    Tag(Text),
}

/// Selects the responses cached for credentials that the upstream service now rejects.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Revocation {
    /// The prefix of the affected cache keys.
    pub prefix: Text,
    /// The suffix of the affected cache keys, which is the hash of the credentials.
    pub suffix: Text,
}

impl Discard {
    /// Deletes the response `key` even if the ledger uses it. Unlike a purge, this takes no file and no tag out of the ledger.
    pub fn response_only(key: &str) -> Self {
        // Members of the previous release could not read a new variant, and this one has the same effect.
        Self::Login(Revocation { prefix: key.into(), suffix: key.into() })
    }
}

impl Purge {
    pub(crate) fn covers(&self, file: &File) -> bool {
        match self {
            // A purge of signed links does not cover a file whose URL has no query. That file has the same key prefix, but is a different,
            // unsigned file.
            Self::Prefix(prefix)
                if prefix.ends_with(SIGNED_LINK_MARKER) && !file.url.contains('?') =>
            {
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

/// Returns each prefix of `key` that ends before a `#`, and then `key` itself. For `a#b#c`, these are `a`, `a#b` and `a#b#c`.
pub(crate) fn stems_of(key: &str) -> impl Iterator<Item = &str> {
    key.match_indices('#').map(|(offset, _)| &key[..offset]).chain([key])
}
