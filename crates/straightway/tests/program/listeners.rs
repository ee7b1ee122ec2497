//! Several data listeners, with and without TLS, and the monitoring listener.
#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test stops at the first surprise")]
use std::net::SocketAddr;
use std::path::PathBuf;

use crate::process::{Client, Node};

fn fixture(name: &str) -> String {
    let path = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures").join(name);
    path.to_str().unwrap().to_owned()
}

/// The data listeners that a node has printed, each with its scheme.
fn data_listeners(node: &Node) -> Vec<(&str, SocketAddr)> {
    let lines = node.lines.iter().filter_map(|line| line.strip_prefix("listening data "));
    lines
        .map(|url| url.split_once("://").unwrap())
        .map(|(scheme, address)| (scheme, address.parse().unwrap()))
        .collect()
}

#[test]
fn all_listeners_have_the_same_objects() {
    let dir = tempfile::tempdir().unwrap();
    let further = ["--listen", "127.0.0.1:0,127.0.0.1:0", "--size", "64MiB"];
    let node = Node::start(&dir.path().join("cache"), &further);
    let listeners = data_listeners(&node);
    assert_eq!(listeners.len(), 3, "{:?}", node.lines);
    assert_eq!(node.client().put("/k", b"body").unwrap(), 201);
    for (scheme, address) in listeners {
        assert_eq!(scheme, "http");
        assert_eq!(Client::connect(address).unwrap().get("/k").unwrap().body, b"body");
    }
}

#[test]
fn a_plain_listener_stands_beside_an_encrypted_one() {
    let dir = tempfile::tempdir().unwrap();
    let cert = fixture("tls-cert.pem");
    let key = fixture("tls-key.pem");
    let node = Node::start(
        &dir.path().join("cache"),
        &[
            "--listen-plain",
            "127.0.0.1:0",
            "--tls-cert",
            &cert,
            "--tls-key",
            &key,
            "--size",
            "64MiB",
        ],
    );
    let listeners = data_listeners(&node);
    let schemes: Vec<&str> = listeners.iter().map(|(scheme, _)| *scheme).collect();
    assert_eq!(schemes, ["https", "http"]);
    assert!(Client::connect(listeners[0].1).unwrap().get("/k").is_err(), "only TLS is spoken here");
    assert_eq!(Client::connect(listeners[1].1).unwrap().get("/k").unwrap().status, 404);
}

#[test]
fn the_monitoring_listener_has_only_health_and_metrics() {
    let dir = tempfile::tempdir().unwrap();
    let node =
        Node::start(&dir.path().join("cache"), &["--monitor", "127.0.0.1:0", "--size", "64MiB"]);
    let line = node.lines.iter().find_map(|line| line.strip_prefix("listening monitor http://"));
    let address: SocketAddr = line.unwrap().parse().unwrap();
    let monitor = || Client::connect(address).unwrap();
    assert_eq!(monitor().get("/health/live").unwrap().text(), "live\n");
    assert_eq!(monitor().get("/health/ready").unwrap().text(), "ready\n");
    assert!(monitor().get("/metrics").unwrap().text().contains("straightway_health_status"));
    for path in ["/", "/api", "/api/config", "/api/objects", "/api/stats"] {
        assert_eq!(Client::connect(node.admin).unwrap().get(path).unwrap().status, 200, "{path}");
        assert_eq!(monitor().get(path).unwrap().status, 404, "{path}");
    }
    for path in ["/events", "/metrics/../api/objects"] {
        assert_eq!(monitor().get(path).unwrap().status, 404, "{path}");
    }
    assert_eq!(monitor().delete("/api/config").unwrap(), 404);
    assert_eq!(monitor().delete("/metrics").unwrap(), 405);
}

#[test]
fn a_node_without_a_token_keeps_the_monitoring_listener_on_loopback() {
    let dir = tempfile::tempdir().unwrap();
    let started =
        Node::try_start(&dir.path().join("cache"), &["--monitor", "0.0.0.0:0", "--size", "64MiB"]);
    assert!(started.is_err(), "it can be reached from other machines");
}

#[test]
fn a_plain_listener_needs_a_token_too() {
    let dir = tempfile::tempdir().unwrap();
    let started = Node::try_start(
        &dir.path().join("cache"),
        &["--listen-plain", "0.0.0.0:0", "--size", "64MiB"],
    );
    assert!(started.is_err(), "it can be reached from other machines");
}
