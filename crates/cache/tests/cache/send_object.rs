//! `send_object` sends the version that was opened, or a range of it. The example server relies on that.
use std::ops::{Bound, RangeBounds};

use straightway_cache::{CacheError, IoMode, Object, Purge, RawDiskCache};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use crate::artifact_server::serve;
use crate::support::{KIB, MIB, Scratch, body, socket_pair, to_the_end};

async fn send(
    cache: &RawDiskCache,
    object: &Object,
    range: impl RangeBounds<u64>,
) -> (Result<u64, CacheError>, Vec<u8>) {
    let (receiver, socket) = socket_pair();
    let received = std::thread::spawn(move || to_the_end(receiver));
    (cache.send_object(object, range, socket).await, received.join().expect("received"))
}

async fn stored_and_opened(cache: &RawDiskCache, len: usize) -> Object {
    cache.store("k", body(1, len)).await.expect("stored");
    cache.open("k").await.expect("opened").expect("a hit")
}

#[tokio::test]
async fn each_range_is_of_the_opened_version() {
    for mode in [IoMode::Auto, IoMode::Portable] {
        let scratch = Scratch::new();
        let cache = scratch.builder(32 * MIB).io(mode).open().await.expect("opened");
        for len in [9, 70 * KIB, 3 * MIB + 7] {
            let object = stored_and_opened(&cache, len).await;
            cache.store("k", body(2, len + 1)).await.expect("overwritten");
            cache.purge(Purge::All).await.expect("purged");
            let expected = body(1, len);
            let window = usize::try_from(object.window_at(0).end).unwrap();
            let across = window - 1..len.min(window + 1);
            for range in [0..len, 0..0, len..len, 1..len - 1, len / 3..len / 2, across] {
                let (sent, received) =
                    send(&cache, &object, range.start as u64..range.end as u64).await;
                assert_eq!(sent.expect("sent"), range.len() as u64);
                assert!(received == expected[range.clone()], "{range:?} of {len}, {mode:?}");
            }
        }
        if cache.info().sendfile {
            assert_eq!(cache.zero_copy_stats().await.bytes_copied, 0);
        }
    }
}

#[tokio::test]
async fn all_forms_of_a_range_work_and_a_wrong_one_sends_nothing() {
    let scratch = Scratch::new();
    let cache = scratch.cache(16 * MIB).await;
    let object = stored_and_opened(&cache, 10).await;
    let expected = body(1, 10);
    assert_eq!(send(&cache, &object, ..).await.1, expected);
    assert_eq!(send(&cache, &object, 7..).await.1, expected[7..]);
    assert_eq!(send(&cache, &object, ..=9).await.1, expected);
    assert_eq!(
        send(&cache, &object, (Bound::Excluded(1), Bound::Excluded(4))).await.1,
        expected[2..4]
    );
    for (first, last) in [(0, 10), (11, 10), (5, 2), (0, u64::MAX)] {
        let (sent, received) = send(&cache, &object, first..=last).await;
        assert!(matches!(sent, Err(CacheError::Range { .. })) && received.is_empty(), "{sent:?}");
    }
}

#[tokio::test]
async fn an_object_of_another_cache_is_sent_with_its_own_bytes() {
    let scratches = [Scratch::new(), Scratch::new()];
    let home = scratches[0].cache(16 * MIB).await;
    let other = scratches[1].cache(16 * MIB).await;
    other.store("k", body(2, MIB)).await.expect("stored");
    let object = stored_and_opened(&home, MIB).await;
    assert!(send(&other, &object, ..).await.1 == body(1, MIB));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_example_server_sends_each_length_with_its_own_body_beside_overwrites() {
    let scratch = Scratch::new();
    let cache = scratch.cache(32 * MIB).await;
    let versions = [body(1, 1000), body(2, 3000), body(3, 70 * KIB)];
    cache.store("/a", versions[0].clone()).await.expect("stored");
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("an address");
    tokio::spawn(serve(cache.clone(), listener));
    let overwritten = versions.clone();
    let overwriter = tokio::spawn(async move {
        for version in overwritten.into_iter().cycle().take(300) {
            cache.store("/a", version).await.expect("overwritten");
        }
    });
    let client = async || {
        while !overwriter.is_finished() {
            let mut socket = TcpStream::connect(address).await.expect("connected");
            socket.write_all(b"GET /a HTTP/1.1\r\n\r\n").await.expect("sent");
            let mut response = Vec::new();
            socket.read_to_end(&mut response).await.expect("received");
            let end = response.windows(4).position(|bytes| bytes == b"\r\n\r\n").expect("a head");
            let head = String::from_utf8_lossy(&response[..end]);
            let found = &response[end + 4..];
            assert!(head.contains(&format!("content-length: {}\r\n", found.len())), "{head}");
            assert!(versions.iter().any(|version| version == found), "{head}");
        }
    };
    tokio::join!(client(), client(), client(), client());
    overwriter.await.expect("all stores succeeded");
}
