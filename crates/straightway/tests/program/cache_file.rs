//! The cache file of a running node is deleted or replaced: the node reports that it is not ready, and why.
#![allow(clippy::expect_used, reason = "a test that cannot go on says so")]
use std::fs::{self, File};
use std::time::{Duration, Instant};

use crate::process::{Answer, Client, Node};

/// How long a node may take to notice: much longer than it takes.
const PATIENCE: Duration = Duration::from_mins(1);

/// Waits until `/health/ready` has this status, and returns the response.
fn ready_answers(node: &Node, status: u16) -> Answer {
    let deadline = Instant::now() + PATIENCE;
    loop {
        let mut admin = Client::connect(node.admin).expect("it accepts");
        let answer = admin.get("/health/ready").expect("an answer");
        if answer.status == status {
            return answer;
        }
        assert!(Instant::now() < deadline, "{answer:?} in the end");
        // Pause: another process is asked again.
        std::thread::sleep(Duration::from_millis(20));
    }
}

#[test]
fn a_node_is_ready_only_while_its_cache_file_is_in_place() {
    let dir = tempfile::tempdir().expect("a folder");
    let [cache, aside, other, log] =
        ["cache", "aside", "other", "log"].map(|name| dir.path().join(name));
    let node = Node::start_logged(&cache, &["--size", "64MiB"], &log);
    let in_place = |value: u8| {
        let metrics = Client::connect(node.admin).and_then(|mut admin| admin.get("/metrics"));
        let metrics = String::from_utf8(metrics.expect("metrics").body).expect("text");
        assert!(metrics.contains(&format!("\nstraightway_cache_file_in_place {value}\n")));
    };
    ready_answers(&node, 200);
    in_place(1);
    fs::rename(&cache, &aside).expect("moved");
    let answer = String::from_utf8(ready_answers(&node, 503).body).expect("text");
    assert!(answer.contains("deleted or moved"), "{answer}");
    in_place(0);
    // It goes on with the open file.
    assert_eq!(node.client().put("/a", b"a").expect("an answer"), 201);
    fs::rename(&aside, &cache).expect("moved back");
    ready_answers(&node, 200);

    fs::hard_link(&cache, &aside).expect("linked");
    fs::write(&other, b"another file").expect("written");
    fs::rename(&other, &cache).expect("replaced");
    let answer = String::from_utf8(ready_answers(&node, 503).body).expect("text");
    assert!(answer.contains("replaced"), "{answer}");
    fs::rename(&aside, &cache).expect("moved back");
    ready_answers(&node, 200);

    File::options()
        .write(true)
        .open(&cache)
        .and_then(|file| file.set_len(4096))
        .expect("truncated");
    let answer = String::from_utf8(ready_answers(&node, 503).body).expect("text");
    assert!(answer.contains("truncated"), "{answer}");
    let log = fs::read_to_string(&log).expect("the log");
    for loss in ["deleted or moved", "was replaced", "was truncated"] {
        assert_eq!(log.matches(loss).count(), 1, "{loss}: {log}");
    }
    assert!(log.contains(&cache.display().to_string()) && log.contains("is back"), "{log}");
}
