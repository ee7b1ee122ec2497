//! [`KeyLocks`]: lets the tasks that read and then replace the object of a key take turns.
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};

use tokio::sync::{Mutex, MutexGuard};

/// Keys that can be changed at a time.
const LOCKS: usize = 256;

/// Keys share locks, so a task must hold only one of them.
#[derive(Debug)]
pub(super) struct KeyLocks(Box<[Mutex<()>]>);

impl Default for KeyLocks {
    fn default() -> Self {
        Self((0..LOCKS).map(|_| Mutex::new(())).collect())
    }
}

impl KeyLocks {
    pub(super) async fn lock(&self, key: &str) -> MutexGuard<'_, ()> {
        let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(key);
        self.0[usize::try_from(hash % LOCKS as u64).unwrap_or_default()].lock().await
    }
}
