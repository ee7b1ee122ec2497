//! [`CentreFile`]: persists which origins are other Straightway nodes, because they may be unreachable after a reload or restart.
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::replace::{read_json_or_default, replace_file};
use super::timed::DISK_TIMEOUT;

/// Maximum number of upstream Straightway nodes to remember. Only configured origins are recorded.
const MAX_CENTRES: usize = 1024;

/// A persistent map from origin URL to public address, for origins that are themselves Straightway nodes (centres).
#[derive(Debug, Default)]
pub(crate) struct CentreFile {
    addresses: Mutex<BTreeMap<String, String>>,
    /// The file's path, locked during a write. If `None`, the entries are held only in memory.
    path: Mutex<Option<PathBuf>>,
}

impl CentreFile {
    /// Reads the file at `path`. A damaged file counts as empty, because each upstream node is detected again when it responds.
    pub(super) async fn open(path: PathBuf) -> Self {
        let consequence = "origins that are nodes are only recognized once they respond";
        let addresses = Mutex::new(read_json_or_default(&path, consequence).await);
        Self { addresses, path: Mutex::new(Some(path)) }
    }

    pub(crate) fn addresses(&self) -> BTreeMap<String, String> {
        self.addresses.lock().clone()
    }

    /// Sets the public address of `origin`, or removes it if `public_url` is `None`. Rewrites the file if the entry has changed.
    pub(crate) async fn set(self: &Arc<Self>, origin: String, public_url: Option<String>) {
        if self.change(origin, public_url) {
            let file = self.clone();
            drop(timeout(DISK_TIMEOUT, spawn_blocking(move || file.write())).await);
        }
    }

    fn change(&self, origin: String, public_url: Option<String>) -> bool {
        let mut addresses = self.addresses.lock();
        let is_changed = addresses.remove(&origin) != public_url;
        if addresses.len() >= MAX_CENTRES {
            addresses.pop_first();
        }
        addresses.extend(public_url.map(|public_url| (origin, public_url)));
        is_changed
    }

    fn write(&self) {
        // Wait for the lock with a timeout, so that blocked threads do not pile up behind a stalled disk.
        let Some(path_guard) = self.path.try_lock_for(DISK_TIMEOUT) else { return };
        let Some(path) = path_guard.as_deref() else { return };
        let text = serde_json::to_vec(&self.addresses()).unwrap_or_default();
        if let Err(error) = replace_file(path, &text) {
            tracing::warn!(%error, "the list of origins that are nodes is not saved; check --data-dir");
        }
    }
}
