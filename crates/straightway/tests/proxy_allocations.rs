//! Heap allocations of requests behind a route: of a small miss, and of hits on many responses.
//!
//! The allocator counts what the network thread allocates, found by its name. One test in this binary, so that nothing else runs on
//! such a thread.
#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test stops at the first surprise")]
mod support;

use std::net::SocketAddr;

use straightway::config::settings::RouteSettings;
use straightway_testing::CountingAllocator;
use support::{Client, TestNode};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator::for_threads("net-");

const RESPONSES: u64 = 2048;

/// An origin that answers every request with 1 KiB, in one write.
async fn start_origin() -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let fields = "content-length: 1024\r\ncache-control: max-age=3600\r\netag: \"1\"";
    let response = format!("HTTP/1.1 200 OK\r\n{fields}\r\n\r\n{}", "x".repeat(1024));
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let (mut lines, response) = (BufReader::new(stream).lines(), response.clone());
            tokio::spawn(async move {
                while let Ok(Some(line)) = lines.next_line().await {
                    if line.is_empty() {
                        lines.get_mut().write_all(response.as_bytes()).await.unwrap();
                    }
                }
            });
        }
    });
    address
}

/// Asks for each response once. Returns the allocations of a request, averaged.
async fn cost(client: &mut Client<TcpStream>, status: &str) -> u64 {
    let watch = ALLOCATOR.watch();
    for number in 0..RESPONSES {
        let reply = client.get(&number.to_string(), "").await;
        assert_eq!(reply.body.len(), 1024);
        assert!(reply.header("cache-status").unwrap().contains(status), "{:?}", reply.headers);
    }
    watch.finish().0.div_ceil(RESPONSES)
}

#[tokio::test]
async fn a_miss_and_hits_on_many_responses_allocate_little() {
    let origin = format!("http://{}", start_origin().await).parse().unwrap();
    let routes = vec![RouteSettings::new(vec![origin])];
    let node = TestNode::start_more(|_, more| more.routes = routes).await;
    let mut client = node.client().await;
    let miss = cost(&mut client, "uri-miss").await;
    // The first hits verify the bodies, and fill the table of hot responses.
    cost(&mut client, "straightway").await;
    let hit = cost(&mut client, "hit").await;
    println!("allocations of a miss: {miss}, of a hit: {hit}");
    // With those that renew `Age`, which each response needs once a second.
    assert!(hit <= 14, "{hit} allocations for a hit");
    assert!(miss <= 80, "{miss} allocations for a miss");
    node.stop().await;
}
