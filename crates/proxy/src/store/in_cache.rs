//! Lets the readers of an arriving body read what the cache has of it.
use straightway_arrival::{Copying, Written};
use straightway_cache::Following;

/// Reads an object from the cache while it is being stored.
#[derive(Debug)]
pub struct InCache(pub Following);

impl Written for InCache {
    fn copy(&self, at: u64, most: usize) -> Copying {
        let following = self.0.clone();
        Box::pin(async move {
            following.copy(at, most).await.unwrap_or_else(|error| {
                tracing::debug!(%error, at, "an object cannot be read while it is being stored");
                None
            })
        })
    }
}
