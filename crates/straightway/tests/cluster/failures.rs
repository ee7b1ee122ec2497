//! Nodes that are killed, stopped or away for a long time: no acknowledged change is lost, and no purged object
//! comes back.
#![allow(clippy::expect_used, reason = "a test that cannot go on says so")]
use std::time::{Duration, Instant};

use straightway_testing::skips_long_test;

use crate::load::{Load, serves};
use crate::nodes::Nodes;
use crate::process::body_of;

/// Objects that are acknowledged on each node before something is done to them.
const BEFORE: usize = 30;

fn others(of: usize) -> Vec<usize> {
    (0..3).filter(|at| *at != of).collect()
}

fn warm_up(load: &Load, nodes: &[usize]) {
    let since = Instant::now();
    for &at in nodes {
        load.wait(at, since, BEFORE);
    }
}

fn put(nodes: &Nodes, at: usize, path: &str, tags: &str, body: &[u8]) {
    let tags = [("cache-tag", tags)];
    let answer = nodes.client(at).request("PUT", path, &tags, Some(body)).expect("an answer");
    assert!(matches!(answer.status, 201 | 204), "PUT {path} gave {}", answer.status);
}

/// A linearizable read, repeated while the cluster has no leader.
fn get(nodes: &Nodes, at: usize, path: &str) -> (u16, Vec<u8>) {
    let mut got = None;
    nodes.wait_for("an answer other than 503", |nodes| {
        let linearizable = [("consistency", "linearizable")];
        let answer = nodes.client(at).request("GET", path, &linearizable, None);
        got = answer.ok().filter(|answer| answer.status != 503);
        got.is_some()
    });
    got.map(|answer| (answer.status, answer.body)).expect("an answer")
}

#[test]
fn a_leader_killed_under_load_is_replaced_and_nothing_is_lost() {
    let mut nodes = Nodes::start(3);
    let leader = nodes.wait_for_leader();
    let load = Load::start(&nodes, &[0, 1, 2], 2);
    warm_up(&load, &[0, 1, 2]);

    let killed = Instant::now();
    nodes.kill(leader);
    let resumed: Vec<_> =
        others(leader).into_iter().map(|at| load.wait(at, killed, 1) - killed).collect();
    println!("leader killed with -9: writes resumed on the others after {resumed:?}");
    // The target is three seconds. The limit is higher to allow for a busy machine.
    assert!(resumed.iter().all(|time| *time < Duration::from_secs(10)), "{resumed:?}");
    warm_up(&load, &others(leader));

    nodes.restart(leader);
    load.moved(&nodes, leader);
    warm_up(&load, &[0, 1, 2]);
    let acknowledged = load.stop();
    for at in 0..3 {
        serves(&nodes, at, &acknowledged);
    }
}

#[test]
fn a_stopping_leader_hands_over() {
    if skips_long_test() {
        return;
    }
    let mut nodes = Nodes::start(3);
    let leader = nodes.wait_for_leader();
    let load = Load::start(&nodes, &[0, 1, 2], 1);
    warm_up(&load, &[0, 1, 2]);

    let since = Instant::now();
    nodes.signal(leader, "TERM");
    let mut node = nodes.nodes[leader].take().expect("it runs");
    let status = node.child.wait().expect("it ends");
    let ended = since.elapsed();
    // No election timeout is needed, because another node already leads when the old leader exits.
    let heir = others(leader)
        .into_iter()
        .find(|at| nodes.status(*at).is_some_and(|status| status["leader"] == status["node"]));
    assert_eq!(status.code(), Some(0), "{}", nodes.log(leader));
    assert!(heir.is_some(), "there is no new leader after the old one was stopped");
    let resumed: Vec<_> =
        others(leader).into_iter().map(|at| load.wait(at, since, 1) - since).collect();
    println!("leader told to stop: ended after {ended:?}; writes on the others after {resumed:?}");

    nodes.restart(leader);
    load.moved(&nodes, leader);
    warm_up(&load, &[leader]);
    let acknowledged = load.stop();
    for at in 0..3 {
        serves(&nodes, at, &acknowledged);
    }
}

#[test]
fn a_follower_that_was_away_for_long_catches_up_by_a_snapshot() {
    if skips_long_test() {
        return;
    }
    let mut nodes = Nodes::start_with(3, &["--log-entries", "50"]);
    let leader = nodes.wait_for_leader();
    let away = others(leader)[0];
    put(&nodes, away, "/stays", "a", b"old");
    put(&nodes, away, "/replaced", "a", b"old");
    put(&nodes, away, "/purged", "b", b"old");
    nodes.kill(away);
    let reached =
        nodes.status(leader).expect("a status")["commit_index"].as_u64().expect("an index");

    put(&nodes, leader, "/replaced", "a", b"new");
    let (status, answer) = nodes.purge(leader, r#"{"tag": "b"}"#).expect("a purge");
    assert_eq!((status, &answer["purged"]), (200, &1.into()));
    let here = others(away);
    let load = Load::start(&nodes, &here, 3);
    let since = Instant::now();
    for &at in &here {
        load.wait(at, since, 100);
    }
    // Wait until the other logs no longer have the entry that the follower needs next.
    let first =
        |nodes: &Nodes, at| nodes.status(at).and_then(|status| status["log_first"].as_u64());
    nodes.wait_for("the logs are cut", |nodes| {
        here.iter().all(|at| first(nodes, *at).is_some_and(|first| first > reached + 1))
    });

    let started = Instant::now();
    nodes.restart(away);
    load.moved(&nodes, away);
    nodes.wait_for("its log begins behind a snapshot", |nodes| {
        first(nodes, away).is_some_and(|first| first > reached + 1)
    });
    println!("away for long: caught up by a snapshot {:?} after its start", started.elapsed());
    let acknowledged = load.stop();
    serves(&nodes, away, &acknowledged);
    assert_eq!(get(&nodes, away, "/stays"), (200, b"old".to_vec()));
    assert_eq!(get(&nodes, away, "/replaced"), (200, b"new".to_vec()));
    assert_eq!(get(&nodes, away, "/purged").0, 404);
    // The follower counts towards the majority again, so one of the others may fail.
    nodes.kill(others(away)[0]);
    nodes.wait_for("a put by the majority that is left", |nodes| {
        nodes.client(away).put("/later", b"later").is_ok_and(|status| matches!(status, 201 | 204))
    });
}

#[test]
fn a_cluster_killed_whole_keeps_acknowledged_puts_and_purges() {
    let mut nodes = Nodes::start(3);
    for at in 0..3 {
        put(&nodes, at, &format!("/by-key-{at}"), "x", b"1");
        put(&nodes, at, &format!("/prefix/{at}"), "x", b"2");
        put(&nodes, at, &format!("/tagged-{at}"), "gone, x", b"3");
        put(&nodes, at, &format!("/removed-{at}"), "x", b"4");
    }
    let load = Load::start(&nodes, &[0, 1, 2], 2);
    warm_up(&load, &[0, 1, 2]);
    for at in 0..3 {
        let purged = nodes.client(at).request("PURGE", &format!("/by-key-{at}"), &[], None);
        assert_eq!(purged.expect("an answer").status, 200);
        assert_eq!(nodes.client(at).delete(&format!("/removed-{at}")).expect("an answer"), 204);
    }
    assert_eq!(nodes.purge(1, r#"{"prefix": "prefix/"}"#).expect("a purge").1["purged"], 3);
    assert_eq!(nodes.purge(2, r#"{"tag": "gone"}"#).expect("a purge").1["purged"], 3);
    put(&nodes, 0, "/prefix/1", "y", &body_of("/prefix/1", 2, 70_000));
    warm_up(&load, &[0, 1, 2]);

    for at in 0..3 {
        nodes.kill(at);
    }
    for at in 0..3 {
        load.leave(at);
    }
    let acknowledged = load.stop();
    let started = Instant::now();
    for at in 0..3 {
        nodes.restart(at);
    }
    for at in 0..3 {
        serves(&nodes, at, &acknowledged);
        let again = get(&nodes, at, "/prefix/1");
        assert_eq!(again, (200, body_of("/prefix/1", 2, 70_000)), "from node {at}");
        for gone in [0, 1, 2].iter().flat_map(|by| {
            [format!("/by-key-{by}"), format!("/tagged-{by}"), format!("/removed-{by}")]
        }) {
            assert_eq!(get(&nodes, at, &gone).0, 404, "{gone} from node {at}");
        }
        for gone in ["/prefix/0", "/prefix/2"] {
            assert_eq!(get(&nodes, at, gone).0, 404, "{gone} from node {at}");
        }
    }
    println!("killed whole: served and checked {:?} after the first start", started.elapsed());
    put(&nodes, 1, "/after", "x", b"after");
}
