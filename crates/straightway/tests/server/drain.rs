//! Stopping a node: running requests finish, their bytes are delivered, and stored objects are there after the next start.
#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test stops at the first surprise")]
use std::net::SocketAddr;
use std::time::Duration;

use straightway::config::settings::NodeSettings;
use straightway::node::{Node, run};
use tokio::net::{TcpSocket, TcpStream};

use crate::support::{Addresses, Client, TestNode, pattern, settings, within};

/// A body of this length fits the node's send queue, but not the buffer of a [`slow_download`].
const QUEUED_BYTES: usize = 100_000;

/// Asks for `/k` with a small receive buffer, and waits until the response begins.
async fn slow_download(address: SocketAddr, connection: &str) -> Client<TcpStream> {
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_recv_buffer_size(16 * 1024).unwrap();
    let mut client = Client::new(socket.connect(address).await.unwrap());
    client.send(format!("GET /k HTTP/1.1\r\nhost: t\r\nconnection: {connection}\r\n\r\n")).await;
    assert_eq!(within(client.stream().peek(&mut [0])).await.unwrap(), 1);
    client
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn queued_bytes_arrive_although_their_clients_send_more_while_the_node_stops() {
    let node = TestNode::start().await;
    let body = pattern(1, QUEUED_BYTES);
    node.put("k", &body).await;
    let closed = slow_download(node.address(), "close").await;
    node.settled().await;
    let idle = slow_download(node.address(), "keep-alive").await;
    let state = node.node().state().clone();
    let stopping = tokio::spawn(node.stop());
    straightway_testing::until("all connections end", || {
        state.http_stats().connections_open() == 0
    })
    .await;
    for mut client in [closed, idle] {
        assert!(!stopping.is_finished());
        client.send("\r\n").await;
        assert!(client.reply().await.body == body);
    }
    stopping.await.unwrap();
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn clients_that_lack_bytes_at_the_drain_limit_are_reset() {
    use tokio::io::AsyncReadExt as _;

    let node =
        TestNode::start_with(|settings| settings.drain_timeout = Duration::from_millis(50)).await;
    node.put("k", &pattern(1, QUEUED_BYTES)).await;
    let closed = slow_download(node.address(), "close").await;
    node.settled().await;
    let idle = slow_download(node.address(), "keep-alive").await;
    node.stop().await;
    for mut client in [closed, idle] {
        let error = within(client.stream().read_to_end(&mut Vec::new())).await.unwrap_err();
        assert_eq!(error.kind(), std::io::ErrorKind::ConnectionReset);
    }
}

#[tokio::test]
async fn a_running_put_finishes_and_survives_the_restart() {
    let dir = tempfile::tempdir().unwrap();
    // Held, so that no other process can take the ports while the node is stopped.
    let held = Addresses::hold();
    let mut first_life = settings(&dir);
    held.give(&mut first_life);
    let node = Node::start(first_life).await.unwrap();
    let address = node.ready().data[0];
    let mut idle = Client::new(TcpStream::connect(address).await.unwrap());
    assert_eq!(idle.get("k", "").await.status, 404);
    let mut busy = Client::new(TcpStream::connect(address).await.unwrap());
    busy.send("PUT /k HTTP/1.1\r\nhost: t\r\ncontent-length: 4\r\n\r\nbo").await;
    within(async {
        while node.state().http_stats().received_bytes < 2 {
            tokio::task::yield_now().await;
        }
    })
    .await;
    let state = node.state().clone();
    let stopping = tokio::spawn(node.stop());
    assert!(idle.rest().await.is_empty(), "idle connections are closed at once");
    assert!(state.is_draining());
    busy.send("dy").await;
    let reply = busy.reply().await;
    assert_eq!((reply.status, reply.header("connection")), (201, Some("close")));
    within(stopping).await.unwrap().unwrap();
    assert!(TcpStream::connect(address).await.is_err(), "the port is closed");
    drop((state, held));

    let node = Node::start(settings(&dir)).await.unwrap();
    let mut client = Client::new(TcpStream::connect(node.ready().data[0]).await.unwrap());
    assert_eq!(client.get("k", "").await.text(), "body");
    node.stop().await.unwrap();
}

#[tokio::test]
async fn the_first_request_of_a_connection_is_answered_while_the_node_stops() {
    let node = TestNode::start().await;
    let mut busy = node.client().await;
    busy.send("PUT /k HTTP/1.1\r\nhost: t\r\ncontent-length: 4\r\n\r\nbo").await;
    let mut late = node.client().await;
    late.send("GET /k HTTP/1.1\r\nhost: t\r\n").await;
    // One thread reads in the order in which bytes have come: the late request's are here once this is answered.
    assert_eq!(node.get("k", "").await.status, 404);
    let state = node.node().state().clone();
    let (inner, _dir) = node.into_node();
    let stopping = tokio::spawn(inner.stop());
    within(async {
        while !state.is_draining() {
            tokio::task::yield_now().await;
        }
    })
    .await;
    late.send("\r\n").await;
    let reply = late.reply().await;
    reply.assert_problem(404);
    assert_eq!(reply.header("connection"), Some("close"));
    assert!(late.rest().await.is_empty(), "the connection ends");
    busy.send("dy").await;
    assert_eq!(busy.reply().await.status, 201, "a running request finishes");
    within(stopping).await.unwrap().unwrap();
}

#[tokio::test]
async fn a_client_that_has_just_connected_is_answered_while_the_node_stops() {
    let node = TestNode::start().await;
    let mut new = node.client().await;
    // The connection is accepted once one that came later is answered.
    assert_eq!(node.get("k", "").await.status, 404);
    let state = node.node().state().clone();
    let (inner, _dir) = node.into_node();
    let stopping = tokio::spawn(inner.stop());
    within(async {
        while !state.is_draining() {
            tokio::task::yield_now().await;
        }
    })
    .await;
    let reply = new.get("k", "").await;
    assert_eq!((reply.status, reply.header("connection")), (404, Some("close")));
    within(stopping).await.unwrap().unwrap();
}

#[tokio::test]
async fn requests_that_do_not_finish_in_time_are_cut_off() {
    let node =
        TestNode::start_with(|settings| settings.drain_timeout = Duration::from_millis(50)).await;
    let mut stuck = node.client().await;
    stuck.send("PUT /k HTTP/1.1\r\nhost: t\r\ncontent-length: 4\r\n\r\nbo").await;
    within(async {
        while node.http().received_bytes < 2 {
            tokio::task::yield_now().await;
        }
    })
    .await;
    within(node.stop()).await;
    assert!(stuck.rest().await.is_empty());
}

#[tokio::test]
async fn readiness_ends_when_draining_begins() {
    let node = TestNode::start_with(|settings: &mut NodeSettings| {
        settings.drain_timeout = Duration::from_mins(5);
    })
    .await;
    let mut busy = node.client().await;
    busy.send("PUT /k HTTP/1.1\r\nhost: t\r\ncontent-length: 70000\r\n\r\n").await;
    busy.send(pattern(1, 60_000)).await;
    within(async {
        while node.http().received_bytes < 60_000 {
            tokio::task::yield_now().await;
        }
    })
    .await;
    let mut admin = node.admin_client().await;
    assert_eq!(admin.get("health/ready", "").await.status, 200);
    let state = node.node().state().clone();
    let (inner, _dir) = node.into_node();
    let stopping = tokio::spawn(inner.stop());
    within(async {
        while !state.is_draining() {
            tokio::task::yield_now().await;
        }
    })
    .await;
    let reply = admin.get("health/ready", "").await;
    reply.assert_problem(503);
    assert_eq!(admin.get("health/live", "").await.status, 200);
    busy.send(pattern(1, 10_000)).await;
    assert_eq!(busy.reply().await.status, 201);
    within(stopping).await.unwrap().unwrap();
}

#[tokio::test]
async fn sigterm_drains_and_ends_well() {
    let dir = tempfile::tempdir().unwrap();
    let (tell, started) = tokio::sync::oneshot::channel();
    let running = tokio::spawn(run(settings(&dir), move |ready| tell.send(ready.clone()).unwrap()));
    let ready = within(started).await.unwrap();
    let mut client = Client::new(TcpStream::connect(ready.data[0]).await.unwrap());
    let body = pattern(1, QUEUED_BYTES);
    assert_eq!(client.put("k", "", &body).await.status, 201);
    let mut slow = slow_download(ready.data[0], "keep-alive").await;
    assert_eq!(client.get("other", "").await.status, 404);
    // The handler is in place before `ready` is called: this does not end the test.
    rustix::process::kill_process(rustix::process::getpid(), rustix::process::Signal::TERM)
        .unwrap();
    assert!(client.rest().await.is_empty(), "an idle connection is closed");
    if cfg!(target_os = "linux") {
        // This one is not idle yet, because its client still lacks bytes.
        slow.send("GET /other HTTP/1.1\r\nhost: t\r\n\r\n").await;
        assert!(slow.reply().await.body == body);
        let reply = slow.reply().await;
        assert_eq!((reply.status, reply.header("connection")), (404, Some("close")));
    }
    drop(slow);
    within(running).await.unwrap().unwrap();
}
