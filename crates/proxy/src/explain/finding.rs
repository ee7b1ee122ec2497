//! [`RequestFinding`]: the facts from which an operator's explanation is written. Members send them to each other as JSON.
use http::HeaderMap;
use serde::{Deserialize, Serialize};

use crate::reason::Reason;
use crate::reason::refusals::Refusal;
use crate::reason::served::Served;

/// What a `GET` would get now.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct RequestFinding {
    /// How it would be answered, if the origin answers as it did last time.
    pub served: Served,
    /// Why it would not be a fresh hit.
    pub reason: Option<Reason>,
    /// The response that fits the request.
    pub stored: Option<StoredFacts>,
    /// Its fields, if it is on this node.
    #[serde(skip)]
    pub(super) fields: HeaderMap,
    /// The fields by which the stored responses for the URL vary.
    pub varies_by: Vec<String>,
    /// The last response, if it was not stored.
    pub last: Option<Refusal>,
    /// Why the node would not ask the origin.
    pub error: Option<String>,
    /// The member of the cluster that owns the response, if that is another one.
    pub owner: Option<OwnerFacts>,
    /// The length of the largest body that the route stores.
    pub max_object: u64,
    /// The largest value that this limit could have without a larger cache.
    pub largest_possible: u64,
    /// Whether the response, or a slice of it, has probably been evicted.
    #[serde(default)]
    pub(super) was_evicted: bool,
}

impl RequestFinding {
    /// Whether the request is no hit because of an eviction.
    pub fn is_evicted(&self) -> bool {
        let is_absent = matches!(self.reason, Some(Reason::NotYetStored | Reason::MissingSlice));
        self.was_evicted && (is_absent || self.served == Served::Failed)
    }

    /// Whether the origin is asked only because of a soft purge.
    pub fn follows_soft_purge(&self) -> bool {
        self.reason == Some(Reason::Expired)
            && self.stored.as_ref().is_some_and(|stored| stored.is_soft_purged)
    }
}

/// Another member of the cluster.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct OwnerFacts {
    /// Its name.
    pub name: String,
    /// Whether the finding is that member's. If not, this member has a copy, or the owner gave no answer.
    pub has_answered: bool,
}

/// A response in the cache, or on its way there.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct StoredFacts {
    /// Its status.
    pub status: u16,
    /// The length of the body. `None`: it is not known yet.
    pub len: Option<u64>,
    /// Its age in seconds.
    pub age_s: u64,
    /// The age at which it becomes stale. `None`: it is one of the node's own objects, and does not expire.
    pub lifetime_s: Option<u64>,
    /// The directive, field or setting that the lifetime comes from.
    pub lifetime_source: String,
    /// Whether it may be used without the origin.
    pub is_fresh: bool,
    /// Whether it is stale only because of a soft purge.
    pub is_soft_purged: bool,
    /// Its `ETag`.
    pub etag: Option<String>,
    /// Its `Last-Modified`.
    pub last_modified: Option<String>,
    /// Its `Cache-Control`.
    pub cache_control: Option<String>,
    /// The digest that a mirror was promised for the body.
    pub digest: Option<String>,
    /// Set if the body is stored in slices.
    pub slices: Option<SliceCount>,
}

/// How much of a sliced body is stored.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct SliceCount {
    /// The slices in the cache.
    pub stored: u64,
    /// Those of the whole body.
    pub total: u64,
}
