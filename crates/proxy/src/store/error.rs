//! [`StoreError`]: why the store cannot list or change its responses.
use straightway_cache::CacheError;
use thiserror::Error;
use tokio::task::JoinError;

/// Why the store cannot list or change its responses.
#[derive(Debug, Error)]
pub enum StoreError {
    /// The cache has failed, or its disk does not answer.
    #[error(transparent)]
    Cache(#[from] CacheError),
    /// The cache is still rebuilding its key list after a crash.
    #[error("the cache is still collecting its keys after a crash; try again later")]
    KeysIncomplete,
    /// The disk failed while the keys were being listed.
    #[error("the keys of the cache cannot be read; check its disk")]
    KeysUnreadable,
    /// The object with this key was removed or replaced during the operation, or cannot be read.
    #[error("the stored object {0:?} is gone or cannot be read; try again")]
    Unreadable(String),
    /// The response with this key cannot be spread across members, because it is not sliced or its metadata could not be updated.
    #[error("the response {0:?} could not be divided among the members, so all of it stays")]
    NotStriped(String),
    /// The task that reads the disk was cancelled or has panicked.
    #[error("the reading of the cache was interrupted; try again")]
    Interrupted(#[from] JoinError),
}
