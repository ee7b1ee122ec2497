//! [`KeyLocks`]: serializes read-modify-write operations on each cache key.
use std::collections::HashMap;
use std::sync::{Arc, Weak};

use tokio::sync::{Mutex, OwnedMutexGuard};

/// Holds the lock of a key until it is dropped.
pub(crate) type KeyLockGuard = OwnedMutexGuard<()>;

/// A separate async lock for each cache key. Keys never share a lock, because it may be held while a large body is copied.
#[derive(Debug, Default)]
pub(super) struct KeyLocks(parking_lot::Mutex<HashMap<String, Weak<Mutex<()>>>>);

impl KeyLocks {
    pub(super) async fn lock(&self, key: &str) -> KeyLockGuard {
        self.lock_of(key).lock_owned().await
    }

    fn lock_of(&self, key: &str) -> Arc<Mutex<()>> {
        let mut locks = self.0.lock();
        if let Some(lock) = locks.get(key).and_then(Weak::upgrade) {
            return lock;
        }
        if locks.len() == locks.capacity() {
            locks.retain(|_, lock| lock.strong_count() > 0);
        }
        let lock = Arc::default();
        locks.insert(key.to_owned(), Arc::downgrade(&lock));
        lock
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn a_turn_holds_up_only_its_own_key_and_ended_ones_take_no_memory() {
        let locks = KeyLocks::default();
        let turn = locks.lock("held").await;
        for number in 0..10_000 {
            drop(locks.lock(&number.to_string()).await);
        }
        assert!(locks.0.lock().capacity() < 100);
        assert!(locks.lock("held").now_or_never().is_none());
        drop(turn);
        drop(locks.lock("held").await);
    }
}
