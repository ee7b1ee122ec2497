//! Makes space: evicts objects, copies those that stay, and removes parts without an object.
mod evacuate;
pub(crate) mod orphans;
pub mod policy;
pub(crate) mod reclaim;
