//! Answers the artifact inventory's queries about this node's cache. The queries may come from another member, and use blocking I/O.
mod local;
mod question;

pub use local::{LocalCache, address_of};
pub use question::{
    CacheQuery, CacheQueryResponse, InventoryError, Probe, ProbeResult, ProbedHead, RepositoryKeys,
    StoredKey,
};

pub use crate::mirror::pulls::{LATEST_CLIENTS, PullClient, PullCoverage, PullStats, PullTable};

pub use crate::key::KeyForm;
