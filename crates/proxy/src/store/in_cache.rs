//! Lets clients read the already written part of a body that is still being stored.
use std::time::Duration;

use straightway_arrival::{Copying, Written};
use straightway_cache::{DiskWatch, Following};

/// Reads an object from the cache while it is being stored.
#[derive(Debug, Clone)]
pub struct PendingObjectReader {
    pub(crate) following: Following,
    pub(super) watch: DiskWatch,
    pub(super) timeout: Duration,
}

impl Written for PendingObjectReader {
    fn copy(&self, at: u64, max_len: usize) -> Copying {
        let Self { following, watch, timeout } = self.clone();
        Box::pin(async move {
            watch.limit(timeout, || following.copy(at, max_len)).await.unwrap_or_else(|error| {
                tracing::debug!(%error, at, "an object cannot be read while it is being stored");
                None
            })
        })
    }
}
