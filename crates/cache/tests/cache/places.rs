//! Places for the file: a full disk, a file system in memory (where rewriting changes bytes that are queued on
//! sockets), a block device, and each of the I/O backends.
#![cfg(target_os = "linux")]
use std::io::{ErrorKind, Read};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use straightway_cache::{CacheError, FileRange, IoMode, RawDiskCache, fsck};
use straightway_testing::Undo;

use crate::support::{KIB, MIB, PATIENCE, Scratch, body, socket_pair};

/// A small file system in memory, and its mount.
fn tmpfs(scratch: &Scratch, size: &str) -> Option<(PathBuf, Undo)> {
    let place = scratch.path().with_extension("mount");
    let mount = r#"mkdir "$1" && mount -t tmpfs -o "size=$2" none "$1""#;
    let mount = Undo::new(mount, r#"umount --lazy "$1""#, &[&place, &size]).ok()?;
    Some((place, mount))
}

/// As [`RawDiskCache::new`] opens it, but for stores that wait for room as long as it takes.
async fn opened(path: &Path) -> Result<RawDiskCache, CacheError> {
    RawDiskCache::builder(path).size(16 << 20).pin_wait(PATIENCE).open().await
}

async fn works(cache: &RawDiskCache) {
    for len in [0, 500, 70 * KIB, 900 * KIB] {
        cache.store("object", body(len as u64, len)).await.expect("stored");
        assert!(
            cache.lookup("object").await.expect("read") == Some(body(len as u64, len)),
            "{len}"
        );
        assert!(
            cache.lookup_zero_copy("object").await.expect("read") == Some(body(len as u64, len)),
            "{len}"
        );
    }
    for key in 0..60u64 {
        cache.store(&format!("k{key}"), body(key, 300 * KIB)).await.expect("stored");
    }
    let last = cache.lookup_zero_copy("k59").await.expect("read").expect("the youngest is there");
    assert!(last == body(59, 300 * KIB));
}

#[tokio::test]
async fn a_full_disk_is_named_and_nothing_is_left_behind() {
    let scratch = Scratch::new();
    let Some((place, _mount)) = tmpfs(&scratch, "2m") else {
        println!("SKIP mounting a file system needs root: a full disk was not tried");
        return;
    };
    let path = place.join("c");
    let refused = RawDiskCache::new(&path, 16 << 20, 4096, Duration::ZERO).await;
    assert!(matches!(refused, Err(CacheError::DiskFull { .. })), "{refused:?}");
    assert!(!path.exists(), "the partial file is removed");
}

#[tokio::test]
async fn a_file_in_memory_works_and_sendfile_is_used_only_if_it_is_safe_there() {
    let scratch = Scratch::new();
    let Some((place, _mount)) = tmpfs(&scratch, "32m") else {
        println!("SKIP mounting a file system needs root: tmpfs was not tried");
        return;
    };
    let cache = opened(&place.join("c")).await.expect("opened");
    assert!(
        !cache.info().sendfile,
        "rewriting shared pages changes queued bytes: {:?}",
        cache.info()
    );
    cache.store("sent", body(1, 64 * KIB)).await.expect("stored");
    let (mut reader, writer) = socket_pair();
    let range = FileRange { offset: 0, len: 4096 };
    let refused = cache.try_sendfile(writer.as_fd(), range).expect_err("not safe here");
    assert_eq!(refused.kind(), ErrorKind::Unsupported);
    cache.sendfile_to_socket("sent", &writer).await.expect("sent");
    drop(writer);
    works(&cache).await;
    let mut received = Vec::new();
    reader.read_to_end(&mut received).expect("read");
    assert!(received == body(1, 64 * KIB), "bytes changed on their way");
    cache.close().await.expect("closed");
}

#[tokio::test]
async fn a_block_device_works_and_survives_reopening() {
    let scratch = Scratch::new();
    let image = scratch.path().with_extension("image");
    std::fs::File::create(&image).and_then(|file| file.set_len(32 << 20)).expect("an image");
    let attach = r#"device=$(losetup --find --show "$1") && echo "$device""#;
    let Ok(device) = Undo::new(attach, r#"losetup --detach "$device""#, &[&image]) else {
        println!("SKIP no loop device here: block devices were not tried");
        return;
    };
    use_device(device.printed().into()).await;
}

/// udev locks a device for a moment after it was attached or written.
async fn opened_device(device: &Path) -> Result<RawDiskCache, CacheError> {
    let deadline = Instant::now() + PATIENCE;
    loop {
        match opened(device).await {
            Err(CacheError::InUse { .. }) if Instant::now() < deadline => {
                tokio::task::yield_now().await;
            }
            outcome => return outcome,
        }
    }
}

async fn use_device(device: PathBuf) {
    let cache = opened_device(&device).await.expect("an empty device is formatted");
    works(&cache).await;
    cache.close().await.expect("closed");
    drop(cache);
    let deadline = Instant::now() + PATIENCE;
    let checked = loop {
        match fsck(&device, |_| {}) {
            Err(CacheError::InUse { .. }) if Instant::now() < deadline => {
                tokio::task::yield_now().await;
            }
            outcome => break outcome,
        }
    };
    assert!(checked.expect("checked").is_clean());
    let cache = opened_device(&device).await.expect("opened again");
    assert!(cache.contains("k59").await.expect("looked up"));
    let too_large = RawDiskCache::new(Path::new("/dev/null"), 16 << 20, 4096, Duration::ZERO).await;
    assert!(too_large.is_err(), "a character device is no cache");
}

#[tokio::test]
async fn every_backend_reads_what_every_other_wrote() {
    let scratch = Scratch::new();
    for (round, mode) in
        [IoMode::Standard, IoMode::IoUring, IoMode::Portable, IoMode::Auto].into_iter().enumerate()
    {
        let cache = match scratch.builder(16 * MIB).io(mode).open().await {
            Err(CacheError::EngineUnavailable { .. }) => {
                println!("SKIP this kernel refuses io_uring");
                continue;
            }
            other => other.expect("opened"),
        };
        for before in 0..round {
            let found = cache.lookup(&format!("round-{before}")).await.expect("read");
            assert!(
                found.is_none_or(|found| found == body(before as u64, 200 * KIB)),
                "{mode:?} reads round {before}"
            );
        }
        works(&cache).await;
        cache
            .store(&format!("round-{round}"), body(round as u64, 200 * KIB))
            .await
            .expect("stored");
        cache.close().await.expect("closed");
    }
}
