//! Clients behind proxies: how the node finds their addresses, and the limits for each client.
#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test stops at the first surprise")]
use std::io::{ErrorKind, Read as _};
use std::time::Duration;

use straightway::config::settings::MoreSettings;
use tokio::net::TcpStream;

use crate::origins::{Front, Origin, Reply};
use crate::support::{Client, TestNode, mapped, pattern, within};

const GET: &str = "GET /a HTTP/1.1\r\nhost: t\r\nconnection: close\r\n";

/// A node whose origin answers with the client's address that the node forwards.
fn front(change: impl FnOnce(&mut MoreSettings)) -> (Origin, Front) {
    let origin = Origin::start();
    origin.otherwise(|asked| Reply::ok(asked.field("x-forwarded-for").unwrap().to_owned()));
    let front = Front::start_more(&origin, |_, more| change(more));
    (origin, front)
}

fn client_address(front: &Front, request: impl AsRef<[u8]>) -> String {
    String::from_utf8(front.raw(request).body).unwrap()
}

/// A header of version 2 for 192.0.2.7, with something behind the addresses.
fn binary(command: u8) -> Vec<u8> {
    let start = b"\r\n\r\n\0\r\nQUIT\n";
    let rest = [192, 0, 2, 7, 127, 0, 0, 1, 0, 80, 0, 80, 4, 0, 1, 9];
    [&start[..], &[0x20 | command, 0x11, 0, 16], &rest].concat()
}

#[test]
fn a_listed_peer_names_the_client_before_the_first_request() {
    let (_origin, node) = front(|more| more.proxy_protocol.extend("127.0.0.0/8".parse()));
    let line = "PROXY TCP4 192.0.2.1 127.0.0.1 40000 8080\r\n";
    assert_eq!(client_address(&node, format!("{line}{GET}\r\n")), "192.0.2.1");
    let line = "PROXY TCP6 2001:db8::1 ::1 40000 8080\r\n";
    assert_eq!(client_address(&node, format!("{line}{GET}\r\n")), "2001:db8::1");
    assert_eq!(client_address(&node, format!("PROXY UNKNOWN\r\n{GET}\r\n")), "127.0.0.1");
    let request = format!("{GET}\r\n");
    assert_eq!(client_address(&node, [&binary(1)[..], request.as_bytes()].concat()), "192.0.2.7");
    assert_eq!(client_address(&node, [&binary(0)[..], request.as_bytes()].concat()), "127.0.0.1");
    for wrong in [request.clone(), format!("PROXY TCP4 x\r\n{request}"), "PROXY ".repeat(30)] {
        assert!(node.try_raw(&wrong).is_err(), "{wrong:?}");
    }
}

#[test]
fn a_header_that_does_not_come_ends_the_connection() {
    let node = Front::start_more(&Origin::start(), |settings, more| {
        settings.header_timeout = Duration::from_millis(50);
        more.proxy_protocol.extend("127.0.0.1".parse());
    });
    let mut silent = std::net::TcpStream::connect(node.address()).unwrap();
    silent.set_read_timeout(Some(crate::origins::PATIENCE)).unwrap();
    assert_eq!(silent.read(&mut [0; 1]).unwrap(), 0);
}

#[test]
fn other_peers_and_listeners_speak_for_themselves() {
    let (_origin, node) = front(|more| {
        more.proxy_protocol
            .extend(["192.0.2.0/24", "127.0.0.1@1"].map(|peer| peer.parse().unwrap()));
    });
    assert_eq!(client_address(&node, format!("{GET}\r\n")), "127.0.0.1");
    assert_eq!(node.raw(format!("PROXY TCP4 192.0.2.1 127.0.0.1 1 2\r\n{GET}\r\n")).status, 400);
}

#[test]
fn forwarded_addresses_are_believed_from_trusted_proxies() {
    let (_origin, node) = front(|more| more.trust_proxy.extend("127.0.0.1".parse()));
    let list = "x-forwarded-for: 6.6.6.6, 192.0.2.1, 127.0.0.1\r\n";
    assert_eq!(client_address(&node, format!("{GET}{list}\r\n")), "192.0.2.1");
    assert_eq!(client_address(&node, format!("{GET}\r\n")), "127.0.0.1");
    let (_origin, node) = front(|more| {
        more.trust_proxy.extend("192.0.2.1".parse());
        more.proxy_protocol.extend("127.0.0.1".parse());
    });
    let request = format!("{GET}x-forwarded-for: 198.51.100.1\r\n\r\n");
    let line = |client: &str| format!("PROXY TCP4 {client} 127.0.0.1 1 2\r\n{request}");
    assert_eq!(client_address(&node, line("192.0.2.1")), "198.51.100.1");
    assert_eq!(client_address(&node, line("192.0.2.2")), "192.0.2.2", "it is no trusted proxy");
}

#[tokio::test]
async fn each_client_has_its_own_limit_of_requests() {
    let node = TestNode::start_more(|_, more| {
        more.trust_proxy.extend("127.0.0.1".parse());
        more.client_limits.requests = "1/h".parse().ok();
        more.client_limits.burst = Some(2);
    })
    .await;
    let mut proxy = node.client().await;
    for client in ["192.0.2.1", "192.0.2.2", "2001:db8::1"] {
        let client = format!("x-forwarded-for: {client}\r\n");
        for _ in 0..3 {
            assert_eq!(proxy.get("k", &client).await.status, 404);
        }
        let refused = proxy.get("k", &client).await;
        refused.assert_problem(429);
        let wait: u64 = refused.header("retry-after").unwrap().parse().unwrap();
        assert!((3000..=3600).contains(&wait), "{wait}");
    }
    proxy.get("k", "x-forwarded-for: 2001:db8::2\r\n").await.assert_problem(429);
    let refused = proxy.put("k", "x-forwarded-for: 192.0.2.1\r\n", &pattern(1, 100_000)).await;
    refused.assert_problem(429);
    node.stop().await;
}

async fn client_as(node: &TestNode, address: &str) -> Client<TcpStream> {
    let mut client = node.client().await;
    client.send(format!("PROXY TCP4 {address} 127.0.0.1 1 2\r\n")).await;
    client
}

#[tokio::test]
async fn a_client_that_has_used_its_bandwidth_waits_and_others_do_not() {
    let node = TestNode::start_more(|settings, more| {
        // The transfer would go on for days.
        settings.drain_timeout = Duration::from_millis(50);
        more.proxy_protocol.extend("127.0.0.1".parse());
        more.client_limits.bandwidth = Some(1);
    })
    .await;
    let mut client = client_as(&node, "192.0.2.1").await;
    client.put("k", "", &pattern(1, 1 << 20)).await;
    let mut reader = client_as(&node, "192.0.2.2").await;
    reader.send("GET /k HTTP/1.1\r\nhost: t\r\n\r\n").await;
    let mut part = vec![0; 16 * 1024];
    within(tokio::io::AsyncReadExt::read_exact(reader.stream(), &mut part)).await.unwrap();
    // A small answer for another client, which is sent after that part.
    assert_eq!(client_as(&node, "192.0.2.3").await.get("none", "").await.status, 404);
    let more = reader.stream().try_read(&mut part);
    assert!(more.is_err_and(|error| error.kind() == ErrorKind::WouldBlock));
    drop(reader);
    node.stop().await;
}

#[tokio::test]
async fn a_limited_body_leaves_without_a_copy() {
    const LEN: usize = 5 << 20;
    let node = TestNode::start_more(|_, more| more.client_limits.bandwidth = Some(1 << 30)).await;
    let body = pattern(1, LEN);
    node.put("k", &body).await;
    let before = node.node().state().cache().zero_copy_stats().await;
    for sendfile in [true, false] {
        node.set_zero_copy(mapped(sendfile));
        assert!(node.get("k", "").await.body == body);
    }
    node.settled().await;
    let stats = node.node().state().cache().zero_copy_stats().await;
    let sent =
        [stats.sendfile_bytes - before.sendfile_bytes, stats.writev_bytes - before.writev_bytes];
    assert_eq!(sent, [LEN as u64; 2]);
    assert_eq!((node.http().flattened_bytes, stats.pread_reads), (0, before.pread_reads));
    node.stop().await;
}
