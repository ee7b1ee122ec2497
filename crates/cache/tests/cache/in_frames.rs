//! Long bodies in frames: what reaches readers and sockets, what is read from the disk, and how much memory it takes.
#![cfg(all(target_os = "linux", not(straightway_fallback), not(miri), not(loom)))]
use std::io::{ErrorKind, IoSlice, Read as _};
use std::net::{TcpListener, TcpStream};
use std::ops::Range;
use std::os::fd::AsFd as _;
use std::path::Path;

use bytes::{Buf as _, Bytes};
use straightway_buffer::Reason;
use straightway_cache::{CacheError, Object, RawDiskCache, ReadPath, SendOutcome, StoreOptions};
use straightway_testing::{flip_on_disk, random_bytes, wait_until};
use tempfile::TempDir;

const MIB: usize = 1 << 20;

async fn open(dir: &Path, memory_mib: u64) -> RawDiskCache {
    let builder = RawDiskCache::builder(dir.join("cache")).size(512 << 20).verify_ahead(0);
    let cache = builder.open().await.unwrap();
    cache.set_memory(memory_mib << 20);
    cache
}

/// A cache with bodies of these lengths. Their keys and seeds count from 0.
async fn cache_with(memory_mib: u64, lengths: &[usize]) -> (TempDir, RawDiskCache) {
    let dir = tempfile::tempdir().unwrap();
    let cache = open(dir.path(), memory_mib).await;
    for (key, len) in (0..).zip(lengths) {
        cache.store(&key.to_string(), random_bytes(key, *len).into()).await.unwrap();
    }
    (dir, cache)
}

async fn object(cache: &RawDiskCache, key: u64) -> Object {
    cache.open(&key.to_string()).await.unwrap().unwrap()
}

async fn pieces(object: &Object, mut range: Range<u64>) -> Result<Vec<Bytes>, CacheError> {
    let mut pieces = Vec::new();
    while !range.is_empty() {
        let piece = object.next_bytes(range.clone()).await?;
        range.start += piece.len() as u64;
        pieces.push(piece);
    }
    Ok(pieces)
}

async fn whole(cache: &RawDiskCache, key: u64) -> Vec<u8> {
    let object = object(cache, key).await;
    pieces(&object, 0..object.len()).await.unwrap().concat()
}

fn empty_frames(cache: &RawDiskCache) {
    let limit = cache.memory_stats().limit;
    // A thread that has read a window may hold it for a moment longer.
    wait_until("the frames are given back", || {
        cache.set_memory(0);
        cache.memory_stats().resident == 0
    });
    cache.set_memory(limit);
}

/// Lengths at the edges of blocks, chunks, parts and windows.
const EDGES: [usize; 10] = [
    65_536,
    65_537,
    69_630,
    917_504,
    1_114_112,
    1_114_113,
    2 * MIB - 3,
    2 * MIB,
    2 * MIB + 1,
    5_000_000,
];

#[tokio::test]
async fn a_stored_body_is_read_from_its_frames_and_later_from_the_disk_without_a_copy() {
    let (_dir, cache) = cache_with(64, &EDGES).await;
    let bytes = EDGES.iter().sum::<usize>() as u64;
    let windows = EDGES.iter().map(|len| len.div_ceil(2 * MIB) as u64).sum();
    for (cold_reads, from_disk) in [(0, 0), (windows, bytes)] {
        for (key, len) in (0..).zip(EDGES) {
            assert!(whole(&cache, key).await == random_bytes(key, len), "{len}");
        }
        let paths = cache.zero_copy_stats_now();
        let memory = cache.memory_stats();
        assert_eq!((paths.cold_reads, paths.bytes_copied), (cold_reads, 0));
        assert_eq!((memory.bytes_from_memory, memory.bytes_from_disk), (bytes, from_disk));
        empty_frames(&cache);
    }
}

#[tokio::test]
async fn ranges_and_copies_cross_windows_and_a_cipher_gets_the_frame_itself() {
    let (_dir, cache) = cache_with(64, &[5 * MIB]).await;
    let body = random_bytes(0, 5 * MIB);
    let object = object(&cache, 0).await;
    empty_frames(&cache);
    for range in [2 * MIB - 1..2 * MIB + 1, 17..4 * MIB + 5, 5 * MIB - 1..5 * MIB, 9..9] {
        let wanted = range.start as u64..range.end as u64;
        assert!(pieces(&object, wanted.clone()).await.unwrap().concat() == body[range.clone()]);
        let copy = object.read(wanted, Reason::SmallRead).await.unwrap();
        assert!(copy == body[range] && !cache.is_in_frame(&copy));
    }
    assert!(cache.is_in_frame(&object.read(100..200, Reason::Encrypt).await.unwrap()));
    assert!(matches!(object.next_bytes(0..u64::MAX).await, Err(CacheError::Range { .. })));
}

#[tokio::test]
async fn bodies_that_were_written_in_turns_or_without_a_length_are_read_whole() {
    let (_dir, cache) = cache_with(64, &[]).await;
    let bodies = [0, 1].map(|seed| random_bytes(seed, 5 * MIB + 7));
    let options = StoreOptions::default;
    let mut writers = [
        cache.writer("0", Some(bodies[0].len() as u64), options()).await.unwrap(),
        cache.writer("1", None, options()).await.unwrap(),
    ];
    for (first, second) in bodies[0].chunks(300_001).zip(bodies[1].chunks(300_001)) {
        writers[0].write(first).await.unwrap();
        writers[1].write(second).await.unwrap();
    }
    for writer in writers {
        writer.finish(None).await.unwrap();
    }
    for cold_reads in [1, 7] {
        assert!(whole(&cache, 0).await == bodies[0] && whole(&cache, 1).await == bodies[1]);
        assert_eq!(cache.zero_copy_stats_now().cold_reads, cold_reads);
        empty_frames(&cache);
    }
}

#[tokio::test]
async fn readers_at_the_same_time_share_one_read_of_the_disk() {
    let (_dir, cache) = cache_with(64, &[4 * MIB]).await;
    empty_frames(&cache);
    let bodies = futures_util::future::join_all((0..20).map(|_| whole(&cache, 0))).await;
    assert!(bodies.iter().all(|body| *body == bodies[0]) && bodies[0] == random_bytes(0, 4 * MIB));
    assert_eq!(cache.zero_copy_stats_now().cold_reads, 2);
}

#[tokio::test]
async fn damage_to_a_header_a_chunk_the_last_block_or_a_checksum_reaches_no_reader() {
    const LEN: u64 = 100_000;
    for from_body in [-4090, 70_000, 99_999, 100_001, 100_009] {
        let (dir, cache) = cache_with(64, &[100_000]).await;
        let damaged = object(&cache, 0).await;
        let body = cache.locate(&damaged.slice(0..LEN).unwrap()).unwrap().offset;
        drop(flip_on_disk(&dir.path().join("cache"), body.saturating_add_signed(from_body)));
        assert!(whole(&cache, 0).await == random_bytes(0, 100_000), "the frame is sound");
        empty_frames(&cache);
        let read = damaged.next_bytes(0..1).await;
        assert!(matches!(read, Err(CacheError::Corrupt { .. })), "{from_body}: {read:?}");
        assert!(!cache.contains("0").await.unwrap());
    }
}

#[tokio::test]
async fn readers_that_stall_hold_half_of_the_frames_and_others_are_still_served_from_memory() {
    let (_dir, cache) = cache_with(16, &[24 * MIB, 4 * MIB]).await;
    let held = pieces(&object(&cache, 0).await, 0..24 << 20).await.unwrap();
    assert_eq!(cache.memory_stats().lent, 8 << 20);
    assert!(whole(&cache, 1).await == random_bytes(1, 4 * MIB));
    let cold_reads = cache.zero_copy_stats_now().cold_reads;
    assert!(whole(&cache, 1).await == random_bytes(1, 4 * MIB));
    assert_eq!(cache.zero_copy_stats_now().cold_reads, cold_reads);

    cache.set_memory(0);
    assert!(whole(&cache, 1).await == random_bytes(1, 4 * MIB));
    assert!(held.concat() == random_bytes(0, 24 * MIB));
    drop(held);
    empty_frames(&cache);
}

#[tokio::test]
async fn the_frames_of_a_removed_body_are_used_again_before_any_others() {
    let (_dir, cache) = cache_with(64, &[4 * MIB]).await;
    let before = cache.stats().bytes;
    cache.remove("0").await.unwrap();
    wait_until("its parts are removed", || cache.stats().bytes < before / 2);
    cache.store("1", random_bytes(1, 4 * MIB).into()).await.unwrap();
    assert_eq!(cache.memory_stats().resident, 4 << 20);
}

#[tokio::test]
async fn bytes_in_the_queue_of_a_socket_stay_when_their_frames_are_used_again() {
    let (_dir, cache) = cache_with(8, &[16 * MIB]).await;
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let sender = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    let mut receiver = listener.accept().unwrap().0;
    sender.set_nonblocking(true).unwrap();
    let object = object(&cache, 0).await;
    let mut sent = 0;
    'full: while sent < object.len() {
        let mut bytes = object.next_bytes(sent..object.len()).await.unwrap();
        while !bytes.is_empty() {
            let slices = [IoSlice::new(&bytes)];
            match cache.send_verified(None, sender.as_fd(), &slices, ReadPath::Pread) {
                Ok(SendOutcome::Sent(more)) => {
                    bytes.advance(more);
                    sent += more as u64;
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => break 'full,
                other => panic!("{other:?}"),
            }
        }
    }
    if cache.zero_copy_stats_now().sendfile_bytes == 0 {
        return println!("SKIP this system does not send by vmsplice");
    }
    // Twice, so that these windows displace the others.
    for _ in 0..2 {
        cache.store("1", vec![0; 16 * MIB].into()).await.unwrap();
        cache.remove("0").await.unwrap();
        whole(&cache, 1).await;
    }
    drop(sender);
    let mut received = Vec::new();
    receiver.read_to_end(&mut received).unwrap();
    assert!(received == random_bytes(0, 16 * MIB)[..usize::try_from(sent).unwrap()]);
}
