//! Makes space: evicts objects, copies those that stay, and removes parts without an object.
mod allowance;
mod evacuate;
mod headers;
mod kept;
mod order;
pub(crate) mod orphans;
mod owners;
pub mod policy;
pub(crate) mod reclaim;
mod survey;
mod turn;
mod unpin;

use std::sync::Arc;

use crate::durable::queue::Committer;
use crate::read::ReadSide;
use crate::state::catalog::Catalog;
use crate::state::disk::Disk;

/// What the threads that make space may touch. They store no object, so they never wait for space themselves.
#[derive(Debug)]
pub(crate) struct Eviction {
    pub(crate) disk: Arc<Disk>,
    pub(crate) catalog: Arc<Catalog>,
    pub(crate) reads: Arc<ReadSide>,
    pub(crate) committer: Arc<Committer>,
}
