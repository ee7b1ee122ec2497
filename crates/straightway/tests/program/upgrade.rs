//! Files of earlier builds are served completely, even if the node is killed while it opens them for the first time.
#![cfg(target_os = "linux")]
#![allow(clippy::expect_used, reason = "a test that cannot go on says so")]
use std::process::Command;

use bytes::Bytes;
use straightway::cache::RawDiskCache;
use straightway_testing::{rounds, wait_until};

use crate::process::{Client, Node};
use crate::samples::Sample;

/// The system calls that change a cache file.
const WRITES: &str = "pwrite64,pwritev,pwritev2,fdatasync,fsync,fallocate,ftruncate";

/// Asks a node to stop. `true`: it did so cleanly.
fn stop(mut node: Node) -> bool {
    // Fails where the node has just been killed.
    drop(Command::new("kill").arg(node.child.id().to_string()).output().expect("kill runs"));
    node.child.wait().expect("it ends").success()
}

fn wait_until_ready(node: &Node) {
    let ready = || Client::connect(node.admin)?.get("/health/ready").map(|answer| answer.status);
    wait_until("a node that is ready", || ready().is_ok_and(|status| status == 200));
}

/// Starts a node on the sample twice, because the first start may rewrite it.
fn is_served_whole(name: &str, flags: &[&str]) {
    let sample = Sample::unpack(name);
    let flags = [&["--size", sample.size()], flags].concat();
    let mut check = Command::new(env!("CARGO_BIN_EXE_straightway"));
    let checked = check.arg("fsck").arg(sample.cache()).output().expect("it runs");
    assert!(checked.status.success(), "{checked:?}");
    let start = || {
        let node = Node::start(&sample.cache(), &flags);
        wait_until_ready(&node);
        sample.verify(&node);
        node
    };
    assert!(stop(start()));
    let file = std::fs::read(sample.cache()).expect("read");
    assert_eq!([file[8], file[4096 + 8]], [3, 3], "older programs refuse the file by its format");
    let node = start();
    let mut admin = Client::connect(node.admin).expect("it accepts");
    let purged = admin.request("POST", "/api/purge", &[], Some(br#"{"tag": "all"}"#));
    let purged = purged.expect("an answer").body;
    let purged: serde_json::Value = serde_json::from_slice(&purged).expect("JSON");
    assert_eq!(purged["purged"], sample.tagged("all"));
    assert_eq!(node.client().put("/new", b"new").expect("an answer"), 201);
    assert_eq!(node.client().get("/new").expect("an answer").body, b"new");
    assert!(stop(node));
}

#[test]
fn a_cache_of_version_0_1_is_served_whole() {
    is_served_whole("cache-v1", &[]);
}

#[test]
fn a_cache_of_version_0_1_that_was_killed_is_served_whole() {
    is_served_whole("killed-v1", &[]);
}

#[test]
fn a_cluster_member_of_version_0_1_is_served_whole() {
    is_served_whole("cluster-v1", &["--cluster", "--cluster-listen", "127.0.0.1:0"]);
}

/// A member renews the descriptions of copies that it stored before its upgrade.
#[tokio::test]
async fn large_objects_of_version_0_1_are_described_anew() {
    let sample = Sample::unpack("cache-v1");
    let cache = RawDiskCache::builder(sample.cache()).size(64 << 20).open().await.expect("opened");
    for key in ["set/4194304.bin", "set/3000000.bin"] {
        let object = cache.open(key).await.expect("read").expect("stored");
        let bytes = cache.lookup(key).await.expect("read").expect("stored");
        cache.renew(&object, Bytes::from_static(b"fields"), None).await.expect("renewed");
        let renewed = cache.open(key).await.expect("read").expect("stored");
        assert_eq!(renewed.attributes(), "fields");
        assert!(cache.lookup(key).await.expect("read") == Some(bytes), "{key}");
    }
    cache.store("another", Bytes::from_static(b"small")).await.expect("stored");
}

/// Starts a node and stops it once it is ready, unless SIGKILL ends it at one of its threads' `write`-th write. `true`: it
/// was stopped before that.
fn start_and_kill(sample: &Sample, write: u32) -> bool {
    let mut command = Command::new("strace");
    // -D: the node is our child, and the tracer is not.
    command.args(["-D", "-f", "-qq", "-o", "/dev/null", "-e", &format!("trace={WRITES}"), "-e"]);
    command.arg(format!("inject={WRITES}:signal=SIGKILL:when={write}"));
    command.arg(env!("CARGO_BIN_EXE_straightway"));
    command.args([
        "serve",
        "--listen",
        "127.0.0.1:0",
        "--admin",
        "127.0.0.1:0",
        "--io",
        "standard",
    ]);
    command.args(["--size", sample.size(), "--cache"]).arg(sample.cache());
    Node::spawn(command).is_ok_and(stop)
}

/// The sample has two kept versions of an own model, of which `main` names the second, and a model of a hub whose URL was another one.
fn assert_keeps_are_migrated(sample: &Sample) {
    let node = Node::start(
        &sample.cache(),
        &["--size", sample.size(), "--offline", "--mirror", "huggingface=http://127.0.0.1:9"],
    );
    for (path, body) in [
        ("org/own/resolve/main/config.json", "second"),
        ("org/own/resolve/4bae63b432252c588fc2f0e2a98ac2047529d1a5/config.json", "first"),
        ("org/kept/resolve/main/config.json", "of the hub"),
    ] {
        assert_eq!(
            node.client().get(&format!("/huggingface/{path}")).expect("an answer").body,
            body.as_bytes(),
            "{path}"
        );
    }
    let get = |path| {
        Client::connect(node.admin).expect("it accepts").get(path).expect("an answer").json()
    };
    let keeps = get("/api/keeps");
    let ends = keeps["keeps"]
        .as_array()
        .expect("keeps")
        .iter()
        .map(|keep| keep["kept_until_ms"].is_null());
    assert_eq!(ends.collect::<Vec<_>>(), [false, true, true], "{keeps}");
    assert_eq!(get("/api/stats")["health"]["status"], "ok");
}

#[test]
fn the_keeps_of_the_release_before_the_ledger_are_migrated() {
    let sample = Sample::unpack("keeps-v5");
    assert_keeps_are_migrated(&sample);
    assert_keeps_are_migrated(&sample);
}

#[test]
fn a_migration_of_keeps_that_is_killed_loses_nothing() {
    kill_first_starts("keeps-v5", assert_keeps_are_migrated);
}

#[test]
fn a_first_start_that_is_killed_loses_nothing() {
    for name in ["cache-v1", "killed-v1"] {
        kill_first_starts(name, |sample| {
            sample.verify(&Node::start(&sample.cache(), &["--size", sample.size()]));
        });
    }
}

/// Kills the first start on a sample at one write after the other, and checks what each has left.
fn kill_first_starts(name: &str, check: impl Fn(&Sample)) {
    if let Err(error) = Command::new("strace").arg("-V").output() {
        println!("SKIP strace does not run ({error}): no first start was killed");
        return;
    }
    let mut write = 1;
    loop {
        let sample = Sample::unpack(name);
        let stopped = start_and_kill(&sample, write);
        check(&sample);
        if stopped {
            break;
        }
        // The first writes most closely.
        write += 1 + write / rounds(1, 8);
    }
    assert!(write > 1, "no start was killed");
}
