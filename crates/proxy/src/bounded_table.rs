//! [`BoundedTable`]: recent facts about keys that clients choose, in bounded memory.
use std::hash::{BuildHasher as _, Hash, RandomState};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use quick_cache::unsync::{Cache, DefaultLifecycle};
use quick_cache::{DefaultHashBuilder, OptionsBuilder, UnitWeighter};
use tokio::time::Instant;

/// A map of at most `MAX` values and their insertion times, indexed by a keyed 64-bit hash of the key. Memory is allocated on demand.
#[derive(Debug)]
pub(crate) struct BoundedTable<V, const MAX: usize> {
    hasher: RandomState,
    /// Lets readers of an empty table skip the hash and the lock, because most tables are empty most of the time.
    is_empty: AtomicBool,
    entries: Mutex<Cache<u64, (V, Instant)>>,
}

impl<V, const MAX: usize> Default for BoundedTable<V, MAX> {
    fn default() -> Self {
        // Reserve half of the table for new values. With the library's default of 3 %, outdated values could occupy nearly all of it.
        let mut options = OptionsBuilder::new();
        options.weight_capacity(MAX as u64);
        let entries = options.hot_allocation(0.5).ghost_allocation(0.0).build().map_or_else(
            |_| Cache::new(MAX),
            |options| {
                let hasher = DefaultHashBuilder::default();
                let lifecycle = DefaultLifecycle::default();
                Cache::with_options(options, UnitWeighter, hasher, lifecycle)
            },
        );
        Self { hasher: RandomState::new(), is_empty: true.into(), entries: entries.into() }
    }
}

impl<V: Clone, const MAX: usize> BoundedTable<V, MAX> {
    /// The value of a key, and the time since it was inserted.
    pub(crate) fn get(&self, key: impl Hash) -> Option<(V, Duration)> {
        let hash = self.hash_unless_empty(key)?;
        self.entries
            .lock()
            .get(&hash)
            .map(|(value, inserted_at)| (value.clone(), inserted_at.elapsed()))
    }

    pub(crate) fn insert(&self, key: impl Hash, value: V) {
        let hash = self.hasher.hash_one(key);
        let mut entries = self.entries.lock();
        entries.insert(hash, (value, Instant::now()));
        self.is_empty.store(false, Ordering::Relaxed);
    }

    /// Returns the value of a key if `is_valid` accepts it and its age. Otherwise replaces it with the default, which callers that race share.
    pub(crate) fn get_or_renew(
        &self,
        key: impl Hash,
        is_valid: impl FnOnce(&V, Duration) -> bool,
    ) -> V
    where
        V: Default,
    {
        let hash = self.hasher.hash_one(key);
        let mut entries = self.entries.lock();
        if let Some((value, inserted_at)) = entries.get(&hash)
            && is_valid(value, inserted_at.elapsed())
        {
            return value.clone();
        }
        let value = V::default();
        entries.insert(hash, (value.clone(), Instant::now()));
        self.is_empty.store(false, Ordering::Relaxed);
        value
    }

    /// The hash of a key, for [`Self::touch`].
    pub(crate) fn hash_of(&self, key: impl Hash) -> u64 {
        self.hasher.hash_one(key)
    }

    /// Marks the value with this hash as used, so that it outlasts unused values.
    pub(crate) fn touch(&self, hash: u64) {
        self.entries.lock().get(&hash);
    }

    pub(crate) fn remove(&self, key: impl Hash) -> Option<V> {
        let hash = self.hash_unless_empty(key)?;
        let mut entries = self.entries.lock();
        let (_, (value, _)) = entries.remove(&hash)?;
        self.is_empty.store(entries.is_empty(), Ordering::Relaxed);
        Some(value)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.is_empty.load(Ordering::Relaxed)
    }

    fn hash_unless_empty(&self, key: impl Hash) -> Option<u64> {
        (!self.is_empty()).then(|| self.hasher.hash_one(key))
    }
}

impl<T, const MAX: usize> BoundedTable<Weak<T>, MAX> {
    /// Returns the value that another caller still holds for this key, or else a new one. `make` must not use the table.
    pub(crate) fn share(&self, key: impl Hash, make: impl FnOnce() -> T) -> Arc<T> {
        let hash = self.hasher.hash_one(key);
        let mut entries = self.entries.lock();
        entries.get(&hash).and_then(|(value, _)| value.upgrade()).unwrap_or_else(|| {
            let value = Arc::new(make());
            entries.insert(hash, (Arc::downgrade(&value), Instant::now()));
            self.is_empty.store(false, Ordering::Relaxed);
            value
        })
    }
}
