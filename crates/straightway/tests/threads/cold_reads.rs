//! Objects whose pages are not in memory: they are read from the disk, but never on a network thread.
#![cfg(target_os = "linux")]
use std::fs;

use straightway::cache::{IoMode, ZeroCopyConfig};
use tokio::io::AsyncReadExt;

use crate::ONE_AT_A_TIME;
use crate::support::{TestNode, mapped, pattern, within};

/// Bytes that the threads whose names begin like this have had read from the disk.
fn read_by(name: &str) -> u64 {
    count(name, "read_bytes: ")
}

/// Bytes that they have sent by `sendfile`.
fn sent_by(name: &str) -> u64 {
    count(name, "wchar: ")
}

/// One of the system's counters, summed over the threads whose names begin like this.
fn count(name: &str, counter: &str) -> u64 {
    let mut total = 0;
    for thread in fs::read_dir("/proc/self/task").unwrap() {
        let thread = thread.unwrap().path();
        // A thread that has exited meanwhile is not one of the measured threads.
        let Ok(found) = fs::read_to_string(thread.join("comm")) else { continue };
        if found.starts_with(name) {
            let io = fs::read_to_string(thread.join("io")).unwrap();
            let line = io.lines().find_map(|line| line.strip_prefix(counter)).unwrap();
            total += line.parse::<u64>().unwrap();
        }
    }
    total
}

// SAFETY: the signature is that of mlock(2), which neither reads nor writes the memory.
#[allow(unsafe_code, reason = "the standard library cannot lock memory")]
unsafe extern "C" {
    safe fn mlock(address: usize, len: usize) -> std::ffi::c_int;
}

/// Locks this program and its libraries in memory, so that only reads of the cache file are counted. The system may otherwise drop
/// their pages at any time, and counts it as a read of the thread that runs the code next.
fn lock_program() -> bool {
    let maps = fs::read_to_string("/proc/self/maps").unwrap();
    let of_program =
        |line: &&str| line.contains(" /") && line.contains("p ") && line.contains(" r");
    let is_locked = maps.lines().filter(of_program).all(|line| {
        let (start, end) = line.split(' ').next().unwrap().split_once('-').unwrap();
        let [start, end] = [start, end].map(|hex| usize::from_str_radix(hex, 16).unwrap());
        mlock(start, end - start) == 0
    });
    if !is_locked {
        println!("SKIP the system counts no reads of the cache file alone: `ulimit -l` is too low");
    }
    is_locked
}

fn drop_pages(node: &TestNode) {
    straightway_testing::drop_pages(&node.cache_path());
}

#[tokio::test]
async fn dropped_pages_are_not_read_by_network_threads() {
    let _alone = ONE_AT_A_TIME.lock().await;
    if !lock_program() {
        return;
    }
    let copied = ZeroCopyConfig { mmap_threshold: usize::MAX, ..mapped(false) };
    let ways = [("sendfile", mapped(true)), ("writev", mapped(false)), ("copy", copied)];
    let node = TestNode::start_with(|settings| settings.io = IoMode::Standard).await;
    let mut client = node.client().await;
    let sizes = |way| if way == "copy" { vec![700, 60_000] } else { vec![700, 70_000, 5 << 20] };
    for (way, _) in ways {
        for size in sizes(way) {
            let key = format!("{way}-{size}");
            assert_eq!(client.put(&key, "", &pattern(size as u64, size)).await.status, 201);
            // Verifies the object without sending it.
            assert_eq!(client.head(&key, "").await.status, 200);
        }
    }
    drop_pages(&node);
    let network = read_by("net-");
    let others = read_by("sw-io-");
    for (way, config) in ways {
        node.set_zero_copy(config);
        for size in sizes(way) {
            let answer = client.get(&format!("{way}-{size}"), "").await;
            assert!(answer.body == pattern(size as u64, size), "{way} {size}");
            assert_eq!(read_by("net-"), network, "{way} {size}: a network thread read the disk");
        }
    }
    if read_by("sw-io-") == others {
        println!("SKIP the system counts no reads, or keeps the file in memory");
    }
    node.stop().await;
}

#[tokio::test]
async fn dropped_pages_are_sent_by_the_thread_that_reads_them() {
    let _alone = ONE_AT_A_TIME.lock().await;
    let node = TestNode::start_with(|settings| settings.io = IoMode::Standard).await;
    node.set_zero_copy(mapped(true));
    let mut client = node.client().await;
    let body = pattern(1, 12 << 20);
    assert_eq!(client.put("large", "", &body).await.status, 201);
    assert_eq!(client.head("large", "").await.status, 200);
    let read = read_by("sw-io-");
    let sent = sent_by("sw-io-");
    client.send("GET /large HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n").await;
    // The socket is full most of the time, so the pages of queued slices are dropped.
    let mut received = Vec::new();
    let mut piece = vec![0; 256 << 10];
    while let len @ 1.. = within(client.stream().read(&mut piece)).await.unwrap() {
        received.extend(&piece[..len]);
        drop_pages(&node);
    }
    assert!(received.ends_with(&body));
    if read_by("sw-io-") == read {
        println!("SKIP the system counts no reads, or keeps the file in memory");
    } else {
        // Otherwise the system could drop the pages again before the network thread has sent them.
        assert!(sent_by("sw-io-") - sent >= 4096, "the network thread sent it");
    }
    node.stop().await;
}

#[tokio::test]
async fn small_objects_in_use_are_read_once_while_memory_is_short() {
    let _alone = ONE_AT_A_TIME.lock().await;
    if !lock_program() {
        return;
    }
    let node = TestNode::start_with(|settings| settings.io = IoMode::Standard).await;
    let mut client = node.client().await;
    for (seed, key) in (1..).zip(["hot", "cold", "first"]) {
        assert_eq!(client.put(key, "", &pattern(seed, 10_000)).await.status, 201);
        assert_eq!(client.head(key, "").await.status, 200);
    }
    // A fast disk can answer a read that does not wait, and the node then sees no dropped page.
    for _ in 0..10 {
        drop_pages(&node);
        assert!(client.get("hot", "").await.body == pattern(1, 10_000));
    }
    let part = "range: bytes=5000-5999\r\n";
    for headers in ["", "", part] {
        assert!(matches!(client.get("first", headers).await.status, 200 | 206));
    }
    drop_pages(&node);
    let reads = || read_by("net-") + read_by("sw-io-");
    let before = reads();
    assert!(client.get("hot", "").await.body == pattern(1, 10_000));
    assert!(client.get("hot", part).await.body == pattern(1, 10_000)[5000..6000]);
    assert_eq!(reads(), before, "the disk was read for an object in use");
    assert!(client.get("cold", "").await.body == pattern(2, 10_000));
    if reads() == before {
        println!("SKIP the system counts no reads, or keeps the file in memory");
    }
    // A newer object under the same key is not taken for the old one.
    assert_eq!(client.put("hot", "", &pattern(3, 10_000)).await.status, 204);
    assert!(client.get("hot", "").await.body == pattern(3, 10_000));
    node.stop().await;
}
