//! A node whose disk refuses writes or stops answering.
#![cfg(target_os = "linux")]
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use straightway_testing::{Disk, skips_long_test, wait_until};

use crate::origins::{Origin, Reply, is_hit};
use crate::process::{Answer, Client, Node, body_of};

/// An origin whose responses name its version, and the files of a node in front of it. Only the cache file lies on the disk.
struct Site {
    origin: Origin,
    version: Arc<AtomicUsize>,
    folder: tempfile::TempDir,
    cache: PathBuf,
}

impl Site {
    fn new(disk: &Disk) -> Self {
        let origin = Origin::start();
        let version = Arc::new(AtomicUsize::new(1));
        let current = version.clone();
        origin.otherwise(move |asked| {
            let version = current.load(Ordering::SeqCst).to_string();
            let etag = format!("\"{version}\"");
            let reply = match asked.target.as_str() {
                _ if asked.field("if-none-match") == Some(&etag) => Reply::status(304),
                target if target.starts_with("/large") => Reply::ok(large()),
                _ => Reply::ok(version),
            };
            let lifetime = if asked.target == "/revalidated" { 0 } else { 3600 };
            reply
                .with(format!("cache-control: max-age={lifetime}"))
                .with(format!("etag: {etag}"))
                .with(format!("cache-tag: {}", asked.target))
        });
        let folder = tempfile::tempdir().unwrap();
        let cache = disk.path().join("cache");
        Self { origin, version, folder, cache }
    }

    fn start(&self, flags: &[&str]) -> Node {
        let [config, data, log] =
            ["config", "data", "log"].map(|name| self.folder.path().join(name));
        let routes = format!(
            "[[route]]\npath = \"/own/\"\nweb = false\n[[route]]\norigin = {:?}\n",
            self.origin.url()
        );
        std::fs::write(&config, routes).unwrap();
        let config = config.to_str().unwrap();
        let data = data.to_str().unwrap();
        let common = ["--size", "64MiB", "--config", config, "--data-dir", data];
        Node::start_logged(&self.cache, &[&common, flags].concat(), &log)
    }

    fn logged(&self, text: &str) -> usize {
        std::fs::read_to_string(self.folder.path().join("log")).unwrap().matches(text).count()
    }
}

fn large() -> Vec<u8> {
    body_of("large", 1, 6 << 20)
}

fn ask(node: &Node, method: &str, target: &str) -> Answer {
    node.client().request(method, target, &[], None).unwrap()
}

fn keep(node: &Node, target: &str) {
    wait_until("a hit", || is_hit(&ask(node, "GET", target)));
}

fn admin(node: &Node, method: &str, target: &str, body: &str) -> Answer {
    Client::connect(node.admin)
        .unwrap()
        .request(method, target, &[], Some(body.as_bytes()))
        .unwrap()
}

#[test]
fn nothing_is_served_that_was_to_be_removed_during_a_write_error() {
    let Some(disk) = Disk::new("write errors", 128) else { return };
    let site = Site::new(&disk);
    let node = site.start(&[]);
    for target in ["/posted", "/purged", "/tagged", "/prefix/1", "/other"] {
        keep(&node, target);
    }
    assert_eq!(node.client().put("/own/a", b"old").unwrap(), 201);
    disk.refuse_writes(&site.cache, true);
    site.version.store(2, Ordering::SeqCst);
    assert_eq!(ask(&node, "POST", "/posted").status, 200);
    assert_eq!(ask(&node, "PURGE", "/purged").status, 500);
    assert_eq!(ask(&node, "DELETE", "/own/a").status, 500);
    let prefix = serde_json::json!({ "prefix": site.origin.url() + "/prefix/" }).to_string();
    for what in [r#"{"tag": "/tagged"}"#, &prefix] {
        assert_eq!(admin(&node, "POST", "/api/purge", what).status, 500);
    }
    for target in ["/posted", "/purged", "/tagged", "/prefix/1"] {
        assert_eq!(ask(&node, "GET", target).body, b"2", "{target}");
    }
    assert_eq!(ask(&node, "GET", "/other").body, b"1");
    assert_eq!(ask(&node, "GET", "/own/a").status, 404);

    // The POST was answered, so it holds after a crash.
    node.kill();
    disk.refuse_writes(&site.cache, false);
    assert_eq!(ask(&site.start(&[]), "GET", "/posted").body, b"2");
}

#[test]
fn a_restart_keeps_other_responses_once_an_overdue_purge_is_durable() {
    let Some(disk) = Disk::new("overdue purges", 128) else { return };
    let site = Site::new(&disk);
    let node = site.start(&[]);
    keep(&node, "/posted");
    keep(&node, "/other");
    disk.refuse_writes(&site.cache, true);
    site.version.store(2, Ordering::SeqCst);
    assert_eq!(ask(&node, "POST", "/posted").status, 200);
    disk.refuse_writes(&site.cache, false);
    wait_until("durable purges", || site.logged("are durable now") == 1);
    node.kill();
    let node = site.start(&[]);
    assert_eq!(["/posted", "/other"].map(|target| ask(&node, "GET", target).body), [b"2", b"1"]);
}

#[test]
fn requests_pass_by_a_frozen_disk_and_all_recovers_after_the_thaw() {
    for io in ["auto", "standard"] {
        let Some(disk) = Disk::new("a frozen disk", 128) else { return };
        let site = Site::new(&disk);
        let node = site.start(&["--io", io]);
        let readiness = || admin(&node, "GET", "/health/ready", "");
        ask(&node, "GET", "/revalidated");
        keep(&node, "/posted");
        keep(&node, "/other");
        assert_eq!(node.client().put("/own/a", b"old").unwrap(), 201);

        let frozen = disk.freeze();
        // These begin to wait before the node knows that the disk is frozen.
        std::thread::scope(|scope| {
            scope.spawn(|| assert_eq!(ask(&node, "GET", "/revalidated").body, b"1"));
            scope.spawn(|| assert!(ask(&node, "GET", "/large").body == large()));
            scope.spawn(|| assert_eq!(node.client().put("/own/b", b"new").unwrap(), 503));
            scope.spawn(|| assert_eq!(ask(&node, "DELETE", "/own/a").status, 503));
            for _ in 0..3 {
                assert_eq!(ask(&node, "GET", "/missed").body, b"1");
            }
        });
        let unready = readiness();
        assert_eq!(unready.status, 503);
        assert!(String::from_utf8_lossy(&unready.body).contains("does not answer"));
        site.version.store(2, Ordering::SeqCst);
        assert_eq!(ask(&node, "PURGE", "/unknown").status, 503);
        assert_eq!(ask(&node, "GET", "/own/a").status, 404);
        for target in ["/posted", "/missed"] {
            assert_eq!(ask(&node, "POST", target).status, 200);
            assert_eq!(ask(&node, "GET", target).body, b"2");
        }
        assert_eq!(ask(&node, "GET", "/revalidated").body, b"2");
        assert!(is_hit(&ask(&node, "GET", "/other")));
        wait_until("the error in the log", || site.logged("does not answer: ") > 0);

        drop(frozen);
        wait_until("readiness", || readiness().status == 200);
        for target in ["/posted", "/missed"] {
            keep(&node, target);
            assert_eq!(ask(&node, "GET", target).body, b"2");
        }
        keep(&node, "/large");
        assert_eq!(node.client().put("/own/a", b"new").unwrap(), 201);
        wait_until("the end in the log", || site.logged("answers again") > 0);
        assert_eq!(site.logged("does not answer: "), 1);
    }
}

#[test]
fn an_idle_node_notices_a_frozen_disk() {
    if skips_long_test() {
        return;
    }
    let Some(disk) = Disk::new("an idle frozen disk", 128) else { return };
    let site = Site::new(&disk);
    let node = site.start(&[]);
    let _frozen = disk.freeze();
    wait_until("503", || admin(&node, "GET", "/health/ready", "").status == 503);
}
