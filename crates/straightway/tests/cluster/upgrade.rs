//! A running cluster of the previous release is upgraded member by member, and serves, stores and purges at each step.
//!
//! `STRAIGHTWAY_OLD_BINARY` names the program of that release. `cargo xtask test --only upgrade` builds it, and runs these tests.
#![cfg(target_os = "linux")]
#![allow(clippy::expect_used, reason = "a test that cannot go on says so")]
use crate::nodes::{Nodes, Setup, insist};
use crate::process::body_of;
use crate::replicas::site::{ClusterSite, Shipment, printed};
use crate::scripted::releases::Services;
use crate::stripes::{Files, LEN, stored_bytes};

/// Starts the program of the previous release in place of the one that the tests are built with. `None`: the test is skipped.
fn previous_release() -> Option<Setup> {
    let Ok(program) = std::env::var("STRAIGHTWAY_OLD_BINARY") else {
        println!("SKIP cluster upgrade: STRAIGHTWAY_OLD_BINARY does not name the previous release");
        return None;
    };
    let start = "shift; exec \"$OLD_BINARY\" \"$@\"";
    Some(Setup {
        wrapper: ["sh", "-c", start, "sh"].map(str::to_owned).to_vec(),
        env: vec![("OLD_BINARY".to_owned(), program)],
        ..Setup::default()
    })
}

/// Stops a member, and starts it with today's program.
fn upgrade(nodes: &mut Nodes, at: usize) {
    nodes.signal(at, "TERM");
    let mut node = nodes.nodes[at].take().expect("it runs");
    assert!(node.child.wait().expect("it ends").success(), "node {at} stops cleanly");
    nodes.setups[at].wrapper.clear();
    nodes.restart(at);
}

/// Stores an object by way of each member, and reads all of them from each.
fn store_and_read(nodes: &Nodes, step: usize) {
    let path = |at| format!("/step{step}-from{at}");
    for at in nodes.running() {
        let headers = [("cache-tag", "all"), ("content-type", "text/plain")];
        let body = body_of(&path(at), 0, 100_000);
        insist("a PUT", || {
            let answer = nodes.client(at).request("PUT", &path(at), &headers, Some(&body));
            answer.map(|answer| answer.status)
        });
    }
    for (at, from) in nodes.running().into_iter().flat_map(|at| [(at, 0), (at, 1), (at, 2)]) {
        let answer = nodes.get(at, &path(from), &[]);
        assert_eq!(answer.status, 200, "{} from {at}", path(from));
        assert!(answer.body == body_of(&path(from), 0, 100_000), "{} from {at}", path(from));
    }
}

#[test]
fn members_are_upgraded_one_by_one() {
    let Some(previous) = previous_release() else { return };
    let mut nodes = Nodes::start_as(3, &[], vec![previous; 3]);
    store_and_read(&nodes, 0);
    let leader = nodes.wait_for_leader();
    let followers = (0..3).filter(|at| *at != leader);
    for (step, at) in (1..).zip(followers.chain([leader])) {
        upgrade(&mut nodes, at);
        nodes.wait_for("the upgraded member is ready", |nodes| nodes.ready(at) == Some(200));
        store_and_read(&nodes, step);
        // One member's version purges what members of both versions stored and hold.
        let prefix = format!("{{\"prefix\": \"step{}-\"}}", step - 1);
        let (status, purged) = nodes.purge(at, &prefix).expect("an answer");
        assert_eq!((status, &purged["purged"]), (200, &3.into()));
        for other in nodes.running() {
            let path = format!("/step{}-from{other}", step - 1);
            assert_eq!(nodes.get(other, &path, &[]).status, 404, "{path}");
        }
    }
}

#[test]
fn large_bodies_are_striped_over_members_of_both_releases() {
    let Some(previous) = previous_release() else { return };
    let files = Files::start();
    let mut nodes = files.nodes(vec![previous; 3]);
    for at in 0..3 {
        upgrade(&mut nodes, at);
        nodes.wait_until_all_hear_each_other();
        nodes.wait_for("all are ready", |nodes| (0..3).all(|at| nodes.ready(at) == Some(200)));
        let path = format!("/step{at}");
        let before = stored_bytes(&nodes);
        (0..3).for_each(|member| files.assert_served(&nodes, member, &path));
        nodes.wait_for("it is stored where it belongs", |nodes| {
            let grown = stored_bytes(nodes).into_iter().zip(&before);
            grown.filter(|(now, before)| *now > *before + LEN / 16).count() == 3
        });
        (0..at).for_each(|step| files.assert_served(&nodes, at, &format!("/step{step}")));
    }
}

#[test]
fn kept_content_is_served_and_purged_throughout_an_upgrade() {
    let Some(previous) = previous_release() else { return };
    let services = Services::start();
    let setup = Setup { size: "64MiB", ..previous };
    let mut site = ClusterSite::start_as(&services.routes(), &setup, &["--offline"]);
    let first = Shipment::publish(&services, "first");
    site.import(0, &first);
    let keep_and_discard = |site: &ClusterSite, name: &str, importer, discarder, command| {
        let shipment = Shipment::publish(&services, name);
        let printed = site.import(importer, &shipment);
        assert!(!printed.contains("replicas"), "{printed}");
        site.assert_served(None, &shipment.releases);
        let listed = site.run(discarder, &["ls", "huggingface:"]);
        assert!(listed.contains(&shipment.releases[0].artifact()), "{listed}");
        match command {
            "rm" => site.discard(discarder, &["rm"], &shipment.releases),
            _ => shipment
                .releases
                .iter()
                .for_each(|release| drop(site.run(discarder, &["purge", &release.path]))),
        }
        for client in site.clients(None) {
            for release in &shipment.releases {
                assert!(
                    client.get(&release.path).expect("an answer").status >= 400,
                    "{name}: {}",
                    release.path
                );
            }
        }
    };
    for upgraded in 0..2 {
        upgrade(&mut site.nodes, upgraded);
        site.settle();
        let refused = site.nodes.cli(upgraded, &["rm", &first.releases[0].artifact()]);
        assert!(printed(&refused).contains("until all members run this release"), "{refused:?}");
        keep_and_discard(&site, &format!("removed{upgraded}"), 2, 2, "rm");
        keep_and_discard(&site, &format!("purged{upgraded}"), 2, upgraded, "purge");
        site.wait_for_all_replicas();
        site.assert_served(None, &first.releases);
    }
    upgrade(&mut site.nodes, 2);
    site.settle();
    keep_and_discard(&site, "last", 0, 1, "rm");
    site.wait_for_all_replicas();
    site.assert_served(None, &first.releases);
    site.discard(2, &["rm"], &first.releases);
    site.assert_not_served(None, &first.releases);
}
