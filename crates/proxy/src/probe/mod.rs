//! Looks into this node's cache for the inventory of artifacts, which may run on another member. All of it blocks.
mod local;
mod question;

pub use local::{LocalCache, address_of};
pub use question::{
    CacheAnswer, CacheQuestion, HeldKeys, InventoryError, Probe, ProbeResult, ProbedHead, StoredKey,
};

pub use crate::mirror::pulls::{PullClient, PullCount, PullCoverage, PullTable};

pub use crate::key::KeyForm;
