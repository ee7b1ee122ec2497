//! Helpers of the cache's tests: a cache in a scratch folder, and bodies whose bytes depend on seed and offset.
#![allow(unreachable_pub, reason = "a module of each test binary")]
#![allow(dead_code, reason = "each test binary uses its own part of this module")]
use std::io::Read;
use std::net::{TcpListener, TcpStream};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use bytes::Bytes;
use straightway_cache::{CacheBuilder, CacheError, RawDiskCache};
use straightway_testing::random_bytes;
use tempfile::TempDir;

pub const KIB: usize = 1024;
pub const MIB: usize = 1024 * KIB;

/// Timeout for events that are certain to happen. Generous, because the machine and its disk may be busy.
pub const PATIENCE: Duration = Duration::from_mins(1);

/// A scratch folder beside the sources, so that the file lies on a real file system and not on tmpfs.
pub struct Scratch {
    dir: TempDir,
}

impl Scratch {
    pub fn new() -> Self {
        let here = PathBuf::from(env!("CARGO_TARGET_TMPDIR"));
        Self { dir: TempDir::new_in(here).expect("a scratch folder") }
    }

    pub fn path(&self) -> PathBuf {
        self.dir.path().join("test.cache")
    }

    /// Stores wait up to [`PATIENCE`] for space, because freeing space needs a flush, and a shorter limit would assert the speed of the
    /// disk. A store that never gets space still fails. Tests of the limit itself set their own `pin_wait`.
    pub fn builder(&self, size: usize) -> CacheBuilder {
        RawDiskCache::builder(self.path()).size(size as u64).pin_wait(PATIENCE)
    }

    pub async fn cache(&self, size: usize) -> RawDiskCache {
        self.builder(size).open().await.expect("the cache opens")
    }

    /// As [`Self::cache`], after one of this file was closed: a write of an upload that was given up holds the file
    /// until the device is done with it.
    pub async fn reopened(&self, size: usize) -> RawDiskCache {
        let deadline = Instant::now() + PATIENCE;
        loop {
            match self.builder(size).open().await {
                Err(CacheError::InUse { .. }) if Instant::now() < deadline => {
                    tokio::task::yield_now().await;
                }
                opened => return opened.expect("the cache opens"),
            }
        }
    }
}

/// Waits until there are no pins. After the test has released its own, the cache's threads may still pin objects that
/// they move, and writes of an abandoned upload their segment. A leaked pin stays forever.
pub async fn nothing_is_pinned(cache: &RawDiskCache) {
    only_pinned(cache, 0).await;
}

/// As [`nothing_is_pinned`], while the test itself holds `pins` pins.
pub async fn only_pinned(cache: &RawDiskCache, pins: u64) {
    let deadline = Instant::now() + PATIENCE;
    while cache.zero_copy_stats().await.pins_held != pins {
        assert!(Instant::now() < deadline, "{:?}", cache.zero_copy_stats().await);
        tokio::task::yield_now().await;
    }
}

/// Incompressible bytes, different for each seed and offset.
pub fn body(seed: u64, len: usize) -> Bytes {
    Bytes::from(random_bytes(seed, len))
}

/// Both ends of a connection.
pub fn socket_pair() -> (TcpStream, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let client = TcpStream::connect(listener.local_addr().expect("an address")).expect("connected");
    (client, listener.accept().expect("accepted").0)
}

/// All bytes that arrive until the peer closes the connection.
pub fn to_the_end(mut socket: TcpStream) -> Vec<u8> {
    let mut bytes = Vec::new();
    socket.set_read_timeout(Some(PATIENCE)).expect("the limit is set");
    socket.read_to_end(&mut bytes).expect("read to the end");
    bytes
}
