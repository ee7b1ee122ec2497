//! Long export requests take turns, because each is held in memory.
use std::time::Duration;

use straightway_testing::http::Client;

use crate::origins::publisher::Publisher;
use crate::origins::site::Site;

#[test]
fn a_long_request_delays_only_other_long_ones() {
    let hub = Publisher::start();
    let site = Site::connected(&hub.routes());
    let announce = |mut client: Client, len| {
        let headers = [("content-length", len), ("expect", "100-continue")];
        client.send("POST", "/api/export", &headers, None).unwrap();
        client
    };
    let connect = || Client::connect(site.node.admin).unwrap();
    let mut first = announce(connect(), "100000000");
    assert_eq!(first.head().unwrap().status, 100);
    assert_eq!(announce(connect(), "100").head().unwrap().status, 100);
    let impatient = Client::connect_within(site.node.admin, Duration::from_millis(300)).unwrap();
    assert!(announce(impatient, "100000000").head().is_err());
    drop(first);
    assert_eq!(announce(connect(), "100000000").head().unwrap().status, 100);
}
