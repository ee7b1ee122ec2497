//! Answers the artifact inventory's queries about this node's cache. The queries may come from another member, and use blocking I/O.
mod local;
mod question;

pub use local::{LocalCache, address_of};
pub use question::{
    CacheAnswer, CacheQuestion, HeldKeys, InventoryError, Probe, ProbeResult, ProbedHead, StoredKey,
};

pub use crate::mirror::pulls::{PullClient, PullCount, PullCoverage, PullTable};

pub use crate::key::KeyForm;
