//! What the inventory asks a cache. Members send questions and answers to each other as JSON.
use serde::{Deserialize, Serialize};
use straightway_mirrors::Place;
use thiserror::Error;

use crate::key::{KeyForm, ResponseKey};
use crate::mirror::pulls::{PullCount, PullCoverage};
use crate::route::place_of;
use crate::store::held::HeldSlices;

/// Why there is no answer.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum InventoryError {
    /// The disk fails.
    #[error("the cache file could not be read; try again, and look at the node's log")]
    Unreadable,
    /// The answer would take too much memory.
    #[error("more than {0} names and documents are stored below this name; give a longer one")]
    TooMany(usize),
    /// A member does not understand the question, or none answers.
    #[error("{0}")]
    Refused(String),
}

/// A question for one cache.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CacheQuestion {
    /// The keys of the repositories that a name selects.
    Keys {
        /// The name of the preset.
        kind: String,
        /// As in a name.
        repository: String,
        /// Whether that is only the beginning of names.
        is_beginning: bool,
        /// How their keys begin. Empty: that is not known, so all keys are read.
        #[serde(default)]
        prefixes: Vec<String>,
        /// Whether only the names that are not kept are of interest. An answer may have other keys too.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        is_for_unkept_names: bool,
    },
    /// The answer may end early, but has at least one entry.
    Probes(Vec<Probe>),
}

/// The answer of one cache.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CacheAnswer {
    /// To the question for keys.
    Keys {
        /// Those that have any.
        repositories: Vec<HeldKeys>,
        /// By repository and version.
        pulls: Vec<(String, String, PullCount)>,
        /// The times for which these are all pulls. Earlier releases do not tell.
        #[serde(default)]
        coverage: PullCoverage,
    },
    /// In the order of the probes.
    Probes(Vec<Probed>),
}

/// The keys that one cache has of one repository.
#[derive(Debug, Serialize, Deserialize)]
pub struct HeldKeys {
    /// The host and the path of the mirror.
    pub route: String,
    /// As the subject of its paths.
    pub repository: String,
    /// In no order.
    pub keys: Vec<StoredKey>,
}

/// The key of a name, of a document, or of a body that is no blob.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct StoredKey {
    /// All of it.
    pub key: String,
    /// The bytes that stand for the mirror's path, or for the other server.
    pub base: usize,
    /// Whether its URL is on another server than the origin.
    pub is_elsewhere: bool,
}

/// A look at one response.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Probe {
    /// The head with this key.
    Head(String),
    /// The same with its body.
    Document(String),
    /// How much of a body is stored. With an `etag`, `stem` is the URL of its name, and each cache completes the key with its own secret.
    Body {
        /// Its key, or the URL of its name.
        stem: String,
        /// That of its name.
        etag: Option<String>,
        /// Its expected length.
        len: Option<u64>,
        /// Whether a name opens it.
        is_named: bool,
    },
}

/// What a [`Probe`] has found.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Probed {
    /// Whether a response with the status 200 is stored.
    pub is_found: bool,
    /// The length of its body, or of the one that a name stands for.
    pub len: Option<u64>,
    /// Those of the body that are here.
    pub stored_bytes: u64,
    /// Whether it is missing because of an eviction.
    pub was_evicted: bool,
    /// Not for a probe of a body.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub head: Option<Box<ProbedHead>>,
    /// Set for a striped body, of which other members have further slices.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) slices: Option<Box<HeldSlices>>,
}

/// The fields that the inventory reads.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ProbedHead {
    /// When this cache has stored it.
    pub stored_ms: u64,
    /// When its service has sent it, by its age.
    pub sent_ms: u64,
    /// Its `ETag`.
    pub etag: Option<String>,
    /// The one that its service promises.
    pub digest: Option<String>,
    /// That of a hub's file.
    pub commit: Option<String>,
    /// Its `Link`.
    pub link: Option<String>,
    /// The body, for [`Probe::Document`].
    pub text: Option<String>,
}

impl Probe {
    /// More than its bytes in JSON, unless its key needs many escapes.
    pub fn weight(&self) -> usize {
        80 + match self {
            Self::Head(key) | Self::Document(key) => key.len(),
            Self::Body { stem, etag, .. } => stem.len() + etag.as_ref().map_or(0, String::len),
        }
    }
}

impl Probed {
    /// Whether all of the body is stored.
    pub fn is_whole(&self) -> bool {
        self.is_found && self.len == Some(self.stored_bytes)
    }

    /// The better of two findings for one file, with the slices of both.
    #[must_use]
    pub fn or(self, other: Self) -> Self {
        let rank = |probed: &Self| {
            (probed.is_whole(), probed.is_found, probed.stored_bytes, probed.stored_ms())
        };
        let was_evicted = self.was_evicted || other.was_evicted;
        // A newer version of a striped body may have few slices on each member.
        let is_better = if self.slices.is_some()
            && other.slices.is_some()
            && self.stored_ms() != other.stored_ms()
        {
            other.stored_ms() > self.stored_ms()
        } else {
            rank(&other) > rank(&self)
        };
        let (mut best, rest) = if is_better { (other, self) } else { (self, other) };
        if let Some((held, further)) = best.slices.as_mut().zip(rest.slices) {
            held.add(&further);
            best.stored_bytes = held.bytes();
        }
        Self { was_evicted, ..best }
    }

    /// 0 without a head.
    pub fn stored_ms(&self) -> u64 {
        self.head.as_ref().map_or(0, |head| head.stored_ms)
    }

    /// 0 without a head.
    pub fn sent_ms(&self) -> u64 {
        self.head.as_ref().map_or(0, |head| head.sent_ms)
    }

    /// The body of a document.
    pub fn text(&self) -> Option<&str> {
        self.head.as_ref()?.text.as_deref()
    }
}

impl StoredKey {
    /// The key up to its first `#`.
    pub fn url(&self) -> &str {
        ResponseKey::parse(&self.key).url
    }

    /// What the keys of a name and of its body have in common.
    pub fn stem(&self) -> &str {
        ResponseKey::parse(&self.key).stem
    }

    /// How the URLs of its service begin.
    pub fn root(&self) -> &str {
        self.url().get(..self.base).unwrap_or_default()
    }

    /// The path and the query behind the root.
    pub fn target(&self) -> &str {
        self.url().get(self.base..).unwrap_or_default()
    }

    /// What a client asks for to get it.
    pub fn place(&self) -> Place {
        place_of(self.url(), self.base, self.is_elsewhere)
    }

    /// What it leads to.
    pub fn form(&self) -> KeyForm {
        ResponseKey::parse(&self.key).form
    }
}
