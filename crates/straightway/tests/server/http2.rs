//! HTTP/2 on the data listener: the same answers, and limits for each stream.
#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test stops at the first surprise")]
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{Method, Request, Response};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use straightway::config::settings::{MoreSettings, TlsPaths};
use straightway::node::Node;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use crate::support::{Client, TestNode, pattern, settings, within};

type Sender = SendRequest<Full<Bytes>>;

/// Speaks HTTP/2 at once, without asking whether the node does.
async fn speak(io: impl AsyncRead + AsyncWrite + Unpin + Send + 'static) -> Sender {
    let mut builder = Builder::new(TokioExecutor::new());
    builder.initial_stream_window_size(64 * 1024).initial_connection_window_size(16 << 20);
    let (sender, connection) = within(builder.handshake(TokioIo::new(io))).await.unwrap();
    tokio::spawn(connection);
    sender
}

async fn connect(node: &TestNode) -> Sender {
    speak(TcpStream::connect(node.address()).await.unwrap()).await
}

async fn send(
    sender: &mut Sender,
    method: Method,
    path: &str,
    headers: &[(&str, &str)],
    body: Vec<u8>,
) -> Response<Incoming> {
    let mut request = Request::builder().method(method).uri(format!("http://any.example{path}"));
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    within(sender.send_request(request.body(Full::from(body)).unwrap())).await.unwrap()
}

async fn whole(response: Response<Incoming>) -> Bytes {
    within(response.into_body().collect()).await.unwrap().to_bytes()
}

#[tokio::test]
async fn a_body_in_frames_needs_no_copy_of_its_own() {
    let node = TestNode::start().await;
    let cache = node.node().state().cache();
    let body = pattern(1, (3 << 20) + 5);
    cache.set_memory(16 << 20);
    cache.store("k", body.clone().into()).await.unwrap();
    let response = send(&mut connect(&node).await, Method::GET, "/k", &[], Vec::new()).await;
    assert!(whole(response).await == body);
    assert_eq!(cache.zero_copy_stats_now().bytes_copied, 0);
    node.stop().await;
}

#[tokio::test]
async fn answers_are_those_of_http1() {
    let node = TestNode::start().await;
    let mut sender = connect(&node).await;
    for size in [0, 1000, 65_536, 3_000_001] {
        let path = format!("/{size}");
        let body = pattern(size as u64, size);
        let stored = send(&mut sender, Method::PUT, &path, &[], body.clone()).await;
        assert_eq!(stored.status(), 201);
        let response = send(&mut sender, Method::GET, &path, &[], Vec::new()).await;
        assert_eq!((response.status().as_u16(), response.version()), (200, http::Version::HTTP_2));
        let etag = response.headers()["etag"].clone();
        assert!(whole(response).await == body, "{size} bytes");
        let plain = node.get(&size.to_string(), "").await;
        assert_eq!(plain.header("etag"), etag.to_str().ok());
        let head = send(&mut sender, Method::HEAD, &path, &[], Vec::new()).await;
        assert_eq!(head.headers()["content-length"], size.to_string());
    }
    let range = [("range", "bytes=1000000-2000000")];
    let part = send(&mut sender, Method::GET, "/3000001", &range, Vec::new()).await;
    assert_eq!(part.status(), 206);
    assert!(whole(part).await == pattern(3_000_001, 3_000_001)[1_000_000..=2_000_000]);
    let missing = send(&mut sender, Method::GET, "/missing", &[], Vec::new()).await;
    assert_eq!(missing.headers()["content-type"], "application/problem+json");
    assert_eq!(missing.status(), 404);
    let len = whole(missing).await.len();
    let missing = send(&mut sender, Method::HEAD, "/missing", &[], Vec::new()).await;
    assert_eq!(missing.status(), 404);
    assert_eq!(missing.headers()["content-length"], len.to_string());
    assert!(whole(missing).await.is_empty(), "an answer to HEAD has no body");
    drop(sender);
    node.settled().await;
    let http = node.http();
    assert_eq!((http.aborted_responses, http.mapped_bytes_refused), (0, 0));
    assert!(http.sent_bytes > 2 * 3_000_001);
    node.stop().await;
}

#[tokio::test]
async fn many_requests_share_a_connection() {
    let node = TestNode::start().await;
    let body = pattern(1, 300_000);
    node.put("k", &body).await;
    let sender = connect(&node).await;
    let requests = (0..150).map(|_| {
        let mut sender = sender.clone();
        tokio::spawn(async move {
            whole(send(&mut sender, Method::GET, "/k", &[], Vec::new()).await).await
        })
    });
    for answer in requests.collect::<Vec<_>>() {
        assert!(answer.await.unwrap() == body);
    }
    assert_eq!(node.http().connections_open(), 1);
    node.stop().await;
}

#[tokio::test]
async fn a_stream_that_is_not_read_ends_alone() {
    let node =
        TestNode::start_with(|settings| settings.send_timeout = Duration::from_millis(300)).await;
    let body = pattern(1, 3_000_000);
    node.put("k", &body).await;
    let mut sender = connect(&node).await;
    let unread = send(&mut sender, Method::GET, "/k", &[], Vec::new()).await;
    within(async {
        while node.http().aborted_responses == 0 {
            tokio::task::yield_now().await;
        }
    })
    .await;
    assert!(within(unread.into_body().collect()).await.is_err(), "it was reset");
    let next = send(&mut sender, Method::GET, "/k", &[], Vec::new()).await;
    assert!(whole(next).await == body, "the connection goes on");
    node.stop().await;
}

#[tokio::test]
async fn pings_do_not_keep_a_connection_open() {
    let node =
        TestNode::start_with(|settings| settings.idle_timeout = Duration::from_millis(300)).await;
    let io = TokioIo::new(TcpStream::connect(node.address()).await.unwrap());
    let mut builder = Builder::new(TokioExecutor::new());
    builder.timer(TokioTimer::new()).keep_alive_while_idle(true);
    builder.keep_alive_interval(Duration::from_millis(20));
    let (mut sender, connection) = within(builder.handshake(io)).await.unwrap();
    let connection = tokio::spawn(connection);
    let missing = send(&mut sender, Method::GET, "/missing", &[], Vec::new()).await;
    assert_eq!(missing.status(), 404);
    drop(missing);
    // The client itself does not end it while it has a sender.
    drop(within(connection).await.unwrap());
    drop(sender);
    node.stop().await;
}

#[tokio::test]
async fn a_stopping_node_finishes_streams() {
    let node = TestNode::start().await;
    let body = pattern(1, 3_000_000);
    node.put("k", &body).await;
    let mut sender = connect(&node).await;
    let begun = send(&mut sender, Method::GET, "/k", &[], Vec::new()).await;
    let (inner, _dir) = node.into_node();
    let stopping = tokio::spawn(inner.stop());
    assert!(whole(begun).await == body);
    within(stopping).await.unwrap().unwrap();
    assert!(
        within(sender.ready()).await.is_err(),
        "the client knows that the connection has ended"
    );
}

#[tokio::test]
async fn a_stopping_node_answers_requests_that_cross_its_goaway() {
    let node = TestNode::start().await;
    let mut first = connect(&node).await;
    let mut second = first.clone();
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
    let (first, second) = tokio::join!(
        send(&mut first, Method::GET, "/k", &[], Vec::new()),
        send(&mut second, Method::GET, "/k", &[], Vec::new()),
    );
    assert_eq!((first.status().as_u16(), second.status().as_u16()), (404, 404));
    drop((first, second));
    within(stopping).await.unwrap().unwrap();
}

fn fixture(name: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures").join(name)
}

/// Connects with both HTTP versions on offer. Returns the negotiated protocol and the connection.
async fn handshake(node: &Node) -> (Option<Vec<u8>>, tokio_rustls::client::TlsStream<TcpStream>) {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(fixture("tls-cert.pem")).unwrap()).unwrap();
    #[expect(deprecated, reason = "the program has no other provider")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let mut config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    let stream = TcpStream::connect(node.ready().data[0]).await.unwrap();
    let name = ServerName::try_from("localhost").unwrap();
    let stream = within(TlsConnector::from(Arc::new(config)).connect(name, stream)).await.unwrap();
    (stream.get_ref().1.alpn_protocol().map(<[u8]>::to_vec), stream)
}

#[tokio::test]
async fn tls_clients_choose_and_a_setting_switches_it_off() {
    for http1_only in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let mut settings = settings(&dir);
        settings.tls =
            Some(TlsPaths { cert: fixture("tls-cert.pem"), key: fixture("tls-key.pem") });
        let mut more = MoreSettings::default();
        more.http1_only = http1_only;
        let node = Node::start_with(settings, more).await.unwrap();
        let (protocol, stream) = handshake(&node).await;
        if http1_only {
            assert_eq!(protocol.as_deref(), Some(&b"http/1.1"[..]));
            assert_eq!(Client::new(stream).get("k", "").await.status, 404);
        } else {
            assert_eq!(protocol.as_deref(), Some(&b"h2"[..]));
            let mut sender = speak(stream).await;
            let body = pattern(1, 200_000);
            let stored = send(&mut sender, Method::PUT, "/k", &[], body.clone()).await;
            assert_eq!(stored.status(), 201);
            let response = send(&mut sender, Method::GET, "/k", &[], Vec::new()).await;
            assert!(whole(response).await == body);
        }
        node.stop().await.unwrap();
    }
}
