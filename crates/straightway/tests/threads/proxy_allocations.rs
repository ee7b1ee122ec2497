//! Heap allocations of requests behind a route: of a small miss, and of hits on many responses.
//!
//! The allocator counts what the network thread allocates, found by its name.
use straightway::config::settings::RouteSettings;
use straightway_testing::origin::{Origin, Reply};
use tokio::net::TcpStream;

use crate::support::{Client, TestNode};
use crate::{ALLOCATOR, ONE_AT_A_TIME};

const RESPONSES: u64 = 2048;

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
    let _alone = ONE_AT_A_TIME.lock().await;
    let reply = Reply::ok(vec![b'x'; 1024]).with("cache-control: max-age=3600").with("etag: \"1\"");
    let origin = Origin::answering(move |_| reply.clone());
    let routes = vec![RouteSettings::new(vec![origin.as_setting()])];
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
