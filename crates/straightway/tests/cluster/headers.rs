//! Headers of a PUT to one member of a cluster: all members return them.
#![allow(clippy::expect_used, reason = "a test that cannot go on says so")]
use crate::nodes::Nodes;
use crate::process::{Answer, body_of};

const SENT: [(&str, &str); 8] = [
    ("cache-control", "private, max-age=3600"),
    ("content-disposition", "attachment; filename=\"a.bin\""),
    ("content-encoding", "gzip"),
    ("content-type", "text/x-kept"),
    ("expires", "Thu, 01 Jan 2026 00:00:00 GMT"),
    ("link", "</a>; rel=next"),
    ("link", "</b>; rel=prev"),
    ("x-amz-meta-owner", "me"),
];

fn put(nodes: &Nodes, at: usize, path: &str, len: usize) {
    let body = body_of(path, 1, len);
    let answer = nodes.client(at).request("PUT", path, &SENT, Some(&body)).expect("an answer");
    assert_eq!(answer.status, 201, "{path}");
}

/// The headers of an answer that a PUT has sent.
fn kept(answer: &Answer) -> Vec<(&str, &str)> {
    let headers = answer.headers.iter().map(|(name, value)| (name.as_str(), value.as_str()));
    let mut kept: Vec<_> =
        headers.filter(|(name, _)| SENT.iter().any(|(sent, _)| sent == name)).collect();
    kept.sort_unstable();
    kept
}

/// Reads an object from a member, by each method.
fn read(nodes: &Nodes, at: usize, path: &str, len: usize) {
    let body = body_of(path, 1, len);
    let part = [("range", "bytes=10-19")];
    // The first of them finds no copy here, if the member has none.
    for (method, headers, status, body) in [
        ("HEAD", &[][..], 200, &[][..]),
        ("GET", &part, 206, &body[10..20]),
        ("GET", &[], 200, &body),
        ("GET", &[], 200, &body),
    ] {
        // The member may have to find the leader first.
        nodes.wait_for("it answers", |nodes| nodes.ready(at) == Some(200));
        let answer = nodes.client(at).request(method, path, headers, None).expect("an answer");
        assert_eq!(answer.status, status, "{method} {path} from {at}");
        assert!(answer.body == body, "{method} {path} from {at}");
        assert_eq!(kept(&answer), SENT, "{method} {path} from {at}");
    }
}

#[test]
fn headers_are_returned_by_all_members_also_after_restarts() {
    let mut nodes = Nodes::start_with(3, &["--copies", "2", "--log-entries", "20"]);
    let objects = [("/small", 100, 0), ("/large", 3_000_000, 1)];
    for (path, len, at) in objects {
        put(&nodes, at, path, len);
    }
    let without = nodes.client(2).put("/plain", b"plain").expect("an answer");
    assert_eq!(without, 201);
    for at in 0..3 {
        for (path, len, _) in objects {
            read(&nodes, at, path, len);
        }
        assert_eq!(
            kept(&nodes.get(at, "/plain", &[])),
            [("content-type", "application/octet-stream")]
        );
    }

    // A member that was away gets the entry from a snapshot, and the body with its headers from another member.
    nodes.kill(2);
    put(&nodes, 0, "/meanwhile", 100_000);
    for n in 0..60 {
        assert_eq!(nodes.client(1).put(&format!("/{n}"), b"x").expect("an answer"), 201);
    }
    nodes.restart(2);
    read(&nodes, 2, "/meanwhile", 100_000);
    let snapshots = (0..2).map(|at| nodes.stat(at, "transfers_snapshots")).sum::<u64>();
    assert!(snapshots > 0, "the log was cut");

    for at in 0..3 {
        nodes.kill(at);
    }
    for at in 0..3 {
        nodes.restart(at);
    }
    for (path, len, _) in objects {
        for at in 0..3 {
            read(&nodes, at, path, len);
        }
    }
}
