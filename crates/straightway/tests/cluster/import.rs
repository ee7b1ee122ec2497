//! Nodes that already have objects when they join a cluster: those of the first node are imported, those of the others are removed.
#![allow(clippy::expect_used, reason = "a test that cannot go on says so")]
use std::fs::File;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use straightway_testing::{Process, skips_long_test};

use crate::nodes::{Nodes, Setup};
use crate::process::{Node, body_of};

/// Fills the cache file that node `at` will have, by a node without a cluster.
fn fill(folder: &Path, at: usize, paths: &[(&str, usize)]) {
    fill_as(folder, at, ("256MiB", "old"), paths);
}

fn fill_as(folder: &Path, at: usize, (size, tag): (&str, &str), paths: &[(&str, usize)]) {
    let mut node = Node::start(&folder.join(format!("node{at}.cache")), &["--size", size]);
    for (path, len) in paths {
        let headers =
            [("cache-tag", tag), ("content-type", "text/x-old"), ("x-amz-meta-from", "before")];
        let body = body_of(path, 1, *len);
        let answer = node.client().request("PUT", path, &headers, Some(&body));
        assert_eq!(answer.expect("an answer").status, 201);
    }
    node.child.terminate();
}

#[test]
fn a_first_node_brings_its_cache_along_and_one_that_joins_does_not() {
    let folder = tempfile::tempdir().expect("a folder");
    let uploads = [("/own/small", 10), ("/own/large", 3_000_000), ("/own/empty", 0)];
    fill(folder.path(), 0, &uploads);
    fill(folder.path(), 2, &[("/theirs", 10_000), ("/own/small", 20)]);
    let there = Setup { folder: Some(folder.path().to_owned()), ..Setup::default() };
    let mut nodes = Nodes::start_as(3, &[], vec![there.clone(), Setup::default(), there]);
    let served = |nodes: &Nodes, at: usize| {
        for (path, len) in uploads {
            let answer = nodes.get(at, path, &[("consistency", "linearizable")]);
            assert_eq!(answer.status, 200, "{path} from node {at}");
            assert!(answer.body == body_of(path, 1, len), "{path} from node {at}");
            assert_eq!(answer.header("content-type"), Some("text/x-old"));
            assert_eq!(answer.header("x-amz-meta-from"), Some("before"));
        }
        nodes.assert_gone(at, "/theirs", &[]);
    };
    for at in 0..3 {
        served(&nodes, at);
    }
    assert!(nodes.log(2).contains("has been removed"), "{}", nodes.log(2));

    // The import runs only once, so purged objects do not come back at the next start.
    assert_eq!(nodes.purge(1, r#"{"tag": "old"}"#).expect("an answer").1["purged"], 3);
    nodes.kill(0);
    nodes.restart(0);
    nodes.wait_for("it is ready", |nodes| nodes.ready(0) == Some(200));
    for (path, _) in uploads {
        nodes.assert_gone(0, path, &[]);
    }
}

#[test]
fn objects_that_cannot_be_imported_are_dropped_for_good() {
    let folder = tempfile::tempdir().expect("a folder");
    fill(folder.path(), 0, &[("/sound", 10)]);
    // The cache takes such a tag, the catalogue does not.
    let long = "t".repeat(300);
    fill_as(folder.path(), 0, ("256MiB", &long), &[("/odd/1", 10), ("/odd/2", 100_000)]);
    let there = Setup { folder: Some(folder.path().to_owned()), ..Setup::default() };
    let mut nodes = Nodes::start_as(1, &[], vec![there]);
    let log = nodes.log(0);
    assert!(log.contains("objects stored before the node joined were not imported"), "{log}");
    assert!(log.contains("a tag has 300 bytes"), "{log}");
    assert_eq!(nodes.client(0).get("/sound").expect("an answer").body, body_of("/sound", 1, 10));
    assert_eq!(nodes.client(0).get("/odd/1").expect("an answer").status, 404);

    assert_eq!(nodes.client(0).delete("/sound").expect("an answer"), 204);
    assert_eq!(nodes.client(0).put("/odd/1", b"new").expect("an answer"), 201);
    nodes.kill(0);
    nodes.restart(0);
    nodes.wait_for("it is ready", |nodes| nodes.ready(0) == Some(200));
    assert_eq!(nodes.client(0).get("/odd/1").expect("an answer").body, b"new");
    for path in ["/sound", "/odd/2"] {
        assert_eq!(nodes.client(0).get(path).expect("an answer").status, 404, "{path}");
    }
}

#[test]
fn an_interrupted_import_is_resumed() {
    if skips_long_test() {
        return;
    }
    let folder = tempfile::tempdir().expect("a folder");
    let paths: Vec<_> = (0..300).map(|n| format!("/own/{n}")).collect();
    let uploads: Vec<_> = paths.iter().map(|path| (path.as_str(), 100_000)).collect();
    fill(folder.path(), 0, &uploads);
    let log = folder.path().join("first.log");
    let flags = ["--cluster", "--cluster-listen", "127.0.0.1:0", "--size", "256MiB"];
    let mut command = Node::command(&folder.path().join("node0.cache"), &flags);
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(File::create(&log).expect("a log"));
    let mut first = Process::spawn(&mut command).expect("it starts");
    let logged = || std::fs::read_to_string(&log).unwrap_or_default();
    while !logged().contains("the cluster has a leader") {
        assert!(first.try_wait().expect("a child").is_none(), "{}", logged());
        // Pause: another process is looked at again.
        std::thread::sleep(Duration::from_millis(1));
    }
    // Wherever it is by now.
    first.signal("TERM").expect("it runs");
    assert!(first.wait().expect("its end").success(), "{}", logged());

    let there = Setup { folder: Some(folder.path().to_owned()), ..Setup::default() };
    let nodes = Nodes::start_as(1, &[], vec![there]);
    let mut client = nodes.client(0);
    for (path, len) in uploads {
        let answer = client.get(path).expect("an answer");
        assert_eq!(answer.status, 200, "{path}");
        assert!(answer.body == body_of(path, 1, len), "{path}");
    }
}

#[test]
fn evictions_during_the_import_of_a_full_cache_are_reported() {
    let folder = tempfile::tempdir().expect("a folder");
    let paths: Vec<_> = (0..40).map(|n| format!("/own/{n}")).collect();
    let uploads: Vec<_> = paths.iter().map(|path| (path.as_str(), 1_000_000)).collect();
    fill_as(folder.path(), 0, ("32MiB", "old"), &uploads);
    let there = Setup { folder: Some(folder.path().to_owned()), size: "32MiB", ..Setup::default() };
    let nodes = Nodes::start_as(1, &[], vec![there]);
    assert!(nodes.log(0).contains("were evicted while the others were copied"), "{}", nodes.log(0));
    let mut client = nodes.client(0);
    for (path, len) in uploads {
        // An object that was evicted after its import gets 503 until the eviction is noticed, which this request causes.
        nodes.wait_for("it is there, or known to be gone", |_| {
            let answer = client.get(path).expect("an answer");
            match answer.status {
                200 => assert!(answer.body == body_of(path, 1, len), "{path}"),
                404 => {}
                other => assert_eq!(other, 503, "{path}"),
            }
            answer.status != 503
        });
    }
}

#[test]
fn a_members_own_default_lifetime_ends_nothing_that_others_put() {
    if skips_long_test() {
        return;
    }
    let short = Setup { args: vec!["--ttl".to_owned(), "1s".to_owned()], ..Setup::default() };
    let nodes = Nodes::start_as(3, &[], vec![Setup::default(), Setup::default(), short]);
    assert_eq!(nodes.client(0).put("/for-ever", b"kept").expect("an answer"), 201);
    assert_eq!(nodes.client(2).put("/short", b"gone").expect("an answer"), 201);
    for at in 0..3 {
        nodes.wait_for("it ends everywhere", |nodes| {
            nodes.client(at).get("/short").is_ok_and(|answer| answer.status == 404)
        });
    }
    // Pause: a second lifetime of the one that was stored before.
    std::thread::sleep(Duration::from_secs(1));
    nodes.wait_for("it is there", |nodes| nodes.holds(2, "/for-ever"));
    assert_eq!(nodes.client(2).get("/for-ever").expect("an answer").body, b"kept");
}
