//! What the inventory asks a cache. Members send questions and answers to each other as JSON.
use serde::{Deserialize, Serialize};
use straightway_mirrors::Place;
use thiserror::Error;

use crate::key::{KeyForm, ResponseKey};
use crate::mirror::pulls::{PullCount, PullCoverage};
use crate::route::place_of;
use crate::store::held::HeldSlices;

/// Why a cache cannot answer a question of the inventory.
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
        /// The repository, spelled as in an artifact's name.
        repository: String,
        /// Whether `repository` is only a prefix of the wanted names.
        is_beginning: bool,
        /// The prefixes of the wanted keys. If empty, all keys are read.
        #[serde(default)]
        prefixes: Vec<String>,
        /// Whether only the names that are not kept are of interest. An answer may have other keys too.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        is_for_unkept_names: bool,
    },
    /// Looks at these responses. The answer may end early, but has at least one entry.
    Probes(Vec<Probe>),
}

/// The answer of one cache.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CacheAnswer {
    /// The answer to [`CacheQuestion::Keys`].
    Keys {
        /// The selected repositories that have stored keys.
        repositories: Vec<HeldKeys>,
        /// The pull counts, by repository and version.
        pulls: Vec<(String, String, PullCount)>,
        /// The periods for which `pulls` is complete. Earlier releases do not send it.
        #[serde(default)]
        coverage: PullCoverage,
    },
    /// The result of each probe, in the order of the question.
    Probes(Vec<ProbeResult>),
}

/// The keys that one cache has of one repository.
#[derive(Debug, Serialize, Deserialize)]
pub struct HeldKeys {
    /// The host and the path of the mirror.
    pub route: String,
    /// The repository's name, as the preset reads it from its paths.
    pub repository: String,
    /// The repository's keys, in no order.
    pub keys: Vec<StoredKey>,
}

/// The key of a name, of a document, or of a body that is no blob.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct StoredKey {
    /// The whole key.
    pub key: String,
    /// The length of the key's prefix that stands for the mirror's path, or for the other server.
    pub base: usize,
    /// Whether the key's URL is on another server than the origin.
    pub is_elsewhere: bool,
}

/// A question about one stored response, which does not count as a use.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Probe {
    /// The head with this key.
    Head(String),
    /// The head and the body with this key.
    Document(String),
    /// How much of a body is stored. With an `etag`, `stem` is the URL of its name, and each cache completes the key with its own secret.
    Body {
        /// The body's key, or the URL of its name.
        stem: String,
        /// The `ETag` in the body's name.
        etag: Option<String>,
        /// The body's expected length in bytes.
        len: Option<u64>,
        /// Whether the body is reached through a name.
        is_named: bool,
    },
}

/// What a [`Probe`] has found.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ProbeResult {
    /// Whether a response with the status 200 is stored.
    pub is_found: bool,
    /// The length in bytes of the response's body, or of the body that a name refers to.
    pub len: Option<u64>,
    /// The number of the body's bytes that this cache has.
    pub stored_bytes: u64,
    /// Whether the response, or a part of it, is missing because of an eviction.
    pub was_evicted: bool,
    /// The facts from the response's head, if the probe asked for them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub head: Option<Box<ProbedHead>>,
    /// The slices in this cache. Set only for a striped body, of which other members have further slices.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) slices: Option<Box<HeldSlices>>,
}

/// The fields that the inventory reads.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ProbedHead {
    /// When this cache stored the response, in Unix milliseconds.
    pub stored_ms: u64,
    /// When the service sent the response, in Unix milliseconds, computed from its age.
    pub sent_ms: u64,
    /// The response's `ETag`.
    pub etag: Option<String>,
    /// The digest that the service promises for the body.
    pub digest: Option<String>,
    /// The commit that the file belongs to, if it is from a hub.
    pub commit: Option<String>,
    /// The response's `Link` field.
    pub link: Option<String>,
    /// The body, for [`Probe::Document`].
    pub text: Option<String>,
}

impl Probe {
    /// An upper estimate of the probe's length in JSON, unless its key needs many escapes.
    pub fn weight(&self) -> usize {
        80 + match self {
            Self::Head(key) | Self::Document(key) => key.len(),
            Self::Body { stem, etag, .. } => stem.len() + etag.as_ref().map_or(0, String::len),
        }
    }
}

impl ProbeResult {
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

    /// When the response was stored, in Unix milliseconds. 0 without a head.
    pub fn stored_ms(&self) -> u64 {
        self.head.as_ref().map_or(0, |head| head.stored_ms)
    }

    /// When the service sent the response, in Unix milliseconds. 0 without a head.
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

    /// The prefix that the keys of a name and of its body share.
    pub fn stem(&self) -> &str {
        ResponseKey::parse(&self.key).stem
    }

    /// The prefix that all URLs of the key's service share.
    pub fn root(&self) -> &str {
        self.url().get(..self.base).unwrap_or_default()
    }

    /// The path and the query behind the root.
    pub fn target(&self) -> &str {
        self.url().get(self.base..).unwrap_or_default()
    }

    /// The host, path and query by which a client requests this key's response.
    pub fn place(&self) -> Place {
        place_of(self.url(), self.base, self.is_elsewhere)
    }

    /// The kind of object that the key names.
    pub fn form(&self) -> KeyForm {
        ResponseKey::parse(&self.key).form
    }
}
