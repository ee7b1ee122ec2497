//! The queries that the artifact inventory sends to each cache, and their responses. Members exchange them as JSON.
use serde::{Deserialize, Serialize};
use straightway_mirrors::UpstreamLocation;
use thiserror::Error;

use crate::key::{KeyForm, ResponseKey};
use crate::mirror::pulls::{PullCoverage, PullStats};
use crate::route::place_of;
use crate::store::held::SliceSet;

/// Why an inventory query failed.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum InventoryError {
    /// The cache cannot be read, because its disk is failing.
    #[error("the cache file could not be read; try again, and look at the node's log")]
    Unreadable,
    /// The query matches more than this number of keys, so the response would use too much memory.
    #[error("more than {0} names and documents are stored below this name; give a longer one")]
    TooManyKeys(usize),
    /// A member does not support the query, or no member responded.
    #[error("{0}")]
    Refused(String),
}

/// A query from the artifact inventory to one node's cache.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CacheQuery {
    /// Lists the cache keys of the matching repositories.
    Keys {
        /// The kind of mirror, given as the name of its preset.
        kind: String,
        /// The repository, spelled as in an artifact's name.
        repository: String,
        /// Whether `repository` is only a prefix of the wanted names.
        is_beginning: bool,
        /// The key prefixes to scan. If empty, scans all keys that may belong to this kind of mirror.
        #[serde(default)]
        prefixes: Vec<String>,
        /// Whether the caller needs only the name entries (URL-to-file mappings) of evictable files. This is a hint, so the response may
        /// include other keys.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        is_for_unkept_names: bool,
        /// Whether the caller reads no pulls, which may be far longer than the keys. Earlier releases send them all the same.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        skips_pulls: bool,
    },
    /// Inspects these stored responses. The reply may cover only the first few probes, but always at least one.
    Probes(Vec<Probe>),
}

/// One cache's response to a [`CacheQuery`].
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CacheQueryResponse {
    /// The answer to [`CacheQuery::Keys`].
    Keys {
        /// The selected repositories that have stored keys.
        repositories: Vec<RepositoryKeys>,
        /// The pull counts, by repository and version. They have all clients only if the query names one repository, without `prefixes`.
        pulls: Vec<(String, String, PullStats)>,
        /// The time periods in which every pull was counted in `pulls`. Earlier releases omit this field.
        #[serde(default)]
        coverage: PullCoverage,
    },
    /// The result of each probe, in request order.
    Probes(Vec<ProbeResult>),
}

/// One repository's keys in one node's cache.
#[derive(Debug, Serialize, Deserialize)]
pub struct RepositoryKeys {
    /// The host and the path of the mirror.
    pub route: String,
    /// The repository's name, as parsed from the URL paths in its keys.
    pub repository: String,
    /// The repository's keys, in no order.
    pub keys: Vec<StoredKey>,
}

/// A cache key that belongs to a repository. Digest-addressed blobs are excluded, because their keys contain no repository.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct StoredKey {
    /// The whole key.
    pub key: String,
    /// The length of the service's base URL at the start of `key`. The rest of the key starts with the resource's relative path.
    pub base: usize,
    /// Whether the key's URL is on another server than the origin.
    pub is_elsewhere: bool,
}

/// A query about one stored response. It does not affect the eviction order.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Probe {
    /// Reads the headers of the response with this key.
    Head(String),
    /// Reads the headers and the body of the response with this key.
    Document(String),
    /// Checks how much of a body is stored. If `etag` is set, each cache derives the body's key from `stem` and `etag`, because the key
    /// includes a hash that may differ between members.
    Body {
        /// The body's cache key or, if `etag` is set, the file's URL.
        stem: String,
        /// The body's `ETag`, if the cache key must be derived from it.
        etag: Option<String>,
        /// The body's expected length in bytes.
        len: Option<u64>,
        /// Whether another cache entry points to this body, which suggests that the body was once stored. If such a body is missing from a
        /// cache that has been full, the probe reports the body as evicted.
        is_named: bool,
    },
}

/// What a [`Probe`] has found.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ProbeResult {
    /// Whether a response with the status 200 is stored.
    pub is_found: bool,
    /// The body length in bytes. For an entry that only points to a shared body, the length of that body.
    pub len: Option<u64>,
    /// The number of the body's bytes that this cache has.
    pub stored_bytes: u64,
    /// Whether eviction is the presumed cause if data is missing. The flag may be set even if nothing is missing.
    pub was_evicted: bool,
    /// When a 404 or 410 was stored in place of the response, in Unix milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gone_ms: Option<u64>,
    /// Metadata from the response's headers. `None` for [`Probe::Body`], or if the response was not found.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub head: Option<Box<ProbedHead>>,
    /// The slices that this cache holds. Set only if the body is spread across cluster members.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) slices: Option<Box<SliceSet>>,
}

/// The metadata of a stored response that the artifact inventory needs.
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
    /// Estimates the probe's size in JSON. The result is an upper bound unless the key needs many escapes.
    pub fn estimated_json_len(&self) -> usize {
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

    /// Merges two caches' results for the same file. Returns the more complete or newer result, with the slices of both.
    #[must_use]
    pub fn merge(self, other: Self) -> Self {
        let rank = |result: &Self| {
            (result.is_whole(), result.is_found, result.stored_bytes, result.stored_ms())
        };
        let was_evicted = self.was_evicted || other.was_evicted;
        let gone_ms = self.gone_ms.max(other.gone_ms);
        // For a body spread across members, prefer the newer version even if it looks less complete, because each member may hold only a
        // few of its slices.
        let is_better = if self.slices.is_some()
            && other.slices.is_some()
            && self.stored_ms() != other.stored_ms()
        {
            other.stored_ms() > self.stored_ms()
        } else {
            rank(&other) > rank(&self)
        };
        let (mut best, worse) = if is_better { (other, self) } else { (self, other) };
        if let Some((slices, other_slices)) = best.slices.as_mut().zip(worse.slices) {
            slices.merge(&other_slices);
            best.stored_bytes = slices.bytes();
        }
        Self { was_evicted, gone_ms, ..best }
    }

    /// Returns when the response was stored, in Unix milliseconds, or 0 if the probe read no headers.
    pub fn stored_ms(&self) -> u64 {
        self.head.as_ref().map_or(0, |head| head.stored_ms)
    }

    /// Returns when the service sent the response, in Unix milliseconds, or 0 if the probe read no headers.
    pub fn sent_ms(&self) -> u64 {
        self.head.as_ref().map_or(0, |head| head.sent_ms)
    }

    /// Returns the response body, if a [`Probe::Document`] has read it.
    pub fn text(&self) -> Option<&str> {
        self.head.as_ref()?.text.as_deref()
    }
}

impl StoredKey {
    /// The response's URL, which is the key up to its first `#`.
    pub fn url(&self) -> &str {
        ResponseKey::parse(&self.key).url
    }

    /// The key prefix that all cache entries for this file share.
    pub fn stem(&self) -> &str {
        ResponseKey::parse(&self.key).stem
    }

    /// The prefix that all URLs of the key's service share.
    pub fn root(&self) -> &str {
        self.url().get(..self.base).unwrap_or_default()
    }

    /// Returns the path and query of the key's URL, relative to the service's base URL.
    pub fn target(&self) -> &str {
        self.url().get(self.base..).unwrap_or_default()
    }

    /// The host, path and query by which a client requests this key's response.
    pub fn place(&self) -> UpstreamLocation {
        place_of(self.url(), self.base, self.is_elsewhere)
    }

    /// Returns whether the key refers to a whole response, a shared body, or an entry that points to a shared body.
    pub fn form(&self) -> KeyForm {
        ResponseKey::parse(&self.key).form
    }
}
