//! When a member is lost, the remaining ones restore the number of copies of its objects.
#![allow(clippy::expect_used, reason = "a test that cannot go on says so")]
use std::time::{Duration, Instant};

use straightway_testing::skips_long_test;

use crate::nodes::{Nodes, Setup, insist};
use crate::process::body_of;

/// If a copy takes longer than this, a third one is started, which may arrive long after the PUT was answered.
const HEDGE: Duration = Duration::from_secs(1);

/// Objects on two of three nodes.
fn put_some(nodes: &Nodes) -> Vec<String> {
    let paths: Vec<_> = (0..12).map(|n| format!("/kept/{n}")).collect();
    for (n, path) in paths.iter().enumerate() {
        let body = body_of(path, 1, n * n * 10_000);
        // A slow `PUT` may get a third copy later, which would change the count. So the object is deleted and put again, up to four times.
        for left in (0..5).rev() {
            let begun = Instant::now();
            assert_eq!(nodes.client(n % 3).put(path, &body).expect("an answer"), 201, "{path}");
            if begun.elapsed() < HEDGE || left == 0 {
                break;
            }
            assert_eq!(nodes.client(n % 3).delete(path).expect("an answer"), 204, "{path}");
        }
    }
    let mut needs_repair_without = [false; 3];
    for path in &paths {
        let holders: Vec<usize> = (0..3).filter(|at| nodes.holds(*at, path)).collect();
        // Exactly two cannot be required of each object, because a third copy is correct if all its attempts were slow.
        assert!(holders.len() >= 2, "{path}: {holders:?}");
        if holders.len() == 2 {
            for at in holders {
                needs_repair_without[at] = true;
            }
        }
    }
    // Otherwise a test could pass without any repair.
    assert_eq!(
        needs_repair_without, [true; 3],
        "each node holds an object that has only two copies"
    );
    paths
}

/// Waits until these nodes hold all objects, and verifies them.
fn have(nodes: &Nodes, at: [usize; 2], paths: &[String]) {
    for node in at {
        nodes.wait_for("the copies are made anew", |nodes| {
            paths.iter().all(|path| nodes.holds(node, path))
        });
        for (n, path) in paths.iter().enumerate() {
            let answer = nodes.client(node).get(path).expect("an answer");
            assert_eq!(
                (answer.status, answer.body == body_of(path, 1, n * n * 10_000)),
                (200, true)
            );
        }
    }
}

#[test]
fn objects_of_a_removed_member_are_copied_to_another() {
    let mut nodes = Nodes::start_with(3, &["--copies", "2", "--repair-after", "20s"]);
    let paths = put_some(&nodes);
    let there =
        (0..3).filter(|at| *at != 1).map(|at| paths.iter().filter(|p| nodes.holds(at, p)).count());
    let missing = (2 * paths.len()).saturating_sub(there.sum());
    let gone = nodes.id(1);
    nodes.kill(1);
    let removed = nodes.cli(0, &["cluster", "remove", &gone.to_string()]);
    assert!(removed.status.success(), "{}", String::from_utf8_lossy(&removed.stderr));
    have(&nodes, [0, 2], &paths);
    // The member that makes a copy counts it only after it is stored.
    nodes.wait_for(&format!("{missing} copies are counted"), |nodes| {
        nodes.stat(0, "repaired") + nodes.stat(2, "repaired") >= missing as u64
    });
}

#[test]
fn objects_of_an_unreachable_member_are_copied_to_another() {
    // In the usual run, `node::repairs` of the cluster crate covers an unreachable member.
    if skips_long_test() {
        return;
    }
    let mut nodes = Nodes::start_with(3, &["--copies", "2", "--repair-after", "6s"]);
    let paths = put_some(&nodes);
    nodes.kill(2);
    have(&nodes, [0, 1], &paths);
}

#[test]
fn objects_on_a_lost_disk_of_a_member_are_copied_again() {
    if skips_long_test() {
        return;
    }
    let folder = tempfile::tempdir().expect("a folder");
    let disk = folder.path().join("second").display().to_string();
    let setups = vec![Setup { args: vec!["--cache".into(), disk.clone()], ..Setup::default() }];
    let mut nodes = Nodes::start_as(3, &["--repair-after", "20s"], setups);
    let paths: Vec<_> = (0..30).map(|n| format!("/kept/{n}")).collect();
    for path in &paths {
        assert_eq!(nodes.client(0).put(path, path.as_bytes()).expect("an answer"), 201);
    }
    assert!(nodes.stats(0)["disks"][1]["objects"].as_u64() > Some(0));
    nodes.kill(0);
    std::fs::remove_file(&disk).expect("removed");
    nodes.restart(0);
    // Without a read, which would fetch the copy too.
    nodes.wait_for("the copies are made anew", |nodes| nodes.stats(0)["cache"]["objects"] == 30);
}

#[test]
fn a_purge_of_everything_frees_what_a_killed_put_has_left() {
    if skips_long_test() {
        return;
    }
    let mut nodes = Nodes::start(3);
    let stored = |nodes: &Nodes| nodes.stats(0)["cache"]["objects"].as_u64();
    // The others cannot take their copies, so the object is stored but never announced.
    (1..3).for_each(|at| nodes.signal(at, "STOP"));
    let mut client = nodes.client(0);
    client.send("PUT", "/left", &[], Some(&body_of("/left", 1, 300_000))).expect("sent");
    nodes.wait_for("the member has the bytes", |nodes| stored(nodes) == Some(1));
    nodes.kill(0);
    (1..3).for_each(|at| nodes.signal(at, "CONT"));
    nodes.restart(0);
    assert_eq!(stored(&nodes), Some(1));

    insist("the purge", || Ok(nodes.purge(0, r#"{"all":true}"#)?.0));
    nodes.wait_for("the caches are empty", |nodes| {
        (0..3).all(|at| nodes.stats(at)["cache"]["objects"] == 0)
    });
}
