//! Heap allocations of a hot GET: few, and no more for a large object than for a small one.
//!
//! The allocator counts what the network thread allocates, found by its name; the client's own allocations are on another
//! thread.
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::support::{TestNode, mapped, pattern};
use crate::{ALLOCATOR, ONE_AT_A_TIME};

/// Requests that are counted together.
const REQUESTS: u64 = 100;

/// Allocations and allocated bytes of one hot GET, averaged.
async fn cost(node: &TestNode, key: &str, len: usize) -> (u64, u64) {
    let mut client = node.client().await;
    let request = format!("GET /{key} HTTP/1.1\r\nhost: t\r\n\r\n");
    let head = {
        client.send(&request).await;
        let reply = client.reply().await;
        assert_eq!(reply.body.len(), len);
        client.send(&request).await;
        let mut answer = Vec::<u8>::with_capacity(len + 4096);
        // The length of the head, so that later answers can be read without being parsed.
        let head = loop {
            if let Some(at) = answer.windows(4).position(|window| window == b"\r\n\r\n") {
                break at + 4;
            }
            assert!(client.stream().read_buf(&mut answer).await.unwrap() > 0, "an answer");
        };
        while answer.len() < head + len {
            assert!(client.stream().read_buf(&mut answer).await.unwrap() > 0, "the rest of it");
        }
        head
    };
    let mut scratch = vec![0; 1 << 20];
    let stream = client.stream();
    let watch = ALLOCATOR.watch();
    for _ in 0..REQUESTS {
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut got = 0;
        // `Age` may grow by a digit in between; an answer is never shorter than the first.
        while got < head + len {
            got += stream.read(&mut scratch).await.unwrap();
        }
    }
    let (allocations, bytes) = watch.finish();
    (allocations.div_ceil(REQUESTS), bytes.div_ceil(REQUESTS))
}

#[tokio::test]
async fn a_hot_get_allocates_little_whatever_the_size() {
    let _alone = ONE_AT_A_TIME.lock().await;
    let node = TestNode::start_with(|settings| settings.max_object = Some(8 << 20)).await;
    let sizes = [1 << 10, 64 << 10, 256 << 10, 1 << 20, 4 << 20];
    for size in sizes {
        let kept = "cache-control: no-cache\r\ncontent-language: de\r\n";
        let mut client = node.client().await;
        let stored = client.put(&size.to_string(), kept, &pattern(size as u64, size)).await;
        assert_eq!(stored.status, 201);
    }
    for sendfile in [true, false] {
        node.set_zero_copy(mapped(sendfile));
        let mut costs = Vec::new();
        for size in sizes {
            let (allocations, bytes) = cost(&node, &size.to_string(), size).await;
            costs.push((allocations, bytes));
        }
        println!("(allocations, bytes) a request at {sizes:?}, sendfile {sendfile}: {costs:?}");
        for ((allocations, bytes), size) in costs.iter().zip(sizes) {
            assert!(*allocations <= 12, "{allocations} allocations for {size} bytes");
            assert!(*bytes <= 4096, "{bytes} bytes allocated for {size} bytes");
        }
        let counts = costs.iter().map(|(allocations, _)| *allocations);
        let least = counts.clone().min().unwrap();
        let peak = counts.max().unwrap();
        assert!(peak - least <= 4, "{costs:?}");
    }
    node.stop().await;
}
