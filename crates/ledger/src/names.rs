//! The identifiers used in a ledger.
use std::borrow::Borrow;
use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

use serde::de::Visitor;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use straightway_mirrors::{Family, Preset};

/// A reference-counted string. Clones are cheap, which matters because every index repeats keys and names.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Text(Arc<str>);

/// A randomly chosen ID for one linear sequence of ledger changes.
///
/// If two copies of a ledger have the same ID, one must contain all of the other's changes. Before a copy makes independent changes, it
/// must therefore [switch to a new ID](crate::Action::Branch).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LedgerId(pub u64);

/// Identifies a lease by the sequence number of the ledger change that started it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LeaseId(pub u64);

/// A mirror's stable identifier. It does not change when the path or origin of the mirror's route changes.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct MirrorId {
    /// The type of the mirror, given by its preset's name, such as `docker` or `pypi`.
    pub kind: Text,
    /// The prefix of the mirror's cache keys.
    pub root: Text,
}

/// A model, an image or a package at one mirror.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RepositoryId {
    /// The mirror that serves the repository.
    pub mirror: MirrorId,
    /// The repository's whole name, in lower case if the service ignores case.
    pub name: Text,
}

/// Identifies a ledger item, which is an artifact version or a group of kept paths.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ItemId {
    /// A commit, digest or version of a repository.
    Version(RepositoryId, Text),
    /// A group of kept paths that belong to no artifact version, identified by the name under which they were kept.
    Paths(Text),
}

/// The party on whose behalf a version or path is protected from eviction, such as a tag or a lock file. Each owner has its own protection
/// period, called a *hold*. A command for one owner cannot shorten another owner's hold.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HoldOwner {
    /// The operator named the exact version or path, rather than a tag. The new hold (eviction protection) replaces all existing holds on
    /// that version or path.
    Exact,
    /// The hold (eviction protection) was requested under this name, as the operator typed it. An example is an image name with a tag.
    Name(Text),
    /// The hold belongs to the lock file with this digest.
    Lock(Text),
    /// The hold (eviction protection) was set by importing the bundle with this digest.
    Bundle(Text),
    /// The hold (eviction protection) was set by an older release, which did not record owners.
    Unknown,
}

impl HoldOwner {
    /// Whether this is the owner of an import's hold, or one that earlier releases have put in its place.
    pub(crate) fn is_import(&self) -> bool {
        matches!(self, Self::Bundle(_) | Self::Exact | Self::Unknown)
    }
}

/// A branch or tag of a repository.
pub(crate) type TagId = (RepositoryId, Text);

impl MirrorId {
    /// Creates a mirror ID from the preset name `kind` and the cache key prefix `root`.
    pub fn new(kind: &str, root: &str) -> Self {
        Self { kind: kind.into(), root: root.into() }
    }

    /// Returns the mirror's preset, or `None` if this release does not know the mirror's kind.
    pub fn preset(&self) -> Option<&'static dyn Preset> {
        straightway_mirrors::find_preset(&self.kind)
    }

    /// False for packages, whose tags lead to their highest version whatever a command does.
    pub(crate) fn has_movable_tags(&self) -> bool {
        self.family().is_some_and(Family::has_movable_tags)
    }

    /// The family of [`Self::preset`].
    pub fn family(&self) -> Option<Family> {
        self.preset().map(Preset::family)
    }
}

impl RepositoryId {
    /// Creates a repository ID, converting `name` to lower case if the upstream service ignores case.
    pub fn new(mirror: MirrorId, name: &str) -> Self {
        let ignores_case = mirror.preset().is_some_and(Preset::ignores_case);
        Self {
            mirror,
            name: if ignores_case { name.to_ascii_lowercase().into() } else { name.into() },
        }
    }

    /// Returns the item ID of the given version of this repository.
    pub fn version(&self, version: impl Into<Text>) -> ItemId {
        ItemId::Version(self.clone(), version.into())
    }
}

impl ItemId {
    /// Returns the repository of an artifact version, or `None` if the item is a group of kept paths.
    pub fn repository(&self) -> Option<&RepositoryId> {
        match self {
            Self::Version(repository, _) => Some(repository),
            Self::Paths(_) => None,
        }
    }
}

impl fmt::Display for RepositoryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.mirror.kind, self.name)
    }
}

impl fmt::Display for ItemId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Version(repository, version) => write!(f, "{repository}@{version}"),
            Self::Paths(name) => name.fmt(f),
        }
    }
}

impl Deref for Text {
    type Target = str;

    fn deref(&self) -> &str {
        &self.0
    }
}

impl Borrow<str> for Text {
    fn borrow(&self) -> &str {
        &self.0
    }
}

impl From<&str> for Text {
    fn from(text: &str) -> Self {
        Self(text.into())
    }
}

impl From<String> for Text {
    fn from(text: String) -> Self {
        Self(text.into())
    }
}

impl fmt::Display for Text {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl fmt::Debug for Text {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.0, f)
    }
}

impl Serialize for Text {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self)
    }
}

/// Deserializes without an intermediate `String`, because startup may read millions of strings.
impl<'de> Deserialize<'de> for Text {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_str(TextVisitor)
    }
}

struct TextVisitor;

impl Visitor<'_> for TextVisitor {
    type Value = Text;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a text")
    }

    fn visit_str<E>(self, text: &str) -> Result<Text, E> {
        Ok(text.into())
    }
}
