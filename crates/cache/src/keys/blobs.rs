//! The interfaces that the key index needs from the cache: blob storage and object lookups.
use std::io;

/// Maximum size in bytes of a blob, the unit in which the key index is stored.
pub(crate) const MAX_BLOB_BYTES: usize = 1 << 20;

/// Persistent storage for the key index. Blobs are identified by number, hold at most [`MAX_BLOB_BYTES`], and are never evicted.
pub(crate) trait BlobStore: Sync {
    /// Stores a blob, or replaces the one with the same number. After an error or a crash, the earlier blob is
    /// unchanged. When this returns, the blob survives a crash.
    fn write(&self, number: u64, bytes: &[u8]) -> io::Result<()>;

    /// Fills `buffer` from blob `number`, starting at `offset`. Fails with [`io::ErrorKind::NotFound`] if the blob does not exist.
    fn read(&self, number: u64, offset: usize, buffer: &mut [u8]) -> io::Result<()>;

    /// Removes a blob. Returns `false` if the blob did not exist.
    fn remove(&self, number: u64) -> io::Result<bool>;
}

/// Lets the key index check, by key hash, which objects still exist in the cache.
pub(crate) trait ObjectLookup: Sync {
    fn hash(&self, key: &str) -> u64;

    /// Whether the cache's hash index contains the object. Must be true before the object is passed to [`super::KeyIndex::add`].
    fn exists(&self, hash: u64) -> bool;

    /// The approximate number of objects.
    fn count(&self) -> u64;

    /// Makes all object removals so far durable. Must be called before the sorted key index forgets the removed keys. A crash could
    /// otherwise bring back an object whose key is no longer in that index.
    fn settle(&self) -> io::Result<()>;
}

#[cfg(test)]
pub(crate) mod memory {
    //! In-memory test doubles for blob storage and object lookups, with injectable write failures.
    use std::collections::{BTreeMap, BTreeSet};
    use std::hash::{DefaultHasher, Hash, Hasher};

    use parking_lot::Mutex;

    use super::*;

    #[derive(Debug)]
    pub(crate) struct MemoryBlobs {
        pub(crate) blobs: Mutex<BTreeMap<u64, Vec<u8>>>,
        /// The number of writes and removals that will still succeed. Once it reaches 0, every write and removal fails.
        pub(crate) changes_left: Mutex<usize>,
        /// Number of blobs that fit.
        pub(crate) room: Mutex<usize>,
        /// Bytes read so far.
        pub(crate) read_bytes: Mutex<usize>,
    }

    impl Default for MemoryBlobs {
        fn default() -> Self {
            let [changes_left, room] = [usize::MAX; 2].map(Mutex::new);
            Self { blobs: Mutex::default(), changes_left, room, read_bytes: Mutex::default() }
        }
    }

    impl MemoryBlobs {
        fn change(&self) -> io::Result<()> {
            let mut left = self.changes_left.lock();
            *left = left.checked_sub(1).ok_or(io::ErrorKind::StorageFull)?;
            Ok(())
        }
    }

    impl BlobStore for MemoryBlobs {
        fn write(&self, number: u64, bytes: &[u8]) -> io::Result<()> {
            assert!(bytes.len() <= MAX_BLOB_BYTES, "{} bytes", bytes.len());
            self.change()?;
            let mut blobs = self.blobs.lock();
            if blobs.len() >= *self.room.lock() && !blobs.contains_key(&number) {
                return Err(io::ErrorKind::StorageFull.into());
            }
            blobs.insert(number, bytes.to_vec());
            Ok(())
        }

        fn read(&self, number: u64, offset: usize, buffer: &mut [u8]) -> io::Result<()> {
            *self.read_bytes.lock() += buffer.len();
            let blobs = self.blobs.lock();
            let blob = blobs.get(&number).ok_or(io::ErrorKind::NotFound)?;
            let found = blob.get(offset..offset + buffer.len());
            buffer.copy_from_slice(found.ok_or(io::ErrorKind::UnexpectedEof)?);
            Ok(())
        }

        fn remove(&self, number: u64) -> io::Result<bool> {
            self.change()?;
            Ok(self.blobs.lock().remove(&number).is_some())
        }
    }

    #[derive(Debug, Default)]
    pub(crate) struct MemoryObjects {
        pub(crate) hashes: Mutex<BTreeSet<u64>>,
        pub(crate) settled: Mutex<usize>,
    }

    impl ObjectLookup for MemoryObjects {
        fn hash(&self, key: &str) -> u64 {
            let mut hasher = DefaultHasher::new();
            key.hash(&mut hasher);
            hasher.finish()
        }

        fn exists(&self, hash: u64) -> bool {
            self.hashes.lock().contains(&hash)
        }

        fn count(&self) -> u64 {
            self.hashes.lock().len() as u64
        }

        fn settle(&self) -> io::Result<()> {
            *self.settled.lock() += 1;
            Ok(())
        }
    }
}
