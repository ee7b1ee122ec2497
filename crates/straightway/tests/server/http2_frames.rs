//! HTTP/2 frame by frame, for sequences that hyper's client does not send.
#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test stops at the first surprise")]
use std::time::Duration;

use bytes::Bytes;
use http::Request;
use http::uri::{Authority, Scheme};
use http_body_util::Empty;
use hyper::client::conn::http2::handshake;
use hyper_util::rt::{TokioExecutor, TokioIo};
use straightway::config::settings::{OriginAddress, RouteSettings};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use crate::support::{TestNode, within};

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const GOAWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let len = u32::try_from(payload.len()).unwrap().to_be_bytes();
    [&len[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// The head of a request, in literal fields.
fn head(stream: u32, method: &str, path: &str, flags: u8) -> Vec<u8> {
    head_with(stream, method, path, flags, &[])
}

fn head_with(stream: u32, method: &str, path: &str, flags: u8, more: &[[&str; 2]]) -> Vec<u8> {
    let mut block = Vec::new();
    let fields = [[":method", method], [":scheme", "http"], [":authority", "t"], [":path", path]];
    for field in fields.iter().chain(more) {
        block.push(0);
        for text in field {
            block.push(u8::try_from(text.len()).unwrap());
            block.extend(text.as_bytes());
        }
    }
    frame(HEADERS, END_HEADERS | flags, stream, &block)
}

/// A client that answers nothing, not even a ping.
struct Frames(TcpStream);

impl Frames {
    async fn connect(node: &TestNode) -> Self {
        Self::greet(TcpStream::connect(node.address()).await.unwrap()).await
    }

    async fn greet(stream: TcpStream) -> Self {
        let mut connection = Self(stream);
        connection
            .send(&[b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec(), frame(SETTINGS, 0, 0, &[])])
            .await;
        connection
    }

    async fn send(&mut self, frames: &[Vec<u8>]) {
        within(self.0.write_all(&frames.concat())).await.unwrap();
    }

    /// The payload of the next frame of this kind on this stream.
    async fn next(&mut self, kind: u8, stream: u32) -> Vec<u8> {
        loop {
            let mut head = [0; 9];
            within(self.0.read_exact(&mut head)).await.expect("another frame");
            let len = u32::from_be_bytes([0, head[0], head[1], head[2]]);
            let mut payload = vec![0; usize::try_from(len).unwrap()];
            within(self.0.read_exact(&mut payload)).await.unwrap();
            if head[3] == kind && head[5..] == stream.to_be_bytes() {
                return payload;
            }
        }
    }
}

/// A node whose `/app/` leads to an origin that the test plays itself.
async fn start() -> (TestNode, TcpListener) {
    let origin = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let authority = Authority::try_from(origin.local_addr().unwrap().to_string()).unwrap();
    let address = OriginAddress::Server { scheme: Scheme::HTTP, authority, path: None };
    let mut route = RouteSettings::new(vec![address]);
    route.path = "/app/".into();
    (TestNode::start_more(|_, more| more.routes.push(route)).await, origin)
}

/// Takes the next connection and reads from it up to `end`.
async fn accept(origin: &TcpListener, end: &str) -> (TcpStream, String) {
    let (mut stream, _) = within(origin.accept()).await.unwrap();
    let mut read = Vec::new();
    while !read.ends_with(end.as_bytes()) {
        read.push(within(stream.read_u8()).await.unwrap());
    }
    (stream, String::from_utf8(read).unwrap())
}

#[tokio::test]
async fn an_upload_that_is_reset_without_an_error_is_not_complete() {
    let (node, origin) = start().await;
    node.put("k", b"old").await;
    let mut client = Frames::connect(&node).await;
    let reset = |stream| [frame(DATA, 0, stream, b"half"), frame(RST_STREAM, 0, stream, &[0; 4])];
    client.send(&[head(1, "PUT", "/k", 0), frame(DATA, 0, 1, b"first")]).await;
    within(async {
        while node.http().received_bytes < 8 {
            tokio::task::yield_now().await;
        }
    })
    .await;
    client.send(&reset(1)).await;

    client.send(&[head(3, "PUT", "/app/k", 0), frame(DATA, 0, 3, b"first")]).await;
    let (mut upload, _) = accept(&origin, "first").await;
    client.send(&reset(3)).await;
    let mut rest = Vec::new();
    while let Ok(byte) = within(upload.read_u8()).await {
        rest.push(byte);
        assert!(!rest.ends_with(b"0\r\n\r\n"), "the origin got the last chunk");
    }

    // Changes are committed in order, so the first upload would be visible after this one.
    client.send(&[head(5, "PUT", "/later", 0), frame(DATA, END_STREAM, 5, b"whole")]).await;
    client.next(HEADERS, 5).await;
    assert_eq!(node.get("later", "").await.text(), "whole");
    assert_eq!(node.get("k", "").await.text(), "old");
    drop(client);
    node.stop().await;
}

#[tokio::test]
async fn a_get_that_ends_with_an_empty_frame_has_no_body() {
    let (node, origin) = start().await;
    let mut client = Frames::connect(&node).await;
    client.send(&[head(1, "GET", "/app/k", 0), frame(DATA, END_STREAM, 1, b"")]).await;
    let (mut server, request) = accept(&origin, "\r\n\r\n").await;
    assert!(!request.to_lowercase().contains("transfer-encoding"), "{request}");
    let response = b"HTTP/1.1 200 OK\r\ncache-control: max-age=600\r\ncontent-length: 2\r\n\r\nok";
    server.write_all(response).await.unwrap();
    assert_eq!(client.next(DATA, 1).await, b"ok");
    assert_eq!(node.get("app/k", "").await.text(), "ok", "the origin is not asked again");
    drop(client);
    node.stop().await;
}

#[tokio::test]
async fn a_length_that_the_origin_repeats_is_sent_once() {
    let (node, origin) = start().await;
    let io = TokioIo::new(TcpStream::connect(node.address()).await.unwrap());
    let (mut sender, connection) = handshake(TokioExecutor::new(), io).await.unwrap();
    tokio::spawn(connection);
    for lengths in ["2\r\ncontent-length: 2", "2, 2"] {
        let request = Request::post("http://t/app/k").body(Empty::<Bytes>::new()).unwrap();
        let response = sender.send_request(request);
        let (mut server, _) = accept(&origin, "\r\n\r\n").await;
        let head = format!("HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: {lengths}");
        server.write_all(format!("{head}\r\n\r\nok").as_bytes()).await.unwrap();
        let response = within(response).await.unwrap();
        assert_eq!(Vec::from_iter(response.headers().get_all("content-length")), ["2"]);
    }
    drop(sender);
    node.stop().await;
}

#[tokio::test]
async fn the_window_of_the_connection_holds_those_of_all_streams() {
    let node = TestNode::start().await;
    let mut client = Frames::connect(&node).await;
    let settings = client.next(SETTINGS, 0).await;
    let number = |bytes: &[u8]| u32::from_be_bytes(bytes.try_into().unwrap());
    let setting = |id| number(&settings.chunks(6).find(|entry| entry[1] == id).unwrap()[2..]);
    let streams = setting(3);
    let stream_window = setting(4);
    let window = 65_535 + number(&client.next(WINDOW_UPDATE, 0).await);
    assert!(window >= streams * stream_window, "{window} for {streams} of {stream_window}");
    drop(client);
    node.stop().await;
}

#[tokio::test]
async fn an_idle_connection_gets_goaway_before_it_is_closed() {
    let node =
        TestNode::start_with(|settings| settings.idle_timeout = Duration::from_millis(100)).await;
    let mut client = Frames::connect(&node).await;
    client.send(&[head(1, "GET", "/healthz", END_STREAM)]).await;
    assert_eq!(client.next(GOAWAY, 0).await[4..], [0; 4], "without an error");
    within(client.0.read_to_end(&mut Vec::new())).await.unwrap();
    node.stop().await;
}

#[tokio::test]
async fn a_stop_waits_for_the_end_of_a_response_but_not_for_an_idle_client() {
    let node = TestNode::start_with(|settings| {
        settings.drain_timeout = Duration::from_hours(1);
        settings.idle_timeout = Duration::from_hours(1);
    })
    .await;
    node.put("k", b"ab").await;
    let mut idle = Frames::connect(&node).await;
    let mut slow = Frames::connect(&node).await;
    // The window of each stream is one byte.
    slow.send(&[frame(SETTINGS, 0, 0, &[0, 4, 0, 0, 0, 1]), head(1, "GET", "/k", END_STREAM)])
        .await;
    assert_eq!(slow.next(DATA, 1).await, b"a");
    idle.send(&[head(1, "GET", "/k", END_STREAM)]).await;
    assert_eq!(idle.next(DATA, 1).await, b"ab");
    let (inner, _dir) = node.into_node();
    let stopping = tokio::spawn(inner.stop());
    idle.next(GOAWAY, 0).await;
    within(idle.0.read_to_end(&mut Vec::new())).await.unwrap();
    slow.send(&[frame(WINDOW_UPDATE, 0, 1, &[0, 0, 0, 1])]).await;
    assert_eq!(slow.next(DATA, 1).await, b"b");
    within(stopping).await.unwrap().unwrap();
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_client_that_lacks_frames_at_the_drain_limit_is_reset() {
    let node =
        TestNode::start_with(|settings| settings.drain_timeout = Duration::from_millis(50)).await;
    node.put("k", &vec![1; 60_000]).await;
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.set_recv_buffer_size(2048).unwrap();
    let mut client = Frames::greet(socket.connect(node.address()).await.unwrap()).await;
    client.send(&[head(1, "GET", "/k", END_STREAM)]).await;
    client.next(HEADERS, 1).await;
    // The first frame of the body has begun, and is longer than the client's buffer.
    within(client.0.read_exact(&mut [0; 100])).await.unwrap();
    node.stop().await;
    let error = within(client.0.read_to_end(&mut Vec::new())).await.unwrap_err();
    assert_eq!(error.kind(), std::io::ErrorKind::ConnectionReset);
}

#[tokio::test]
async fn a_client_that_expects_100_gets_it_before_it_sends_the_body() {
    let (node, _origin) = start().await;
    let mut client = Frames::connect(&node).await;
    for (stream, path) in [(1, "/k"), (3, "/app/k")] {
        client.send(&[head_with(stream, "PUT", path, 0, &[["expect", "100-continue"]])]).await;
        assert!(client.next(HEADERS, stream).await.len() <= 5, "a status and no other field");
    }
    client.send(&[frame(DATA, END_STREAM, 1, b"hello")]).await;
    client.next(HEADERS, 1).await;
    assert_eq!(node.get("k", "").await.text(), "hello");
    drop(client);
    node.stop().await;
}
