//! The caches behind one interface, each at its best settings.
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use foyer::{
    BlockEngineConfig, DeviceBuilder, FsDeviceBuilder, HybridCache, HybridCacheBuilder,
    HybridCachePolicy,
};
use straightway_cache::RawDiskCache;
use tokio::io::{AsyncWriteExt, Interest};
use tokio::net::TcpStream;

/// cacache's fastest hash. The default, SHA-256, takes most of its time.
const CACACHE_HASH: cacache::Algorithm = cacache::Algorithm::Xxh3;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CacheKind {
    ZeroCopy,
    Regular,
    FoyerDisk,
    FoyerMemory,
    Cacache,
    CacacheSync,
    Files,
}

impl CacheKind {
    pub const ALL: [Self; 7] = [
        Self::ZeroCopy,
        Self::Regular,
        Self::FoyerDisk,
        Self::FoyerMemory,
        Self::Cacache,
        Self::CacacheSync,
        Self::Files,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Self::ZeroCopy => "straightway lookup_zero_copy, sendfile_to_socket",
            Self::Regular => "straightway lookup",
            Self::FoyerDisk => "foyer 0.22, disk (1 B of memory)",
            Self::FoyerMemory => "foyer 0.22, all in memory",
            Self::Cacache => "cacache 13.1, XXH3, async",
            Self::CacacheSync => "cacache 13.1, XXH3, sync",
            Self::Files => "plain files: fs::write, fs::read, sendfile",
        }
    }

    /// Opens the contestant's cache in a folder that only it uses.
    pub async fn open(self, folder: &Path) -> OpenCache {
        fs::create_dir_all(folder).expect("a folder");
        match self {
            Self::ZeroCopy => OpenCache::ZeroCopy(open_straightway(folder).await),
            Self::Regular => OpenCache::Regular(open_straightway(folder).await),
            Self::FoyerDisk => OpenCache::FoyerDisk(
                open_foyer(folder, 1, HybridCachePolicy::WriteOnInsertion).await,
            ),
            Self::FoyerMemory => OpenCache::FoyerMemory(
                open_foyer(folder, 4 << 30, HybridCachePolicy::WriteOnEviction).await,
            ),
            Self::Cacache => OpenCache::Cacache(folder.to_owned()),
            Self::CacacheSync => OpenCache::CacacheSync(folder.to_owned()),
            Self::Files => OpenCache::Files(folder.to_owned()),
        }
    }
}

#[derive(Clone)]
pub enum OpenCache {
    ZeroCopy(RawDiskCache),
    Regular(RawDiskCache),
    FoyerDisk(HybridCache<String, Bytes>),
    FoyerMemory(HybridCache<String, Bytes>),
    Cacache(PathBuf),
    CacacheSync(PathBuf),
    Files(PathBuf),
}

impl OpenCache {
    /// Returns when the object would survive a crash of the process, except for foyer's memory.
    pub async fn store(&self, key: &str, body: Bytes) {
        match self {
            Self::ZeroCopy(cache) | Self::Regular(cache) => {
                cache.store(key, body).await.expect("stored")
            }
            Self::FoyerDisk(cache) => {
                cache.insert(key.to_owned(), body);
                cache.storage().wait().await;
            }
            Self::FoyerMemory(cache) => drop(cache.insert(key.to_owned(), body)),
            Self::Cacache(folder) => drop(
                cacache::write_with_algo(CACACHE_HASH, folder, key, body).await.expect("stored"),
            ),
            Self::CacacheSync(folder) => drop(
                cacache::write_sync_with_algo(CACACHE_HASH, folder, key, body).expect("stored"),
            ),
            Self::Files(folder) => fs::write(folder.join(key), body).expect("stored"),
        }
    }

    /// Stores without waiting for the disk, if the contestant can.
    pub async fn queue(&self, key: &str, body: Bytes) {
        match self {
            Self::FoyerDisk(cache) => drop(cache.insert(key.to_owned(), body)),
            _ => self.store(key, body).await,
        }
    }

    pub async fn wait_for_queue(&self) {
        if let Self::FoyerDisk(cache) = self {
            cache.storage().wait().await;
        }
    }

    pub async fn look_up(
        &self,
        key: &str,
    ) -> Result<Bytes, Box<dyn std::error::Error + Send + Sync>> {
        Ok(match self {
            Self::ZeroCopy(cache) => cache.lookup_zero_copy(key).await?.ok_or("a miss")?,
            Self::Regular(cache) => cache.lookup(key).await?.ok_or("a miss")?,
            Self::FoyerDisk(cache) | Self::FoyerMemory(cache) => {
                cache.get(key).await?.ok_or("a miss")?.value().clone()
            }
            Self::Cacache(folder) => Bytes::from(cacache::read(folder, key).await?),
            Self::CacacheSync(folder) => Bytes::from(cacache::read_sync(folder, key)?),
            Self::Files(folder) => Bytes::from(fs::read(folder.join(key))?),
        })
    }

    /// Sends an object by `sendfile` where the contestant can, and by a lookup and a write otherwise.
    pub async fn send(&self, key: &str, socket: &mut TcpStream) {
        match self {
            Self::ZeroCopy(cache) => {
                cache.sendfile_to_socket(key, &*socket).await.expect("sent").expect("a hit");
            }
            Self::Files(folder) => {
                let file = fs::File::open(folder.join(key)).expect("a hit");
                let mut left = file.metadata().expect("a length").len() as usize;
                while left > 0 {
                    let send = || Ok(rustix::fs::sendfile(&*socket, &file, None, left)?);
                    left -= socket.async_io(Interest::WRITABLE, send).await.expect("sent");
                }
            }
            _ => socket.write_all(&self.look_up(key).await.expect("a hit")).await.expect("sent"),
        }
    }

    /// Returns this cache with its files dropped from the page cache. Mapped pages cannot be dropped, so Straightway's is closed and opened
    /// again, and its next reads include the first check of the checksums.
    pub async fn cooled(self, folder: &Path) -> Self {
        let contestant = match &self {
            Self::ZeroCopy(_) => CacheKind::ZeroCopy,
            Self::Regular(_) => CacheKind::Regular,
            _ => {
                drop_pages(folder);
                return self;
            }
        };
        drop(self);
        drop_pages(folder);
        contestant.open(folder).await
    }
}

async fn open_straightway(folder: &Path) -> RawDiskCache {
    RawDiskCache::new(folder.join("cache"), 256 << 20, 4096, Duration::ZERO).await.expect("opened")
}

async fn open_foyer(
    folder: &Path,
    memory_bytes: usize,
    policy: HybridCachePolicy,
) -> HybridCache<String, Bytes> {
    let device = FsDeviceBuilder::new(folder).with_capacity(1 << 30).build().expect("a device");
    // A block must hold the largest object, and a full queue would drop entries.
    let engine = BlockEngineConfig::new(device)
        .with_block_size(64 << 20)
        .with_buffer_pool_size(128 << 20)
        .with_submit_queue_size_threshold(1 << 30);
    HybridCacheBuilder::new()
        .with_policy(policy)
        .with_flush_on_close(false)
        .memory(memory_bytes)
        .with_weighter(|_: &String, value: &Bytes| value.len())
        .storage()
        .with_engine_config(engine)
        .build()
        .await
        .expect("foyer opens")
}

/// Writes every file below a folder to the disk, and drops its pages from the page cache.
fn drop_pages(folder: &Path) {
    rustix::fs::syncfs(fs::File::open(folder).expect("a folder")).expect("synced");
    let mut folders = vec![folder.to_owned()];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).expect("a folder") {
            let path = entry.expect("an entry").path();
            if path.is_dir() {
                folders.push(path);
            } else {
                let file = fs::File::open(&path).expect("a file");
                rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed).expect("advised");
            }
        }
    }
}
