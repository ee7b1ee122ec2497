//! The cache files that this process has locked, so that a refusal can say which process is in the way.
use std::collections::VecDeque;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;

use crate::sys::identity::FileIdentity;

/// Maximum number of paths in [`REFUSED_BY_OWN_LOCK`].
const MAX_REFUSALS: usize = 64;

/// One entry for each [`LockedFile`].
static LOCKED: Mutex<Vec<FileIdentity>> = Mutex::new(Vec::new());
/// The paths whose last refusal was caused by a lock of this process, oldest first. `CacheError::InUse` cannot carry the cause, because
/// callers match on the variant and its fields.
static REFUSED_BY_OWN_LOCK: Mutex<VecDeque<PathBuf>> = Mutex::new(VecDeque::new());

/// Lists a file as locked by this process until it is dropped.
#[derive(Debug)]
pub(crate) struct LockedFile(FileIdentity);

impl LockedFile {
    pub(crate) fn new(identity: FileIdentity) -> Self {
        LOCKED.lock().push(identity);
        Self(identity)
    }
}

impl Drop for LockedFile {
    fn drop(&mut self) {
        let mut locked = LOCKED.lock();
        if let Some(index) = locked.iter().position(|identity| *identity == self.0) {
            locked.swap_remove(index);
        }
    }
}

pub(crate) fn is_locked_here(identity: FileIdentity) -> bool {
    LOCKED.lock().contains(&identity)
}

/// Records why the file at `path` could not be locked, for [`describe_refusal`].
pub(crate) fn record_refusal(path: &Path, is_own_lock: bool) {
    let mut refused = REFUSED_BY_OWN_LOCK.lock();
    refused.retain(|earlier| earlier != path);
    if is_own_lock {
        if refused.len() == MAX_REFUSALS {
            refused.pop_front();
        }
        refused.push_back(path.to_path_buf());
    }
}

/// The cause of the last refusal of `path`, and its remedy.
pub(crate) fn describe_refusal(path: &Path) -> &'static str {
    if REFUSED_BY_OWN_LOCK.lock().iter().any(|refused| refused == path) {
        "is still open in this program, which holds the cache, or a body, an object or a writer from it; drop those first, \
         or name another file"
    } else {
        "is in use by another process; stop it, or name another file"
    }
}
