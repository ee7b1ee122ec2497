//! Makes space: evicts objects, copies those that stay, and removes parts without an object.
//!
//! A writer wakes the eviction thread (`reclaim.rs`) when free regions are scarce or the index is nearly full. `order.rs` chooses a
//! segment. `turn.rs` gives the segment a second chance or selects its surviving objects, and `evacuate.rs` copies the survivors out.
//!
//! The journal record that frees a segment is flushed before the evicted objects leave the index. Otherwise a crash could bring back an
//! evicted object after a newer version was stored. The segment can be reused once its last pin is released.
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
use crate::read::ReadContext;
use crate::segment::reserve::SegmentAllocator;
use crate::state::catalog::Catalog;
use crate::state::disk::Disk;

/// The cache components that the eviction threads use. These threads store no new objects, so they never wait for free space.
#[derive(Debug)]
pub(crate) struct EvictionContext {
    pub(crate) segments: Arc<SegmentAllocator>,
    pub(crate) disk: Arc<Disk>,
    pub(crate) catalog: Arc<Catalog>,
    pub(crate) reads: Arc<ReadContext>,
    pub(crate) committer: Arc<Committer>,
}
