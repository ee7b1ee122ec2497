//! [`RequestPrediction`]: the facts from which an operator's explanation is written. Members send them to each other as JSON.
use http::HeaderMap;
use serde::{Deserialize, Serialize};

use crate::reason::Reason;
use crate::reason::refusals::UnstoredResponse;
use crate::reason::served::ProxyCacheOutcome;

/// A prediction of how the node would answer a `GET` now.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct RequestPrediction {
    /// How the request would be answered, if the origin answers as it did last time.
    pub served: ProxyCacheOutcome,
    /// Why the request would not be a fresh hit.
    pub reason: Option<Reason>,
    /// The cached response that matches the request, whether fresh or stale.
    pub stored: Option<StoredResponseInfo>,
    /// The header fields of the stored response, if it is on this node.
    #[serde(skip)]
    pub(super) fields: HeaderMap,
    /// The header names listed in `Vary` by the URL's stored responses.
    pub varies_by: Vec<String>,
    /// The origin's last response for this URL, if the cache did not store it.
    pub last: Option<UnstoredResponse>,
    /// The error message if the request would fail or be denied without reaching the origin.
    pub error: Option<String>,
    /// The cluster member that owns the response. `None` if this node is the owner or is not in a cluster.
    pub owner: Option<OwnerInfo>,
    /// The length of the largest body that the route stores.
    pub max_object: u64,
    /// The largest value that `max_object` could have without a larger cache.
    pub largest_possible: u64,
    /// Whether the response, or a slice of it, has probably been evicted.
    #[serde(default)]
    pub(super) was_evicted: bool,
}

impl RequestPrediction {
    /// Whether the request would miss because the response, or a slice of it, was evicted.
    pub fn is_evicted(&self) -> bool {
        let is_absent = matches!(self.reason, Some(Reason::NotYetStored | Reason::MissingSlice));
        self.was_evicted && (is_absent || self.served == ProxyCacheOutcome::Failed)
    }

    /// Whether the origin is asked only because of a soft purge.
    pub fn follows_soft_purge(&self) -> bool {
        self.reason == Some(Reason::Expired)
            && self.stored.as_ref().is_some_and(|stored| stored.is_soft_purged)
    }
}

/// The other member of the cluster that owns a response.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct OwnerInfo {
    /// The member's name.
    pub name: String,
    /// Whether the prediction came from the owner. False if this member has its own copy, or if the owner did not respond.
    pub has_answered: bool,
}

/// Describes a response that is cached or still being downloaded into the cache.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct StoredResponseInfo {
    /// The response's status code.
    pub status: u16,
    /// The length of the body in bytes, or `None` if it is not known yet.
    pub len: Option<u64>,
    /// The response's age in seconds.
    pub age_s: u64,
    /// The age in seconds at which the response becomes stale. `None` for an uploaded object that never expires.
    pub lifetime_s: Option<u64>,
    /// The directive, field or setting that the lifetime comes from.
    pub lifetime_source: String,
    /// Whether the response may be used without the origin.
    pub is_fresh: bool,
    /// Whether the response is stale only because of a soft purge.
    pub is_soft_purged: bool,
    /// The response's `ETag`.
    pub etag: Option<String>,
    /// The response's `Last-Modified`.
    pub last_modified: Option<String>,
    /// The response's `Cache-Control`.
    pub cache_control: Option<String>,
    /// The digest that the body must have, according to the mirrored service.
    pub digest: Option<String>,
    /// The commit under which the body is stored, if this is the name entry of a hub's file with only a Xet hash.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub commit: Option<String>,
    /// Set if the body is stored in slices.
    pub slices: Option<SliceCount>,
}

/// How much of a sliced body is stored.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct SliceCount {
    /// The number of slices in the cache.
    pub stored: u64,
    /// The number of slices of the whole body.
    pub total: u64,
}
