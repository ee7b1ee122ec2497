//! Up to a thousand clients that ask for a large object which is not stored yet.
#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test stops at the first surprise")]
use std::sync::mpsc::channel;
use std::thread;

use rustix::process::{Resource, getrlimit, setrlimit};
use straightway_testing::rounds;

use crate::origins::{Incoming, Origin, PATIENCE, Reply};
use crate::process::Node;
use crate::support::pattern;

const MIB: usize = 1 << 20;
const CLIENTS: usize = 1000;
const LEN: usize = 100 * MIB;
/// The others only count their bytes: comparing would take longer than sending.
const ONE_IN_COMPARES: usize = 250;
/// Clients that read all of it. The others leave after `MIB`, or the test would take a minute. `cargo xtask test --slow` has all read on.
const ONE_IN_STAYS: usize = 25;

#[test]
fn many_clients_cost_one_request_and_little_memory() {
    let mut files = getrlimit(Resource::Nofile);
    files.current = files.maximum;
    setrlimit(Resource::Nofile, files).unwrap();

    let origin = Origin::start();
    let body = pattern(1, LEN);
    let reply = Reply::ok(body.clone()).with("cache-control: max-age=3600");
    let (reply, hold) = reply.held_at(MIB);
    origin.answers("/a", [reply]);
    let dir = tempfile::tempdir().unwrap();
    let arguments = ["--size", "512MiB", "--origin", &origin.url()];
    let node = Node::start(&dir.path().join("herd.cache"), &arguments);

    let clients = rounds(CLIENTS / 5, CLIENTS);
    let one_in = if std::env::var_os("STRAIGHTWAY_SLOW").is_some() {
        1
    } else {
        rounds(4 * ONE_IN_STAYS, ONE_IN_STAYS)
    };
    let (begun, first_bytes) = channel();
    let (ended, ends) = channel();
    let peak = thread::scope(|scope| {
        for client in 0..clients {
            let begun = begun.clone();
            let ended = ended.clone();
            let body = &body;
            let node = node.data;
            scope.spawn(move || {
                let mut response = Incoming::open(node, "GET", "/a", &[]).unwrap();
                assert_eq!(response.next(1), body[..1]);
                begun.send(()).unwrap();
                if client % ONE_IN_COMPARES == 0 {
                    assert_eq!(response.next(MIB - 1), body[1..MIB]);
                    for part in body[MIB..].chunks(MIB) {
                        assert!(response.next(MIB) == part, "other bytes");
                    }
                } else if client % one_in == 0 {
                    assert_eq!(response.skip_rest().unwrap(), LEN as u64 - 1);
                } else {
                    assert!(response.next(MIB - 1) == body[1..MIB], "other bytes");
                }
                ended.send(()).unwrap();
            });
        }
        drop((begun, ended));
        for _ in 0..clients {
            first_bytes.recv_timeout(PATIENCE).expect("a first byte while the rest is held back");
        }
        let mut peak = node.anonymous_bytes();
        hold.release();
        for _ in 0..clients {
            ends.recv().unwrap();
            peak = peak.max(node.anonymous_bytes());
        }
        peak
    });
    println!("at most {} MiB of anonymous memory", peak / MIB as u64);
    assert!(peak < 200 * MIB as u64, "{peak} bytes of anonymous memory");
    assert_eq!(origin.lines(), ["GET /a"]);
}
