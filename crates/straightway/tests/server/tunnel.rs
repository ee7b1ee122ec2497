//! WebSocket connections through the node.
#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test stops at the first surprise")]
use http::uri::{Authority, Scheme};
use straightway::config::settings::{MoreSettings, OriginAddress, RouteSettings};
use straightway::node::Node;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use crate::support::{Client, pattern, settings, within};

const HANDSHAKE: &str = "GET /chat HTTP/1.1\r\nhost: t\r\nConnection: keep-alive, Upgrade\r\nUpgrade: WebSocket\r\n\
                         Sec-WebSocket-Key: a2V5\r\n\r\n";
const AGREED: &str = "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\
                      Sec-WebSocket-Accept: b2s=\r\n\r\n";

/// A node in front of an origin that the test plays itself.
async fn start() -> (Node, TcpListener, TempDir) {
    let origin = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let authority = Authority::try_from(origin.local_addr().unwrap().to_string()).unwrap();
    let address = OriginAddress::Server { scheme: Scheme::HTTP, authority, path: None };
    let mut more = MoreSettings::default();
    more.routes = vec![RouteSettings::new(vec![address])];
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start_with(settings(&dir), more).await.unwrap();
    (node, origin, dir)
}

/// Takes the next connection and reads one request head from it.
async fn accept(origin: &TcpListener) -> (TcpStream, String) {
    let (mut stream, _) = within(origin.accept()).await.unwrap();
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(within(stream.read_u8()).await.unwrap());
    }
    (stream, String::from_utf8(head).unwrap())
}

async fn connect(node: &Node) -> TcpStream {
    TcpStream::connect(node.ready().data[0]).await.unwrap()
}

async fn read(stream: &mut TcpStream, len: usize) -> Vec<u8> {
    let mut bytes = vec![0; len];
    within(stream.read_exact(&mut bytes)).await.unwrap();
    bytes
}

#[tokio::test]
async fn bytes_pass_both_ways_after_the_handshake() {
    let (node, origin, _dir) = start().await;
    let mut client = Client::new(connect(&node).await);
    // The first message follows at once, on both sides.
    client.send(format!("{HANDSHAKE}first")).await;
    let (mut server, head) = accept(&origin).await;
    for line in ["connection: upgrade", "upgrade: websocket", "sec-websocket-key: a2V5"] {
        assert!(head.contains(&format!("\r\n{line}\r\n")), "{head}");
    }
    server.write_all(format!("{AGREED}hello").as_bytes()).await.unwrap();
    let reply = client.reply().await;
    assert_eq!(reply.status, 101);
    assert_eq!(reply.header("connection"), Some("upgrade"));
    assert_eq!(reply.header("upgrade"), Some("websocket"));
    assert_eq!(reply.header("sec-websocket-accept"), Some("b2s="));
    assert_eq!(read(&mut server, 5).await, b"first");

    let up = pattern(1, 3 << 20);
    let down = pattern(2, 3 << 20);
    let (mut from_server, mut to_server) = server.split();
    let echo = async {
        let mut got = vec![0; up.len()];
        let (read, written) =
            tokio::join!(from_server.read_exact(&mut got), to_server.write_all(&down));
        read.unwrap();
        written.unwrap();
        to_server.shutdown().await.unwrap();
        got
    };
    let (mut from_node, mut to_node) = client.stream().split();
    let mut received = Vec::new();
    let sending = async {
        to_node.write_all(&up).await.unwrap();
        to_node.shutdown().await.unwrap();
    };
    let (got, read, ()) =
        within(async { tokio::join!(echo, from_node.read_to_end(&mut received), sending) }).await;
    read.unwrap();
    assert!(got == up);
    // The reply's reader may have taken the first bytes behind the head with it.
    assert!(received.ends_with(&down));
    node.stop().await.unwrap();
}

#[tokio::test]
async fn an_origin_may_refuse() {
    let (node, origin, _dir) = start().await;
    let mut client = Client::new(connect(&node).await);
    client.send(HANDSHAKE).await;
    let (mut server, _) = accept(&origin).await;
    server.write_all(b"HTTP/1.1 403 Forbidden\r\nContent-Length: 2\r\n\r\nno").await.unwrap();
    let reply = client.reply().await;
    assert_eq!((reply.status, reply.text()), (403, "no"));
    node.stop().await.unwrap();
}

#[tokio::test]
async fn other_protocols_are_not_tunnelled() {
    let (node, origin, _dir) = start().await;
    let mut client = Client::new(connect(&node).await);
    client
        .send(
            "GET / HTTP/1.1\r\nhost: t\r\nConnection: Upgrade, HTTP2-Settings\r\nUpgrade: h2c\r\n\
             HTTP2-Settings: AAMAAABkAAQAAP__\r\n\r\n",
        )
        .await;
    let (mut server, head) = accept(&origin).await;
    assert!(!head.contains("h2c") && !head.contains("http2-settings"), "{head}");
    // An origin that switches all the same is not believed.
    server.write_all(AGREED.as_bytes()).await.unwrap();
    client.reply().await.assert_problem(502);
    node.stop().await.unwrap();
}

#[tokio::test]
async fn a_tunnel_ends_with_the_node() {
    let (node, origin, _dir) = start().await;
    let mut client = Client::new(connect(&node).await);
    client.send(HANDSHAKE).await;
    let (mut server, _) = accept(&origin).await;
    server.write_all(AGREED.as_bytes()).await.unwrap();
    assert_eq!(client.reply().await.status, 101);
    client.send("ping").await;
    assert_eq!(read(&mut server, 4).await, b"ping");
    within(node.stop()).await.unwrap();
    assert!(client.rest().await.is_empty());
}
