//! The costs of a connection to the node: system calls and memory.
#![cfg(target_os = "linux")]
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;
use std::process::{Command, Stdio};

use straightway_testing::http::read_head;
use straightway_testing::wait_until;

use crate::process::Node;

fn start() -> (Node, tempfile::TempDir) {
    let dir = tempfile::TempDir::new_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let node = Node::start(&dir.path().join("test.cache"), &["--size", "64MiB", "--workers", "1"]);
    (node, dir)
}

/// Sends bytes, and returns the first line of an answer without a body.
fn ask(mut stream: &TcpStream, bytes: &[u8]) -> String {
    stream.write_all(bytes).unwrap();
    read_head(&mut BufReader::new(stream)).unwrap().0
}

#[test]
fn the_head_of_an_upload_is_acknowledged_at_once_and_hits_pay_nothing_for_it() {
    let (node, dir) = start();
    let mut client = node.client();
    assert_eq!(client.put("/k", b"stored").unwrap(), 201);
    let trace = dir.path().join("trace");
    let tracer = Command::new("strace")
        .args(["-f", "-e", "trace=setsockopt", "-p", &node.child.id().to_string(), "-o"])
        .arg(&trace)
        .stderr(Stdio::piped())
        .spawn();
    let Ok(mut tracer) = tracer else {
        return println!("SKIP strace is not installed: acknowledgements were not counted");
    };
    let mut report = BufReader::new(tracer.stderr.take().unwrap());
    let mut line = String::new();
    report.read_line(&mut line).unwrap();
    if line.contains("attached") {
        let calls = || std::fs::read_to_string(&trace).unwrap().matches("TCP_QUICKACK").count();
        for _ in 0..20 {
            assert_eq!(client.get("/k").unwrap().status, 200);
        }
        assert_eq!(calls(), 0);
        let mut stream = TcpStream::connect(node.data).unwrap();
        for upload in 1..=3 {
            stream.write_all(b"PUT /k HTTP/1.1\r\nhost: t\r\ncontent-length: 1\r\n\r\n").unwrap();
            wait_until("the head is acknowledged", || calls() == upload);
            assert!(ask(&stream, b"x").contains("204"));
        }
    } else {
        println!("SKIP strace may not attach here ({}): no call was counted", line.trim());
    }
    node.kill();
    tracer.wait().unwrap();
}

#[test]
fn an_idle_connection_takes_less_than_6_kib() {
    let (node, _dir) = start();
    assert_eq!(node.client().put("/k", b"stored").unwrap(), 201);
    let connect = |_| {
        let stream = TcpStream::connect(node.data).unwrap();
        assert!(ask(&stream, b"HEAD /k HTTP/1.1\r\nhost: t\r\n\r\n").contains("200"));
        stream
    };
    let _first: Vec<_> = (0..50).map(connect).collect();
    let before = node.anonymous_bytes();
    let idle: Vec<_> = (0..800).map(connect).collect();
    let per_connection = node.anonymous_bytes().saturating_sub(before) / 800;
    assert!(per_connection < 6 * 1024, "{per_connection} bytes");
    for stream in &idle {
        assert!(ask(stream, b"HEAD /other HTTP/1.1\r\nhost: t\r\n\r\n").contains("404"));
    }
}

#[test]
fn the_beginning_of_a_pipelined_request_outlasts_the_buffers() {
    let (node, _dir) = start();
    assert_eq!(node.client().put("/k", b"stored").unwrap(), 201);
    let stream = TcpStream::connect(node.data).unwrap();
    assert!(ask(&stream, b"HEAD /other HTTP/1.1\r\nhost: t\r\n\r\nHEAD /k HT").contains("404"));
    assert!(ask(&stream, b"TP/1.1\r\nhost: t\r\n\r\n").contains("200"));
}
