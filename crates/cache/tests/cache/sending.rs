//! `sendfile_to_socket` sends by reference only where that is safe and enabled, and ends when its caller gives up.
use std::net::TcpStream;
use std::pin::{Pin, pin};
use std::sync::mpsc;
use std::task::{Context, Waker};

use rustix::fd::AsFd;
use rustix::net::sockopt;
use straightway_cache::{CacheError, IoMode, RawDiskCache, ZeroCopyConfig};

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
    let stats = cache.zero_copy_stats().await;
    let transfers = u64::from(cache.info().sendfile);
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

/// A connection that holds far less than 1 MiB.
fn narrow_pair(is_blocking: bool) -> (TcpStream, TcpStream) {
    let (reader, writer) = socket_pair();
    sockopt::set_socket_send_buffer_size(&writer, 64 * KIB).expect("a small buffer");
    writer.set_nonblocking(!is_blocking).expect("the flag is set");
    (reader, writer)
}

/// Polls a transfer until its peer, which does not read, has bytes, and then until the socket must be full.
async fn stall(mut transfer: Pin<&mut impl Future>, reader: &TcpStream) {
    let mut turns_left = 100;
    while turns_left > 0 {
        assert!(transfer.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
        turns_left -= rustix::io::ioctl_fionread(reader).expect("the queue's length").min(1);
        tokio::task::yield_now().await;
    }
}

#[test]
fn a_runtime_needs_no_driver_and_no_blocking_thread() {
    let runtime = tokio::runtime::Builder::new_current_thread().max_blocking_threads(1).build();
    runtime.expect("a runtime").block_on(async {
        let scratch = Scratch::new();
        let cache = scratch.cache(16 * MIB).await;
        cache.store("large", body(1, 2 * MIB)).await.expect("stored");
        for is_blocking in [false, true] {
            let (reader, writer) = narrow_pair(is_blocking);
            let mut transfer = pin!(cache.sendfile_to_socket("large", writer));
            stall(transfer.as_mut(), &reader).await;
            let received = tokio::task::spawn_blocking(move || {
                let mut bytes = vec![0; 2 * MIB];
                std::io::Read::read_exact(&mut &reader, &mut bytes).map(|()| bytes)
            });
            assert_eq!(transfer.await.expect("sent"), Some(2 * MIB as u64));
            assert!(received.await.expect("ended").expect("read") == body(1, 2 * MIB));
        }
    });
}

#[tokio::test]
async fn a_stalled_transfer_outlasts_stores_its_removal_and_the_closing_of_the_cache() {
    let scratch = Scratch::new();
    let cache = scratch.cache(16 * MIB).await;
    cache.store("large", body(1, MIB)).await.expect("stored");
    let (reader, writer) = narrow_pair(true);
    let mut transfer = Box::pin(cache.sendfile_to_socket("large", writer));
    stall(transfer.as_mut(), &reader).await;
    assert!(cache.remove("large").await.expect("removed"));
    lap(&cache).await;
    cache.close().await.expect("closed");
    let received = std::thread::spawn(move || to_the_end(reader));
    assert_eq!(transfer.await.expect("sent"), Some(MIB as u64));
    assert!(received.join().expect("ended") == body(1, MIB));
}

#[tokio::test]
async fn a_reset_fails_every_transfer_that_waits_for_the_socket() {
    let scratch = Scratch::new();
    let cache = scratch.cache(16 * MIB).await;
    cache.store("large", body(1, MIB)).await.expect("stored");
    for is_blocking in [false, true] {
        let (reader, writer) = narrow_pair(is_blocking);
        let mut first = pin!(cache.sendfile_to_socket("large", &writer));
        let mut second = pin!(cache.sendfile_to_socket("large", &writer));
        stall(first.as_mut(), &reader).await;
        stall(second.as_mut(), &reader).await;
        // Closing a socket with unread bytes resets the connection.
        drop(reader);
        for sent in [first.await, second.await] {
            assert!(matches!(sent, Err(CacheError::Io { .. })), "{sent:?}");
        }
        nothing_is_pinned(&cache).await;
    }
}

#[cfg(unix)]
#[tokio::test]
async fn the_socket_has_its_own_flags_and_timeout_whenever_the_transfer_waits() {
    let scratch = Scratch::new();
    let cache = scratch.cache(16 * MIB).await;
    cache.store("large", body(1, MIB)).await.expect("stored");
    for (is_blocking, timeout) in [(false, None), (true, None), (true, Some(PATIENCE))] {
        let (reader, writer) = narrow_pair(is_blocking);
        writer.set_write_timeout(timeout).expect("the limit is set");
        let flags = rustix::fs::fcntl_getfl(&writer).expect("the flags");
        let transfer = pin!(cache.sendfile_to_socket("large", &writer));
        stall(transfer, &reader).await;
        assert_eq!(rustix::fs::fcntl_getfl(&writer).expect("the flags"), flags);
        assert_eq!(writer.write_timeout().expect("the limit"), timeout);
    }
}

#[tokio::test]
async fn a_transfer_to_a_peer_that_keeps_up_yields_after_each_part() {
    let scratch = Scratch::new();
    let cache = scratch.cache(32 * MIB).await;
    cache.store("large", body(1, 4 * MIB)).await.expect("stored");
    drop(cache.lookup_zero_copy("large").await.expect("in memory"));
    let (reader, writer) = socket_pair();
    writer.set_nonblocking(true).expect("the flag is set");
    let received = std::thread::spawn(move || to_the_end(reader));
    let mut transfer = Box::pin(cache.sendfile_to_socket("large", writer));
    let mut polls = 0;
    let counted = std::future::poll_fn(|context| {
        polls += 1;
        transfer.as_mut().poll(context)
    });
    assert_eq!(counted.await.expect("sent"), Some(4 * MIB as u64));
    assert!(polls >= 4 * MIB / (256 * KIB), "{polls}");
    assert!(received.join().expect("ended") == body(1, 4 * MIB));
}

/// The option makes a socket writable although it takes far less than its buffer holds.
#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_blocking_socket_that_makes_sendfile_wait_is_copied_to() {
    let scratch = Scratch::new();
    let cache = scratch.cache(128 * MIB).await;
    cache.store("large", body(1, 2 * MIB)).await.expect("stored");
    let (reader, writer) = socket_pair();
    sockopt::set_socket_send_buffer_size(&writer, MIB).expect("a large buffer");
    socket2::SockRef::from(&writer).set_tcp_notsent_lowat(1).expect("the option is set");
    let mut transfer = Box::pin(cache.sendfile_to_socket("large", writer));
    stall(transfer.as_mut(), &reader).await;
    let received = std::thread::spawn(move || to_the_end(reader));
    assert_eq!(transfer.await.expect("sent"), Some(2 * MIB as u64));
    assert!(received.join().expect("ended") == body(1, 2 * MIB));
    let stats = cache.zero_copy_stats().await;
    assert_eq!(stats.bytes_served, 2 * MIB as u64);
    assert!(stats.writev_bytes > 0 || !cache.info().sendfile, "{stats:?}");
}

#[cfg(all(target_os = "linux", not(straightway_fallback)))]
#[tokio::test]
async fn damage_that_arrives_while_the_transfer_waits_is_not_sent() {
    let scratch = Scratch::new();
    let cache = scratch.cache(16 * MIB).await;
    let bytes = body(1, 3 * MIB);
    cache.store("large", bytes.clone()).await.expect("stored");
    let offset = straightway_testing::offset_of(&scratch.path(), &bytes[3 * MIB - 40..]);
    let (reader, writer) = narrow_pair(false);
    let mut transfer = Box::pin(cache.sendfile_to_socket("large", writer));
    stall(transfer.as_mut(), &reader).await;
    let _writer = straightway_testing::flip_on_disk(&scratch.path(), offset);
    let received = std::thread::spawn(move || to_the_end(reader));
    let sent = transfer.await;
    assert!(matches!(sent, Err(CacheError::Corrupt { .. })), "{sent:?}");
    assert!(bytes.starts_with(&received.join().expect("ended")));
}
