//! [`ReadSide`], what readers share.
use std::sync::Arc;
use std::time::Instant;

use super::joined::JoinedMaps;
use super::kept::Kept;
use super::pressure::Pressure;
use crate::state::catalog::Catalog;
use crate::state::disk::Disk;
use crate::zero_copy::ZeroCopyManager;

/// Finds and reads objects. It has no way to the journal, so a reader changes nothing that survives a restart.
#[derive(Debug)]
pub(crate) struct ReadSide {
    pub(crate) disk: Arc<Disk>,
    pub(crate) catalog: Arc<Catalog>,
    pub(crate) zero_copy: ZeroCopyManager,
    pub(crate) joined: JoinedMaps,
    pub(super) kept: Kept,
    pub(super) pressure: Pressure,
    /// Objects of up to this many bytes are verified whole when they are opened.
    pub(super) verify_ahead: u64,
    /// When the cache was opened.
    opened: Instant,
}

impl ReadSide {
    pub(crate) fn new(
        disk: Arc<Disk>,
        catalog: Arc<Catalog>,
        zero_copy: ZeroCopyManager,
        verify_ahead: u64,
        opened: Instant,
    ) -> Self {
        let (joined, kept, pressure) = Default::default();
        Self { disk, catalog, zero_copy, joined, kept, pressure, verify_ahead, opened }
    }

    /// Milliseconds from the opening of the cache to `then`.
    pub(crate) fn up_ms(&self, then: Instant) -> u64 {
        u64::try_from(then.saturating_duration_since(self.opened).as_millis()).unwrap_or(u64::MAX)
    }
}
