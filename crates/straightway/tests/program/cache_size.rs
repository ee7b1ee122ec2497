//! The size of a cache file and the memory of its index, from one start to the next.
#![allow(clippy::expect_used, reason = "a test that cannot go on says so")]
use straightway_testing::skips_long_test;

use crate::process::{Client, Node};

#[test]
fn a_cache_keeps_its_size_grows_with_its_objects_and_never_shrinks() {
    let dir = tempfile::tempdir().expect("a folder");
    let cache = dir.path().join("cache");
    let node = Node::start(&cache, &["--size", "64MiB"]);
    assert_eq!(node.client().put("/a", b"first").expect("an answer"), 201);
    drop(node);
    for (flags, expected) in [
        (&[][..], "cache 64.0 MiB file,"),
        (&["--size", "96MiB"][..], "cache 96.0 MiB file, grown from 64.0 MiB,"),
        (&[][..], "cache 96.0 MiB file,"),
    ] {
        let node = Node::start(&cache, flags);
        assert!(node.lines.iter().any(|line| line.starts_with(expected)), "{:?}", node.lines);
        assert_eq!(node.client().get("/a").expect("an answer").body, b"first");
    }
    assert!(Node::try_start(&cache, &["--size", "64MiB"]).is_err(), "a smaller size is refused");
    let mut too_large = Node::command(&cache, &["--size", "15TiB"]);
    let stderr = too_large.stderr(std::process::Stdio::piped()).output().expect("it ends").stderr;
    let stderr = String::from_utf8_lossy(&stderr);
    let (_, rest) = stderr.split_once("can grow to at most ").expect(&stderr);
    let largest = rest.split('.').next().expect("a size");
    let advice = format!("--cache {0}={largest} --cache {0}.2=15350GiB", cache.display());
    assert!(stderr.contains(&advice), "{stderr}");
    let node = Node::start(&cache, &[]);
    assert_eq!(node.client().get("/a").expect("an answer").body, b"first");
}

#[test]
fn a_share_of_the_free_space_grows_a_cache_and_never_erases_it() {
    let dir = tempfile::tempdir().expect("a folder");
    let system = rustix::fs::statvfs(dir.path()).expect("the file system");
    let hundredth = system.f_bavail * system.f_frsize / 100;
    if !(16 << 20..4 << 30).contains(&hundredth) {
        return eprintln!("SKIP a hundredth of the free space is {hundredth} bytes");
    }
    let cache = dir.path().join("cache");
    let len = || std::fs::metadata(&cache).expect("the file").len();
    let node = Node::start(&cache, &["--size", "1%"]);
    assert_eq!(node.client().put("/a", b"first").expect("an answer"), 201);
    drop(node);
    let first = len();
    // Other tests use the same file system.
    assert!((hundredth / 2..hundredth * 2).contains(&first), "{first} of {hundredth}");
    for share in ["2 %", "1%"] {
        let node = Node::start(&cache, &["--size", share, "--format"]);
        assert_eq!(node.client().get("/a").expect("an answer").body, b"first");
        assert!(len() > first, "{share}");
    }
    for share in ["0%", "100%", "1.5%", "%"] {
        assert!(Node::try_start(&cache, &["--size", share]).is_err(), "{share}");
    }
}

#[test]
fn the_newest_object_is_kept_when_the_index_is_full() {
    if skips_long_test() {
        return;
    }
    let dir = tempfile::tempdir().expect("a folder");
    // Room for less than 4,000 objects.
    let flags = ["--size", "64MiB", "--index-memory", "64KiB"];
    let log = dir.path().join("log");
    let node = Node::start_logged(&dir.path().join("cache"), &flags, &log);
    let mut client = node.client();
    let evicted = || {
        let stats = Client::connect(node.admin).and_then(|mut admin| admin.get("/api/stats"));
        let stats: serde_json::Value =
            serde_json::from_slice(&stats.expect("an answer").body).expect("JSON");
        stats["cache"]["evicted"]["index_memory"].as_u64().expect("a number")
    };
    for number in 0..4000 {
        assert_eq!(client.put(&format!("/{number}"), &[7; 400]).expect("an answer"), 201);
    }
    assert!(evicted() > 0);
    assert_eq!(client.get("/3999").expect("an answer").status, 200);
    assert_eq!(client.get("/0").expect("an answer").status, 404);
    let log = std::fs::read_to_string(log).expect("the log");
    assert_eq!(log.matches("the index is full").count(), 1, "{log}");
}
