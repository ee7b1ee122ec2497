//! `sendfile_to_socket` sends by reference only where that is safe and enabled, and ends when its caller gives up.
use std::sync::mpsc;

use rustix::fd::AsFd;
use straightway_cache::{IoMode, RawDiskCache, ZeroCopyConfig};

use crate::support::{
    KIB, MIB, PATIENCE, Scratch, body, nothing_is_pinned, socket_pair, to_the_end,
};

/// Stores more than a cache of 16 MiB holds, twice over.
async fn lap(cache: &RawDiskCache) {
    for key in 0..120 {
        cache.store(&format!("filler-{key}"), body(1000 + key, 300 * KIB)).await.expect("stored");
    }
}

/// A peer reads only after the cache has used the object's space for others.
#[tokio::test]
async fn a_late_reader_gets_its_own_bytes_in_every_mode() {
    let by_copy = ZeroCopyConfig { enable_sendfile: false, ..ZeroCopyConfig::default() };
    for (io, zero_copy, by_reference) in [
        (IoMode::Auto, ZeroCopyConfig::default(), true),
        (IoMode::Auto, by_copy, false),
        (IoMode::Portable, ZeroCopyConfig::default(), false),
    ] {
        let scratch = Scratch::new();
        let opening = scratch.builder(16 * MIB).io(io).zero_copy(zero_copy);
        let cache = opening.open().await.expect("opened");
        let by_reference = by_reference && cache.info().sendfile;
        cache.store("mine", body(1, 64 * KIB)).await.expect("stored");
        let (reader, writer) = socket_pair();
        writer.set_nonblocking(true).expect("the flag is set");
        let sent = cache.sendfile_to_socket("mine", &writer).await.expect("sent");
        assert_eq!(sent, Some(64 * KIB as u64));
        drop(writer);
        let stats = cache.zero_copy_stats().await;
        assert_eq!(stats.sendfile_transfers, u64::from(by_reference), "{io:?} {stats:?}");
        assert_eq!(stats.bytes_served, 64 * KIB as u64);
        lap(&cache).await;
        assert!(to_the_end(reader) == body(1, 64 * KIB), "{io:?} {zero_copy:?}");
    }
}

#[tokio::test]
async fn a_blocking_socket_is_sent_to_by_reference_and_keeps_its_timeout() {
    let scratch = Scratch::new();
    let cache = scratch.cache(64 * MIB).await;
    cache.store("large", body(1, 10 * MIB)).await.expect("stored");
    let (reader, writer) = socket_pair();
    writer.set_write_timeout(Some(PATIENCE)).expect("the limit is set");
    let received = std::thread::spawn(move || to_the_end(reader));
    let sent = cache.sendfile_to_socket("large", &writer).await.expect("sent");
    assert_eq!(sent, Some(10 * MIB as u64));
    assert_eq!(writer.write_timeout().expect("the limit"), Some(PATIENCE));
    drop(writer);
    assert!(received.join().expect("ended") == body(1, 10 * MIB));
    let (stats, transfers) = (cache.zero_copy_stats().await, u64::from(cache.info().sendfile));
    assert_eq!(stats.sendfile_transfers, transfers);
    assert_eq!(stats.sendfile_bytes, transfers * 10 * MIB as u64);
}

#[tokio::test]
async fn a_caller_that_gives_up_leaves_no_pin_and_no_descriptor() {
    let scratch = Scratch::new();
    let cache = scratch.cache(128 * MIB).await;
    cache.store("large", body(1, 30 * MIB)).await.expect("stored");
    for blocking in [false, true] {
        let (reader, writer) = socket_pair();
        writer.set_nonblocking(!blocking).expect("the flag is set");
        let begun = reader.try_clone().expect("a duplicate");
        let begun = tokio::task::spawn_blocking(move || begun.peek(&mut [0]));
        tokio::select! {
            sent = cache.sendfile_to_socket("large", &writer) => panic!("the socket has no reader: {sent:?}"),
            begun = begun => assert_eq!(begun.expect("waited").expect("it began"), 1),
        }
        nothing_is_pinned(&cache).await;
        drop(writer);
        let received = to_the_end(reader);
        assert!(received.len() < 30 * MIB && received == body(1, 30 * MIB)[..received.len()]);
    }
}

#[test]
fn a_runtime_ends_while_a_peer_does_not_read() {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let scratch = Scratch::new();
    let (reader, writer) = socket_pair();
    runtime.block_on(async {
        let cache = scratch.cache(128 * MIB).await;
        cache.store("large", body(1, 30 * MIB)).await.expect("stored");
        tokio::spawn(async move { cache.sendfile_to_socket("large", &writer).await });
    });
    assert_eq!(reader.peek(&mut [0]).expect("it began"), 1);
    let (ended, end) = mpsc::channel();
    std::thread::spawn(move || {
        drop(runtime);
        ended.send(()).expect("awaited");
    });
    end.recv_timeout(PATIENCE).expect("the runtime ends");
}

/// The function that sends by reference, and the one that chooses the way.
#[tokio::test]
async fn try_sendfile_is_refused_where_it_is_not_safe() {
    let scratch = Scratch::new();
    let cache: RawDiskCache =
        scratch.builder(16 * MIB).io(IoMode::Portable).open().await.expect("opened");
    cache.store("object", body(1, 100 * KIB)).await.expect("stored");
    let (_reader, writer) = socket_pair();
    let anywhere = straightway_cache::FileRange { offset: 0, len: 4096 };
    let refused = cache.try_sendfile(writer.as_fd(), anywhere).expect_err("refused");
    assert_eq!(refused.kind(), std::io::ErrorKind::Unsupported);
}
