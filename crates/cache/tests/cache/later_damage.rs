//! The disk damages an object after its first read. No way of reading returns the damaged bytes, whatever brings their page back into
//! memory.
#![cfg(all(target_os = "linux", not(straightway_fallback)))]
use std::fs::File;
use std::io::{IoSlice, Read};
use std::os::fd::AsFd;
use std::os::unix::fs::FileExt;

use bytes::Bytes;
use straightway_buffer::Reason;
use straightway_cache::{
    CacheError, IoMode, Object, RawDiskCache, ReadPath, SendOutcome, StoreOptions,
};
use straightway_testing::{drop_pages, flip_on_disk, offset_of, wait_until};

use crate::support::{KIB, MIB, Scratch, body, socket_pair};

/// An object that was read once, and is damaged now.
struct Damaged {
    cache: RawDiskCache,
    object: Object,
    /// Where the damage lies in the body.
    at: u64,
    _writer: File,
    _scratch: Scratch,
}

/// Stores an object between two small ones, reads it, and flips a bit of it. Then another reader of the file brings the page back, and
/// the neighbours are verified again.
async fn damaged(io: IoMode, len: usize) -> Damaged {
    let scratch = Scratch::new();
    let cache = scratch.builder(16 * MIB).io(io).open().await.expect("opened");
    let bytes = body(1, len);
    for (key, bytes) in
        [("before", body(2, 100)), ("object", bytes.clone()), ("after", body(3, 100))]
    {
        cache.store(key, bytes.clone()).await.expect("stored");
        assert!(cache.lookup(key).await.expect("read") == Some(bytes));
    }
    let object = cache.open("object").await.expect("opened").expect("a hit");
    let at = len - 40;
    let offset = offset_of(&scratch.path(), &bytes[at..]);
    let writer = flip_on_disk(&scratch.path(), offset);
    std::fs::read(scratch.path()).expect("a backup reads the file");
    for (seed, key) in [(2, "before"), (3, "after")] {
        let neighbour = cache.open(key).await.expect("opened").expect("a hit");
        neighbour.prepare(0..100).await.expect("sound");
        assert_eq!(cache.lookup(key).await.expect("read"), Some(body(seed, 100)));
    }
    Damaged { cache, object, at: at as u64, _writer: writer, _scratch: scratch }
}

const LENGTHS: [usize; 4] = [300, 40 * KIB, 100 * KIB, 1500 * KIB];

#[tokio::test]
async fn no_copy_has_the_damaged_byte() {
    for (io, len) in
        LENGTHS.into_iter().flat_map(|len| [(IoMode::Auto, len), (IoMode::Portable, len)])
    {
        let Damaged { cache, object, at, .. } = &damaged(io, len).await;
        for range in [*at..at + 1, 0..object.len(), object.window_at(*at)] {
            let read = object.read(range.clone(), Reason::SmallRead).await.map(|bytes| bytes.len());
            assert!(matches!(read, Err(CacheError::Corrupt { .. })), "{io:?} {range:?} {read:?}");
        }
        assert_eq!(cache.stats().checksum_failures, 1);
    }
}

#[tokio::test]
async fn lookups_miss() {
    for len in LENGTHS {
        assert!(
            damaged(IoMode::Auto, len).await.cache.lookup("object").await.expect("read").is_none()
        );
        let Damaged { cache, .. } = &damaged(IoMode::Auto, len).await;
        assert!(cache.lookup_zero_copy("object").await.expect("read").is_none(), "{len}");
    }
}

#[tokio::test]
async fn sendfile_to_socket_ends_before_the_damaged_byte() {
    for len in LENGTHS {
        let Damaged { cache, at, .. } = &damaged(IoMode::Auto, len).await;
        let (mut reader, writer) = socket_pair();
        let received = std::thread::spawn(move || reader.read_to_end(&mut Vec::new()));
        let sent = cache.sendfile_to_socket("object", writer).await;
        assert!(matches!(sent, Err(CacheError::Corrupt { .. })), "{len} {sent:?}");
        assert!(received.join().expect("ended").expect("read") as u64 <= *at);
    }
}

async fn send(cache: &RawDiskCache, object: Option<&Object>, bytes: &Bytes) -> Option<usize> {
    let (_reader, writer) = socket_pair();
    let slices = [IoSlice::new(bytes)];
    match cache.send_verified(object, writer.as_fd(), &slices, ReadPath::Sendfile).expect("begun") {
        SendOutcome::Sent(bytes) => Some(bytes),
        SendOutcome::FromDisk(sending) => sending.await.ok(),
    }
}

#[tokio::test]
async fn a_mapped_slice_is_verified_with_or_without_its_object() {
    for len in LENGTHS {
        let Damaged { cache, object, at, .. } = &damaged(IoMode::Auto, len).await;
        let slice = object.slice(*at..object.len()).expect("mapped");
        assert!(!object.is_ready(*at..at + 1), "{len}");
        assert_eq!(send(cache, Some(object), &slice).await, None, "{len}");
        assert_eq!(send(cache, None, &slice).await, None, "{len}");
    }
}

#[tokio::test]
async fn a_sound_slice_is_sent_without_its_object_after_its_pages_were_dropped() {
    let scratch = Scratch::new();
    let cache = scratch.cache(16 * MIB).await;
    cache.store("object", body(1, 3 * MIB)).await.expect("stored");
    let object = cache.open("object").await.expect("opened").expect("a hit");
    let mut at = 0;
    while at < object.len() {
        let slice = object.slice(at..at + 1000).expect("mapped");
        drop_pages(&scratch.path());
        assert_eq!(send(&cache, None, &slice).await, Some(1000), "{at}");
        at = object.window_at(at).end;
    }
}

#[tokio::test]
async fn a_reader_that_follows_a_writer_gets_no_damaged_byte() {
    for (io, was_read) in [(IoMode::Auto, false), (IoMode::Auto, true), (IoMode::Portable, true)] {
        let scratch = Scratch::new();
        let cache = scratch.builder(32 * MIB).io(io).open().await.expect("opened");
        let mut writer = cache.writer("k", None, StoreOptions::default()).await.expect("a writer");
        let following = writer.follow();
        let bytes = body(1, 4 * MIB);
        writer.write(&bytes).await.expect("written");
        if was_read {
            assert_eq!(following.copy(0, 100).await.expect("read"), Some(bytes.slice(..100)));
        }
        let _writer = flip_on_disk(&scratch.path(), offset_of(&scratch.path(), &bytes[50..90]));
        std::fs::read(scratch.path()).expect("a backup reads the file");
        for read in [following.copy(0, 100).await, following.read(0).await] {
            let read = read.map(|bytes| bytes.map(|bytes| bytes.len()));
            assert!(matches!(read, Err(CacheError::Corrupt { .. })), "{io:?} {read:?}");
        }
    }
}

#[tokio::test]
async fn pages_that_another_program_has_written_to_are_verified_again() {
    let scratch = Scratch::new();
    let cache = scratch.cache(16 * MIB).await;
    let bytes = body(1, 100 * KIB);
    cache.store("object", bytes.clone()).await.expect("stored");
    let object = cache.open("object").await.expect("opened").expect("a hit");
    let file = File::options().write(true).open(scratch.path()).expect("opened");
    file.write_all_at(&[!bytes[0]], offset_of(&scratch.path(), &bytes[..40])).expect("written");
    drop(file);
    wait_until("the writer is noticed", || !object.is_ready(0..1));
    assert!(cache.lookup_zero_copy("object").await.expect("read").is_none());
}

#[tokio::test]
async fn readers_of_the_same_cold_bytes_verify_them_once() {
    let scratch = Scratch::new();
    let cache = scratch.builder(32 * MIB).verify_ahead(0).open().await.expect("opened");
    cache.store("object", body(1, 4 * MIB)).await.expect("stored");
    let object = cache.open("object").await.expect("opened").expect("a hit");
    let mut windows = 0;
    let mut at = 0;
    while at < object.len() {
        at = object.window_at(at).end;
        windows += 1;
    }
    object.prefetch(0..at);
    let readers = (0..6).map(|_| object.prepare(0..at));
    futures_util::future::try_join_all(readers).await.expect("sound");
    assert_eq!(cache.zero_copy_stats().await.cold_reads, windows);
}
