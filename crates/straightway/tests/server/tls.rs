//! TLS: the same answers, and never a mapped byte in the hands of the encryption.
#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test stops at the first surprise")]
use std::path::PathBuf;
use std::sync::Arc;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use straightway::config::settings::TlsPaths;
use straightway::node::{Node, NodeError};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::support::{Client, TestNode, mapped, pattern, settings, within};

fn fixture(name: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures").join(name)
}

fn paths() -> TlsPaths {
    TlsPaths { cert: fixture("tls-cert.pem"), key: fixture("tls-key.pem") }
}

async fn connect(node: &TestNode) -> Client<TlsStream<TcpStream>> {
    connect_trusting(node, "tls-cert.pem").await.unwrap()
}

/// Connects as a client that trusts this certificate only.
async fn connect_trusting(
    node: &TestNode,
    cert: &str,
) -> std::io::Result<Client<TlsStream<TcpStream>>> {
    connect_after(node, cert, "").await
}

/// Sends something before the handshake.
async fn connect_after(
    node: &TestNode,
    cert: &str,
    first: &str,
) -> std::io::Result<Client<TlsStream<TcpStream>>> {
    let mut stream = TcpStream::connect(node.address()).await.unwrap();
    stream.write_all(first.as_bytes()).await.unwrap();
    handshake(stream, cert).await
}

async fn handshake(stream: TcpStream, cert: &str) -> std::io::Result<Client<TlsStream<TcpStream>>> {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(fixture(cert)).unwrap()).unwrap();
    #[expect(deprecated, reason = "the program has no other provider")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    let name = ServerName::try_from("localhost").unwrap();
    within(TlsConnector::from(Arc::new(config)).connect(name, stream)).await.map(Client::new)
}

#[tokio::test]
async fn a_body_in_frames_is_encrypted_without_a_copy() {
    let node = TestNode::start_with(|settings| settings.tls = Some(paths())).await;
    let cache = node.node().state().cache();
    let body = pattern(1, (3 << 20) + 5);
    cache.set_memory(16 << 20);
    cache.store("k", body.clone().into()).await.unwrap();
    assert!(connect(&node).await.get("k", "").await.body == body);
    let paths = cache.zero_copy_stats_now();
    assert_eq!((paths.bytes_copied, paths.bytes_served), (0, body.len() as u64));
    node.stop().await;
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn queued_records_arrive_although_their_client_sends_more_while_the_node_stops() {
    let node = TestNode::start_with(|settings| settings.tls = Some(paths())).await;
    let state = node.node().state().clone();
    // It fits the node's send queue, but not the client's buffers.
    let body = pattern(1, 100_000);
    state.cache().store("k", body.clone().into()).await.unwrap();
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.set_recv_buffer_size(16 * 1024).unwrap();
    let stream = socket.connect(node.address()).await.unwrap();
    let mut client = handshake(stream, "tls-cert.pem").await.unwrap();
    client.send("GET /k HTTP/1.1\r\nhost: t\r\n\r\n").await;
    within(client.stream().read_u8()).await.unwrap();
    let stopping = tokio::spawn(node.stop());
    straightway_testing::until("the connection ends", || {
        state.http_stats().connections_open() == 0
    })
    .await;
    assert!(!stopping.is_finished());
    client.send("\r\n").await;
    assert!(client.rest().await.ends_with(&body));
    stopping.await.unwrap();
}

#[tokio::test]
async fn a_renewed_certificate_is_for_new_connections() {
    let dir = tempfile::tempdir().unwrap();
    let paths = TlsPaths { cert: dir.path().join("cert.pem"), key: dir.path().join("key.pem") };
    let renew = |cert, key| {
        std::fs::copy(fixture(cert), &paths.cert).unwrap();
        std::fs::copy(fixture(key), &paths.key).unwrap();
    };
    renew("tls-cert.pem", "tls-key.pem");
    let node = TestNode::start_with(|settings| settings.tls = Some(paths.clone())).await;
    let mut old = connect(&node).await;
    let mut admin = node.admin_client().await;
    let reload = "POST /api/config HTTP/1.1\r\nhost: t\r\ncontent-length: 0\r\n\r\n";

    // Half of a renewal: the old pair stays.
    std::fs::copy(fixture("tls-renewed-cert.pem"), &paths.cert).unwrap();
    admin.send(reload).await;
    let reply = admin.reply().await;
    reply.assert_problem(409);
    assert!(reply.text().contains("belong to each other"), "{}", reply.text());
    assert_eq!(connect(&node).await.get("k", "").await.status, 404);

    renew("tls-renewed-cert.pem", "tls-renewed-key.pem");
    admin.send(reload).await;
    assert_eq!(admin.reply().await.status, 200);
    assert!(connect_trusting(&node, "tls-cert.pem").await.is_err());
    let mut new = connect_trusting(&node, "tls-renewed-cert.pem").await.unwrap();
    assert_eq!((new.get("k", "").await.status, old.get("k", "").await.status), (404, 404));
    node.stop().await;
}

#[tokio::test]
async fn objects_are_served_encrypted_and_copied() {
    let node = TestNode::start_with(|settings| settings.tls = Some(paths())).await;
    assert!(node.node().ready().tls);
    node.set_zero_copy(mapped(true));
    let mut client = connect(&node).await;
    for size in [0, 1000, 65_536, 3_000_001] {
        let body = pattern(size as u64, size);
        assert_eq!(client.put(&size.to_string(), "", &body).await.status, 201);
        assert!(client.get(&size.to_string(), "").await.body == body, "{size} bytes");
    }
    let range = client.get("3000001", "range: bytes=1000000-2000000\r\n").await;
    assert!(
        range.status == 206 && range.body == pattern(3_000_001, 3_000_001)[1_000_000..=2_000_000]
    );
    let stats = node.node().state().cache().zero_copy_stats().await;
    assert_eq!(
        (stats.sendfile_transfers, stats.mmap_reads),
        (0, 0),
        "no mapped slice goes to the encryption"
    );
    assert!(stats.bytes_copied >= 3_000_001 + 65_536, "its copies are counted");
    assert!(straightway_buffer::copied().encrypt >= 3_000_001 + 65_536, "counted as encryption");
    assert_eq!(node.http().mapped_bytes_refused, 0);
    node.stop().await;
}

#[tokio::test]
async fn the_proxy_header_comes_before_the_handshake() {
    let node = TestNode::start_more(|settings, more| {
        settings.tls = Some(paths());
        more.proxy_protocol.extend("127.0.0.1".parse());
    })
    .await;
    let mut client = connect_after(&node, "tls-cert.pem", "PROXY TCP4 192.0.2.1 127.0.0.1 1 2\r\n")
        .await
        .unwrap();
    assert_eq!(client.get("k", "").await.status, 404);
    node.stop().await;
}

#[tokio::test]
async fn plain_text_on_an_encrypted_port_is_a_failed_handshake() {
    let node = TestNode::start_with(|settings| settings.tls = Some(paths())).await;
    let mut plain = node.client().await;
    plain.send("GET /k HTTP/1.1\r\nhost: t\r\n\r\n").await;
    let mut answer = Vec::new();
    let _ = within(plain.stream().read_to_end(&mut answer)).await;
    assert!(!answer.starts_with(b"HTTP"));
    within(async {
        while node.http().tls_failures == 0 {
            tokio::task::yield_now().await;
        }
    })
    .await;
    assert_eq!(connect(&node).await.get("k", "").await.status, 404, "others are not disturbed");
    node.stop().await;
}

#[tokio::test]
async fn unusable_files_are_named() {
    let dir = tempfile::tempdir().unwrap();
    for (cert, key) in [
        ("missing.pem", "tls-key.pem"),
        ("tls-cert.pem", "missing.pem"),
        ("tls-key.pem", "tls-key.pem"),
    ] {
        let mut settings = settings(&dir);
        settings.tls = Some(TlsPaths { cert: fixture(cert), key: fixture(key) });
        let Err(NodeError::Tls(error)) = Node::start(settings).await else {
            panic!("{cert} with {key} was accepted")
        };
        let wrong = if cert == "tls-cert.pem" { key } else { cert };
        assert!(error.to_string().contains(wrong), "{error}");
    }
}
