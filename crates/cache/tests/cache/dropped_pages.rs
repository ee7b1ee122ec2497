//! Sends and reads after Linux has dropped pages of the cache file.
#![cfg(all(target_os = "linux", not(straightway_fallback)))]
use std::io::IoSlice;
use std::os::fd::AsFd;
use std::time::Instant;

use futures_util::FutureExt as _;
use straightway_buffer::Reason;
use straightway_cache::{IoMode, ReadPath, SendOutcome, ZeroCopyManager};
use straightway_testing::{drop_pages, flip_on_disk};

use crate::support::{KIB, MIB, PATIENCE, Scratch, body, socket_pair, to_the_end};

/// `ReadPath::Pread` stands for the slices of a stored range, for which the caller chooses no way.
#[tokio::test]
async fn a_whole_part_leaves_in_one_call_unless_memory_is_short() {
    let scratch = Scratch::new();
    let cache = scratch.cache(256 * MIB).await;
    if !cache.info().sendfile {
        return println!("SKIP sendfile was not found safe on this file system");
    }
    cache.store("object", body(1, 2 * MIB)).await.expect("stored");
    let object = cache.open("object").await.expect("opened").expect("a hit");
    let part = object.slice(object.window_at(0)).expect("mapped");
    let (reader, writer) = socket_pair();
    let received = std::thread::spawn(move || to_the_end(reader));
    let send = |way| {
        let sending = cache.send_verified(None, writer.as_fd(), &[IoSlice::new(&part)], way);
        let Ok(SendOutcome::Sent(bytes)) = sending else { panic!("{sending:?}") };
        bytes
    };
    assert_eq!([send(ReadPath::Sendfile), send(ReadPath::Pread)], [part.len(); 2]);
    assert_eq!(cache.zero_copy_stats().await.sendfile_bytes, part.len() as u64);
    drop_pages(&scratch.path());
    // All of it, because the pages that the socket still holds were not dropped.
    object.prepare(0..object.len()).await.expect("sound");
    assert_eq!(send(ReadPath::Sendfile), 256 * KIB);
    drop(writer);
    let bytes = body(1, 2 * MIB).slice(..part.len());
    assert!(
        received.join().expect("ended") == [&bytes[..], &bytes[..], &bytes[..256 * KIB]].concat()
    );
}

/// Objects that were verified earlier, and whose pages the system has dropped since.
#[tokio::test]
async fn dropped_pages_are_noticed_and_verified_again_when_read() {
    let scratch = Scratch::new();
    let cache = scratch.cache(32 * MIB).await;
    for len in [100 * KIB, 5 * MIB] {
        for (key, damaged) in [("sound", false), ("damaged", true)] {
            cache.store(key, body(len as u64, len)).await.expect("stored");
            let object = cache.open(key).await.expect("opened").expect("a hit");
            let mapped = object.slice(object.window_at(0)).expect("mapped");
            let part = cache.next_part(&[IoSlice::new(&mapped)]).expect("a part");
            assert_eq!(part.len, mapped.len().min(256 * KIB) as u64);
            let _writer = damaged.then(|| flip_on_disk(&scratch.path(), part.offset + 1000));
            drop_pages(&scratch.path());
            assert!(!object.is_in_memory(part) && !object.is_ready(0..1), "its pages are gone");
            let read = object.page_in(part).await;
            assert_eq!(read.is_err(), damaged, "{len} {read:?}");
            assert_eq!(object.is_revoked(), damaged);
            assert_eq!(cache.contains(key).await.expect("looked up"), !damaged);
            assert!(damaged || (object.is_in_memory(part) && object.is_ready(0..1)));
        }
    }
}

#[tokio::test]
async fn dropped_pages_are_read_by_other_threads_where_bytes_are_copied() {
    let scratch = Scratch::new();
    let cache = scratch.builder(32 * MIB).io(IoMode::Portable).open().await.expect("opened");
    // The whole object, or what lies together at its start: the first of its parts.
    for (len, whole) in [(50 * KIB, true), (5 * MIB, false), (5 * MIB, true)] {
        cache.store("object", body(1, len)).await.expect("stored");
        let object = cache.open("object").await.expect("opened").expect("a hit");
        let range = if whole { 0..object.len() } else { object.window_at(0) };
        let expected = body(1, len).slice(..usize::try_from(range.end).expect("a length"));
        let read = async || {
            let bytes = object.read(range.clone(), Reason::SmallRead).await.expect("read");
            assert!(bytes == expected, "{len} {whole}");
            cache.zero_copy_stats().await.cold_reads
        };
        let warm = read().await;
        assert_eq!(read().await, warm, "in memory, it is read at once");
        // A read that does not wait starts the disk too, and gets its bytes if the thread is preempted for long enough.
        let deadline = Instant::now() + PATIENCE;
        loop {
            drop_pages(&scratch.path());
            if read().await > warm {
                break;
            }
            assert!(Instant::now() < deadline, "{len} {whole}");
        }
    }
}

/// Bytes that the system has read from devices for this thread. `None`: it does not count them.
fn read_from_devices() -> Option<u64> {
    let counts = std::fs::read_to_string("/proc/thread-self/io").ok()?;
    counts.lines().find_map(|line| line.strip_prefix("read_bytes: ")?.parse().ok())
}

/// The system drops pages right before they are sent.
#[tokio::test]
async fn sends_that_wait_for_the_disk_are_counted() {
    let scratch = Scratch::new();
    let cache = scratch.cache(32 * MIB).await;
    if !cache.info().sendfile {
        println!("SKIP sendfile was not found safe on this file system");
        return;
    }
    let bytes = body(1, 256 * KIB);
    cache.store("object", bytes.clone()).await.expect("stored");
    let object = cache.open("object").await.expect("opened").expect("a hit");
    let mapped = object.slice(object.window_at(0)).expect("mapped");
    let deadline = Instant::now() + PATIENCE;
    let before = ZeroCopyManager::blocked_sends();
    // Only a wait that lasts past a timer tick is noticed.
    while ZeroCopyManager::blocked_sends() == before {
        assert!(Instant::now() < deadline, "no send was counted");
        drop_pages(&scratch.path());
        let (reader, writer) = socket_pair();
        writer.set_nonblocking(true).expect("the flag is set");
        let read = read_from_devices();
        let slices = [IoSlice::new(&mapped)];
        let sent = cache.try_send(writer.as_fd(), &slices, ReadPath::Sendfile).expect("sent");
        if read_from_devices() == read {
            println!("SKIP the system counts no reads of a send from this file system");
            return;
        }
        drop(writer);
        assert!(to_the_end(reader) == bytes[..sent]);
    }
}

/// With more objects than descriptions fit into memory, this is the way of most lookups.
#[tokio::test]
async fn a_short_object_in_the_page_cache_is_found_and_verified_without_another_thread() {
    let scratch = Scratch::new();
    let cache = scratch.cache(32 * MIB).await;
    for (seed, key) in [(1, "opened"), (2, "damaged")] {
        cache.store(key, body(seed, 10 * KIB)).await.expect("stored");
    }
    cache.close().await.expect("closed");
    drop(cache);
    let file = std::fs::read(scratch.path()).expect("the cache file");
    let start = body(2, 10 * KIB).slice(..64);
    let place = file.windows(start.len()).position(|bytes| bytes == start).expect("the body");
    drop(flip_on_disk(&scratch.path(), place as u64 + 1000));
    let cache = scratch.reopened(32 * MIB).await;
    std::fs::read(scratch.path()).expect("the pages are in memory");

    let object = cache.open("opened").now_or_never().expect("no wait").expect("opened");
    let object = object.expect("a hit");
    let read = object.read(0..object.len(), Reason::SmallRead).now_or_never().expect("no wait");
    assert!(read.expect("read") == body(1, 10 * KIB));
    assert!(cache.open("damaged").now_or_never().expect("no wait").expect("opened").is_none());
    assert_eq!(cache.zero_copy_stats().await.cold_reads, 0);
}

/// Otherwise a cache that stores while it serves would always copy its small objects.
#[tokio::test]
async fn a_page_that_the_next_store_drops_is_no_sign_of_short_memory() {
    let scratch = Scratch::new();
    let cache = scratch.cache(32 * MIB).await;
    let read = async |key| {
        let object = cache.open(key).await.expect("opened").expect("a hit");
        object.prepare(0..object.len()).await.expect("sound");
        object.read(0..object.len(), Reason::SmallRead).await.expect("read");
        object
    };
    for key in ["first", "second", "third"] {
        cache.store(key, body(1, 3000)).await.expect("stored");
        assert!(!read("first").await.is_better_copied() && !read(key).await.is_better_copied());
    }
    if cache.info().mapped {
        drop_pages(&scratch.path());
        assert!(read("third").await.is_better_copied());
    }
}
