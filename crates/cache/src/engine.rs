//! [`Engine`], the components of an open cache. Each component holds only its dependencies, and has no reference to the engine.
//!
//! ```text
//! purging -> listing -> writes -> reads -> catalog, disk
//!            eviction ----------> reads
//!            durable  -------------------> catalog, disk       runs the committer, to which the others hand changes
//! ```
use std::sync::Arc;

use crate::durable::DurableState;
use crate::durable::queue::Committer;
use crate::error::CacheError;
use crate::evict::EvictionContext;
use crate::io::pool::BlockingPool;
use crate::list::ListContext;
use crate::purge::PurgeContext;
use crate::read::ReadContext;
use crate::segment::reserve::SegmentAllocator;
use crate::state::catalog::Catalog;
use crate::state::disk::Disk;
use crate::write::WriteContext;
use crate::write::keeps::KeepRecords;

/// The parts of an open cache.
#[derive(Debug)]
pub(crate) struct Engine {
    pub(crate) blocking_pool: Arc<BlockingPool>,
    pub(crate) segments: Arc<SegmentAllocator>,
    pub(crate) disk: Arc<Disk>,
    pub(crate) catalog: Arc<Catalog>,
    pub(crate) committer: Arc<Committer>,
    pub(crate) reads: Arc<ReadContext>,
    pub(crate) writes: Arc<WriteContext>,
    pub(crate) durable: Arc<DurableState>,
    pub(crate) listing: Arc<ListContext>,
    pub(crate) eviction: Arc<EvictionContext>,
    pub(crate) purging: Arc<PurgeContext>,
    pub(crate) keep_records: Arc<tokio::sync::Mutex<KeepRecords>>,
}

impl Engine {
    /// Builds the engine's remaining components from `writes` and `durable`, and loads the keeps (eviction exemptions) from disk. Blocks.
    pub(crate) fn new(writes: WriteContext, durable: DurableState) -> Result<Self, CacheError> {
        let writes = Arc::new(writes);
        let durable = Arc::new(durable);
        let WriteContext { segments, disk, catalog, reads, committer, .. } = &*writes;
        let listing = Arc::new(ListContext {
            key_index: durable.keys.clone(),
            catalog: catalog.clone(),
            reads: reads.clone(),
            writes: writes.clone(),
            durable: durable.clone(),
        });
        let eviction = Arc::new(EvictionContext {
            segments: segments.clone(),
            disk: disk.clone(),
            catalog: catalog.clone(),
            reads: reads.clone(),
            committer: committer.clone(),
        });
        let purging = Arc::new(PurgeContext {
            catalog: catalog.clone(),
            reads: reads.clone(),
            listing: listing.clone(),
            committer: committer.clone(),
        });
        Ok(Self {
            blocking_pool: disk.blocking_pool.clone(),
            segments: segments.clone(),
            disk: disk.clone(),
            catalog: catalog.clone(),
            committer: committer.clone(),
            reads: reads.clone(),
            keep_records: Arc::new(KeepRecords::load(&writes)?.into()),
            writes,
            durable,
            listing,
            eviction,
            purging,
        })
    }
}
