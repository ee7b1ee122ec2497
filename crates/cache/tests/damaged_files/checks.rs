//! Opens a cache file with the damage that some bytes describe. The fuzz target `cache_file` runs this too.
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use straightway_cache::{CacheBuilder, IoMode, Purge, RawDiskCache, StoreOptions, fsck};
use straightway_testing::{crash_image, random_bytes};
use tempfile::TempDir;
use tokio::runtime::Runtime;

const BLOCK: usize = 4096;
/// Bytes of the input for one change of the file.
pub(crate) const EDIT_BYTES: usize = 6;
const MAX_EDITS: usize = 8;
/// The keys, and the lengths of their bodies.
const OBJECTS: [(&str, usize); 6] =
    [("a/0", 0), ("a/1", 100), ("a/2", 9000), ("b/3", 140_000), ("b/4", 300), ("c/5", 66_000)];

/// A structure with a checksum at its end.
#[derive(Debug, Clone, Copy)]
struct Sealed {
    offset: usize,
    len: usize,
    /// Bytes before the zeros that pad it.
    used: usize,
}

/// The file of a killed cache, with two checkpoints, a journal, a purge rule and sorted keys.
pub(crate) struct Sample {
    file: Vec<u8>,
    sealed: Vec<Sealed>,
    folder: TempDir,
    runtime: Runtime,
}

fn builder(path: &Path) -> CacheBuilder {
    RawDiskCache::builder(path).io(IoMode::Portable).pin_wait(Duration::from_millis(20))
}

fn body(len: usize) -> Bytes {
    random_bytes(len as u64, len).into()
}

impl Sample {
    pub(crate) fn new() -> Self {
        // Flushes cost nothing in memory.
        let folder = TempDir::new_in("/dev/shm").or_else(|_| TempDir::new()).expect("a folder");
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
        let runtime = runtime.expect("a runtime");
        let file = runtime.block_on(fill(folder.path().join("sample")));
        let sealed = (0..file.len()).step_by(64).filter_map(|at| sealed_at(&file, at)).collect();
        Self { file, sealed, folder, runtime }
    }

    /// The first bytes of the edits that change a structure with this magic number.
    #[allow(dead_code, reason = "the fuzz target chooses its own")]
    pub(crate) fn places_of(&self, magic: &[u8]) -> impl Iterator<Item = u8> {
        let all = (0..=u8::MAX).zip(&self.sealed);
        all.filter(|(_, sealed)| self.file[sealed.offset..].starts_with(magic))
            .map(|(place, _)| place)
    }

    /// Damages the file and uses the cache in it. Returns the number of objects that were read. `None`: the file was refused.
    pub(crate) fn check(&self, input: &[u8]) -> Option<usize> {
        let mut file = self.file.clone();
        let mut is_forged = false;
        for edit in input.as_chunks::<EDIT_BYTES>().0.iter().take(MAX_EDITS) {
            is_forged |= self.damage(&mut file, *edit);
        }
        let path = self.folder.path().join("damaged");
        // A new file each time, because a thread of the last cache may still hold the lock of the former one.
        drop(std::fs::remove_file(&path));
        std::fs::write(&path, file).expect("written");
        drop(fsck(&path, |_| {}));
        self.runtime.block_on(async {
            let cache = builder(&path).open().await.ok()?;
            let found = read_all(&cache, is_forged).await;
            let mut walk = cache.iter();
            while walk.next().await.is_some() {}
            drop(cache.sorted_keys("", None, 100).await);
            drop(cache.remove("b/3").await);
            drop(cache.start_purge(Purge::Tag("tag".into())).await);
            for (key, len) in OBJECTS {
                drop(cache.store(key, body(len)).await);
            }
            read_all(&cache, is_forged).await;
            drop(cache.close().await);
            Some(found)
        })
    }

    /// Makes one change. Returns whether it forged the header of an extent.
    fn damage(&self, file: &mut Vec<u8>, [target, low, high, how, value, seals]: [u8; 6]) -> bool {
        let Sealed { offset, len, used } = self.sealed[usize::from(target) % self.sealed.len()];
        let place = usize::from(u16::from_le_bytes([low, high]));
        if offset + len > file.len() {
            return false;
        }
        // The fields of eight bytes are aligned in most structures.
        let at = offset + place % used;
        let word = offset + place % used / 8 * 8;
        let word = word.min(file.len() - 8);
        match how % 16 {
            0..=3 => file[at] ^= 1 << (value % 8),
            4..=6 => file[at] = value,
            7..=9 => file[word..word + 8].copy_from_slice(&(1_u64 << (value % 64)).to_le_bytes()),
            10..=11 => file[word..word + 8].fill(if value % 2 == 0 { 0 } else { 0xff }),
            12 => {
                let source = self.sealed[usize::from(value) % self.sealed.len()];
                let len = source.len.min(len);
                file[offset..][..len].copy_from_slice(&self.file[source.offset..][..len]);
            }
            13..=14 => {
                let behind = (offset + len + place).min(file.len() - 1);
                file[behind] ^= value;
            }
            _ if value < 32 => file.truncate(offset + len),
            _ => file[offset..offset + len].fill(0),
        }
        if seals % 4 == 0 {
            return false;
        }
        let (content, sum) = file[offset..offset + len].split_at_mut(len - 4);
        let crc = crc_fast::checksum(crc_fast::CrcAlgorithm::Crc32Iscsi, content);
        sum.copy_from_slice(&crc.to_le_bytes()[..4]);
        // Either copy of the superblock is enough, so the other one must not stay sound.
        if offset < 2 * BLOCK && file.len() >= 2 * BLOCK {
            file.copy_within(offset..offset + BLOCK, BLOCK - offset);
        }
        len != BLOCK
    }
}

async fn fill(path: PathBuf) -> Vec<u8> {
    let open = async || {
        let builder = builder(&path).size(2 << 20).pin_wait(straightway_testing::PATIENCE);
        builder.open().await.expect("opens")
    };
    let store = async |cache: &RawDiskCache, objects: &[(&str, usize)]| {
        for (key, len) in objects {
            let options = StoreOptions { tags: vec!["tag".into()], ..StoreOptions::default() };
            cache.store_with(key, body(*len), options).await.expect("stored");
        }
    };
    let cache = open().await;
    store(&cache, &OBJECTS[..4]).await;
    cache.purge(Purge::Prefix("d/".into())).await.expect("purged");
    cache.close().await.expect("closed");
    drop(cache);
    let cache = open().await;
    store(&cache, &OBJECTS[4..]).await;
    cache.remove("d/6").await.expect("removed");
    cache.purge(Purge::Tag("other".into())).await.expect("purged");
    crash_image(&path)
}

/// The metadata block or header of an extent that begins here, if there is one.
fn sealed_at(file: &[u8], offset: usize) -> Option<Sealed> {
    let start = &file[offset..];
    let len = match &start[..4] {
        b"SwEx" => usize::from(u16::from_le_bytes([start[4], start[5]])),
        b"STRT" | b"SwJo" | b"SwCh" => BLOCK,
        _ => return None,
    };
    let last = start.get(..len - 4)?.iter().rposition(|byte| *byte != 0)?;
    Some(Sealed { offset, len, used: (last + 16).min(len - 4) })
}

/// Panics if a key has other bytes than its own. A forged header may claim that its body is shorter.
async fn read_all(cache: &RawDiskCache, is_forged: bool) -> usize {
    let mut found = 0;
    for (key, len) in OBJECTS {
        if let Ok(Some(bytes)) = cache.lookup(key).await {
            let is_right = body(len).starts_with(&bytes) && (is_forged || bytes.len() == len);
            assert!(is_right, "{key} has wrong bytes");
            found += 1;
        }
    }
    found
}
