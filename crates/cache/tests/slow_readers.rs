//! Many stalled readers take no thread and no descriptor from the process, and hold up no other work.
#![cfg(target_os = "linux")]
#![allow(clippy::expect_used, reason = "a test that cannot go on says so")]
mod support;

use std::io::Read;
use std::net::{TcpListener, TcpStream};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::time::Instant;

use rustix::net::sockopt;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use straightway_cache::RawDiskCache;
use straightway_testing::rounds;
use support::{KIB, MIB, PATIENCE, Scratch, body, nothing_is_pinned};
use tokio::runtime::Builder;

const READERS: usize = 5000;
/// Descriptors for all but the stalled connections.
const SPARE_DESCRIPTORS: u64 = 100;
/// The size of each socket buffer, which the system doubles. Both buffers together hold less than the body, although a
/// Unix socket takes 64 KiB by reference.
const BUFFER_BYTES: usize = 12 * KIB;
const BODY_BYTES: usize = 80 * KIB;

/// One test, because it counts for the whole process.
#[test]
fn many_stalled_readers_hold_up_nothing_and_get_their_bytes() {
    let needed = 2 * READERS as u64 + SPARE_DESCRIPTORS;
    let limit = getrlimit(Resource::Nofile);
    if setrlimit(Resource::Nofile, Rlimit { current: Some(needed), ..limit }).is_err() {
        return println!("SKIP the hard limit on descriptors is below {needed}");
    }
    for mut builder in [Builder::new_current_thread(), Builder::new_multi_thread()] {
        let runtime = builder.worker_threads(2).enable_all().build().expect("a runtime");
        runtime.block_on(stall_and_resume());
    }
}

async fn stall_and_resume() {
    let scratch = Scratch::new();
    let cache = scratch.cache(32 * MIB).await;
    let bodies = [1, 2, 3, 4, 5, 6, 7].map(|seed| body(seed, BODY_BYTES));
    for (key, bytes) in bodies.iter().enumerate() {
        cache.store(&key.to_string(), bytes.clone()).await.expect("stored");
    }
    cache.store("fast", body(9, 3 * MIB)).await.expect("stored");
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    sockopt::set_socket_recv_buffer_size(&listener, BUFFER_BYTES).expect("a small buffer");
    let threads = count_threads();

    let mut stalled = Vec::new();
    for number in 0..rounds(READERS / 5, READERS) {
        let (reader, writer) = connect(&listener, number);
        sockopt::set_socket_send_buffer_size(&writer, BUFFER_BYTES).expect("a small buffer");
        let key = (number % bodies.len()).to_string();
        let cache = cache.clone();
        let transfer = async move { cache.sendfile_to_socket(&key, writer).await };
        stalled.push((reader, tokio::spawn(transfer)));
    }
    let deadline = Instant::now() + PATIENCE;
    for (number, (reader, transfer)) in stalled.iter().enumerate() {
        while rustix::io::ioctl_fionread(reader).expect("the queue's length") == 0 {
            assert!(Instant::now() < deadline && !transfer.is_finished(), "{number} did not begin");
            tokio::task::yield_now().await;
        }
    }

    send_to_a_fast_reader(&cache).await;
    let file = scratch.path().with_extension("other");
    let written = tokio::time::timeout(PATIENCE, tokio::fs::write(&file, "text")).await;
    written.expect("tokio::fs has a thread").expect("written");
    let added = count_threads().saturating_sub(threads);
    assert!(added <= 8, "{added} more threads");
    assert!(stalled.iter().all(|(_, transfer)| !transfer.is_finished()));

    let (readers, transfers): (Vec<_>, Vec<_>) = stalled.into_iter().unzip();
    let reading = tokio::task::spawn_blocking(move || {
        for (number, reader) in readers.into_iter().enumerate() {
            assert!(read_all(reader) == bodies[number % bodies.len()], "reader {number}");
        }
    });
    reading.await.expect("all got their bytes");
    for transfer in transfers {
        assert_eq!(transfer.await.expect("ended").expect("sent"), Some(BODY_BYTES as u64));
    }
    nothing_is_pinned(&cache).await;
}

async fn send_to_a_fast_reader(cache: &RawDiskCache) {
    let (reader, writer) = UnixStream::pair().expect("two sockets");
    let received = std::thread::spawn(move || read_all(reader.into()));
    let sent = tokio::time::timeout(PATIENCE, cache.sendfile_to_socket("fast", writer)).await;
    assert_eq!(sent.expect("in time").expect("sent"), Some(3 * MIB as u64));
    assert!(received.join().expect("ended") == body(9, 3 * MIB));
}

/// A blocking reader and its writer. Consecutive numbers give TCP and Unix sockets that are blocking, non-blocking or tokio's.
fn connect(listener: &TcpListener, number: usize) -> (OwnedFd, Box<dyn AsFd + Send>) {
    let is_blocking = number.is_multiple_of(3);
    let is_tokio = number % 3 == 1;
    if number.is_multiple_of(2) {
        let writer = TcpStream::connect(listener.local_addr().expect("bound")).expect("connected");
        let reader = listener.accept().expect("accepted").0.into();
        writer.set_nonblocking(!is_blocking).expect("the flag is set");
        if is_tokio {
            return (
                reader,
                Box::new(tokio::net::TcpStream::from_std(writer).expect("registered")),
            );
        }
        return (reader, Box::new(writer));
    }
    let (reader, writer) = UnixStream::pair().expect("two sockets");
    writer.set_nonblocking(!is_blocking).expect("the flag is set");
    if is_tokio {
        let writer = tokio::net::UnixStream::from_std(writer).expect("registered");
        return (reader.into(), Box::new(writer));
    }
    (reader.into(), Box::new(writer))
}

fn read_all(socket: OwnedFd) -> Vec<u8> {
    sockopt::set_socket_timeout(&socket, sockopt::Timeout::Recv, Some(PATIENCE)).expect("a limit");
    let mut bytes = Vec::new();
    std::fs::File::from(socket).read_to_end(&mut bytes).expect("read to the end");
    bytes
}

fn count_threads() -> usize {
    std::fs::read_dir("/proc/self/task").expect("the list of threads").count()
}
