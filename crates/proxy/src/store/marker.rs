//! A marker file that exists while an acknowledged purge is not yet durable.
//!
//! The cache hides the purged responses, but only until the process exits. A node that finds the marker at startup therefore purges all
//! responses that are not kept (protected from eviction). The file is empty, so that it can be created even on a full disk.
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use straightway_cache::CacheError;
use tokio::sync::{Mutex, watch};

use super::timed::TimedCache;
use crate::boxed;

/// Pause between two attempts to make the purges durable.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// A marker file that exists while acknowledged purges are not yet durable, and the task that retries those purges.
#[derive(Debug)]
pub(super) struct PurgeMarker {
    path: PathBuf,
    state: watch::Sender<PurgeMarkerState>,
}

#[derive(Debug, Default)]
struct PurgeMarkerState {
    /// The number of purges that have failed since all purges were last durable. The retry task runs while this is nonzero.
    failed_purges: usize,
    /// The number of failed purges by prefix, by tag or of everything. Single-key purges are not counted.
    failed_bulk_purges: usize,
    file_exists: bool,
    /// Whether the last attempt to create the marker file failed.
    has_create_failed: bool,
}

/// Tracks whether the node may have missed purges. While it may have, cached responses must not be served (see `missed.rs`).
#[derive(Debug, Default)]
pub(super) struct MissedPurgeTracker {
    /// The number of times that purges may have been missed since the store was last cleaned up. Zero means that responses may be served.
    pub(super) missed_count: AtomicU64,
    /// The path of an empty marker file that records, across a restart, that purges may have been missed.
    pub(super) marker_path: Mutex<Option<PathBuf>>,
}

impl MissedPurgeTracker {
    pub(super) fn open(marker_path: PathBuf) -> Self {
        Self {
            missed_count: u64::from(marker_path.exists()).into(),
            marker_path: Some(marker_path).into(),
        }
    }
}

impl PurgeMarker {
    pub(super) fn new(path: PathBuf) -> Arc<Self> {
        Arc::new(Self { path, state: watch::Sender::default() })
    }

    /// Whether the marker file exists, as left by an earlier process. An I/O error counts as `false`.
    pub(super) fn exists_on_disk(&self) -> bool {
        self.path.exists()
    }

    /// Records that a purge could not be made durable. A background task then creates the marker file, so that a restart cannot bring the
    /// purged responses back. The task removes the file once all purges in `cache` are durable.
    pub(super) fn note_failure(self: &Arc<Self>, cache: &TimedCache) {
        let mut failed_purges = 0;
        self.state.send_modify(|state| {
            state.failed_purges += 1;
            failed_purges = state.failed_purges;
        });
        if failed_purges == 1 {
            boxed::spawn(self.clone().maintain_file(cache.clone()));
        }
    }

    /// Counts a failed prefix or tag purge, and returns the total.
    pub(super) fn count_failed_bulk_purge(&self) -> usize {
        self.state.send_modify(|state| state.failed_bulk_purges += 1);
        self.state.borrow().failed_bulk_purges
    }

    /// Waits until a restart can no longer undo the failed purges, because the marker file exists or the purges have become durable.
    pub(super) async fn wait_until_durable(&self) {
        drop(
            self.state
                .subscribe()
                .wait_for(|state| state.file_exists || state.failed_purges == 0)
                .await,
        );
    }

    /// Waits until the attempt to create the marker file has succeeded or failed. Also returns once all purges are durable, because the
    /// file is then no longer needed.
    pub(super) async fn wait_for_write_attempt(&self) {
        let is_over = |state: &PurgeMarkerState| {
            state.file_exists || state.has_create_failed || state.failed_purges == 0
        };
        drop(self.state.subscribe().wait_for(is_over).await);
    }

    async fn maintain_file(self: Arc<Self>, cache: TimedCache) {
        loop {
            if !self.state.borrow().file_exists {
                self.create().await;
            }
            tokio::time::sleep(RETRY_DELAY).await;
            let seen_failures = self.state.borrow().failed_purges;
            match cache.retry_failed_purges().await {
                Ok(()) => {}
                Err(CacheError::Closed) => return,
                Err(_) => continue,
            }
            // Clear `file_exists` before removing the marker file, so that a purge that fails from now on waits for a new file.
            if self.change_unless_failed(seen_failures, |state| state.file_exists = false) {
                self.remove().await;
                if self.change_unless_failed(seen_failures, |state| {
                    *state = PurgeMarkerState::default();
                }) {
                    return tracing::info!("the overdue purges of responses are durable now");
                }
            }
        }
    }

    /// Applies `change` only if the count of failed purges still equals `seen_failures`, the value that the caller read earlier. Returns
    /// whether `change` was applied.
    fn change_unless_failed(
        &self,
        seen_failures: usize,
        change: fn(&mut PurgeMarkerState),
    ) -> bool {
        self.state.send_if_modified(|state| {
            (state.failed_purges == seen_failures).then(|| change(state)).is_some()
        })
    }

    async fn create(&self) {
        let result = self.with_path(create_durably).await;
        if let Err(error) = &result
            && !self.state.borrow().has_create_failed
        {
            tracing::error!(
                path = %self.path.display(),
                %error,
                "an overdue purge cannot be recorded; if the node stops before its cache file can be written, purge again"
            );
        }
        self.state.send_modify(|state| {
            state.file_exists = result.is_ok();
            state.has_create_failed = result.is_err();
        });
    }

    pub(super) async fn remove(&self) {
        match self.with_path(|path| std::fs::remove_file(path)).await {
            Err(error) if error.kind() != io::ErrorKind::NotFound => tracing::warn!(
                path = %self.path.display(),
                %error,
                "the record of overdue purges was not removed, so the next start purges all responses that are not kept"
            ),
            _ => {}
        }
    }

    async fn with_path(&self, operation: fn(&Path) -> io::Result<()>) -> io::Result<()> {
        let path = self.path.clone();
        tokio::task::spawn_blocking(move || operation(&path)).await?
    }
}

pub(super) fn create_durably(path: &Path) -> io::Result<()> {
    let path = std::path::absolute(path)?;
    path.parent().map_or(Ok(()), std::fs::create_dir_all)?;
    File::create(&path)?.sync_all()?;
    // Sync the folder's parent too, because the folder itself may have just been created.
    path.ancestors().skip(1).take(2).try_for_each(|folder| File::open(folder)?.sync_all())
}
