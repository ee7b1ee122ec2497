//! What members say about their cluster: the verdict, the space, and the metrics that the alert rules need.
use serde_json::Value;
use straightway_testing::origin::Origin;
use straightway_testing::skips_long_test;

use crate::nodes::{Nodes, Setup, insist};
use crate::process::Client;
use crate::scripted::kinds::Kind;
use crate::scripted::service::Service;
use crate::support::pattern;

const ALERTS: &str = include_str!("../../../../docs/alerts.yml");
const LEN: usize = 300_000;

fn du(nodes: &Nodes, at: usize) -> Value {
    serde_json::from_slice(&nodes.cli(at, &["du", "--json"]).stdout).unwrap()
}

fn wait_for_verdict(nodes: &Nodes, at: usize, status: &str, kinds: &[&str]) {
    nodes.wait_for(status, |nodes| {
        let health = nodes.stats(at)["health"].take();
        let found = health["reasons"].as_array().unwrap().iter().map(|reason| &reason["kind"]);
        health["status"] == status && found.eq(kinds)
    });
}

pub(crate) fn check_metrics_of_alerts(nodes: &Nodes, has_tls: bool) {
    let mut admin = Client::connect(nodes.node(0).admin).unwrap();
    let metrics = admin.request("GET", "/metrics", &[("accept", "text/plain")], None).unwrap();
    let metrics = String::from_utf8(metrics.body).unwrap();
    let words = ALERTS.split(|char: char| !char.is_ascii_alphanumeric() && char != '_');
    let names: Vec<_> = words.filter(|word| word.starts_with("straightway_")).collect();
    assert!(names.len() >= 8, "{names:?}");
    for name in names {
        let is_expected = has_tls || !name.starts_with("straightway_tls_");
        assert_eq!(metrics.contains(&format!("# TYPE {name} ")), is_expected, "the metric {name}");
    }
}

#[test]
fn a_member_counts_the_space_of_all_and_misses_those_that_are_gone() {
    if skips_long_test() {
        return;
    }
    let service = Service::start(Kind::Docker, &pattern(0, LEN));
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, service.route()).unwrap();
    let mut nodes = Nodes::start_with(3, &["--config", file.path().to_str().unwrap()]);
    (0..3).for_each(|at| wait_for_verdict(&nodes, at, "ok", &[]));
    check_metrics_of_alerts(&nodes, false);

    // With several blobs, some lie on other members than their names.
    (1..5).for_each(|seed| service.publish(&pattern(seed, LEN)));
    for release in 0..5 {
        assert_eq!(nodes.get(0, &service.path(release), &[]).status, 200);
    }
    insist("a PUT", || nodes.client(1).put("/own/a", b"body"));
    nodes.wait_for("all blobs", |nodes| du(nodes, 1)["rows"][0]["objects"].as_u64() >= Some(5));
    let rows = du(&nodes, 1)["rows"].take();
    assert_eq!(rows[0]["path"], "/v2/org/demo/", "{rows}");
    assert_eq!((&rows[1]["prefix"], &rows[1]["bytes"]), (&"own/".into(), &4.into()), "{rows}");

    let leader = nodes.wait_for_leader();
    let first = (leader + 1) % 3;
    let second = (leader + 2) % 3;
    let id = nodes.id(first);
    nodes.kill(first);
    wait_for_verdict(&nodes, second, "degraded", &["member"]);
    assert_eq!(du(&nodes, second)["missing_members"][0]["id"], id);
    nodes.kill(leader);
    wait_for_verdict(&nodes, second, "failing", &["leader", "lease", "member", "member"]);
}

#[test]
fn a_member_hears_others_before_it_serves() {
    let mut nodes = Nodes::start(3);
    for _ in 0..5 {
        nodes.wait_for("there is a leader", |nodes| nodes.leader().is_some());
        let follower = (nodes.leader().unwrap_or_default() + 1) % 3;
        nodes.kill(follower);
        nodes.restart(follower);
        let status = nodes.status(follower).expect("a status");
        let members = status["members"].as_array().expect("members");
        assert!(members.iter().filter(|member| member["healthy"] == true).count() > 1, "{status}");
    }
}

#[test]
fn all_members_warn_before_the_cluster_refuses_a_release() {
    let folder = tempfile::tempdir().unwrap();
    let hub = Origin::start();
    let settings = folder.path().join("straightway.toml");
    let route = format!(
        "[[route]]\nmirror = 'huggingface'\norigin = '{}'\nown_names = ['acme/*']",
        hub.url()
    );
    std::fs::write(&settings, route).unwrap();
    let flags = ["--config", settings.to_str().unwrap(), "--copies", "1"];
    let mut nodes =
        Nodes::start_as(3, &flags, vec![Setup { size: "32MiB", ..Setup::default() }; 3]);
    let model = folder.path().join("model");
    std::fs::create_dir(&model).unwrap();
    // Files are placed in the order of their names. An earlier name would push large files from one full voter to another.
    let name = |number| format!("huggingface:acme/{number:03}");
    let mut numbers = 0..;
    let mut publish = |nodes: &Nodes, len| {
        let number = numbers.next().unwrap();
        std::fs::write(model.join("model.bin"), pattern(number, len)).unwrap();
        let output = nodes.cli(0, &["import", model.to_str().unwrap(), "--as", &name(number)]);
        let message = String::from_utf8(output.stderr).unwrap();
        assert!(output.status.success() || message.contains("may keep only"), "{message}");
        output.status.success()
    };
    let wait_for_fullness = |nodes: &Nodes, fullness| {
        nodes.wait_for("all agree on the room", |nodes| {
            (0..3).all(|at| nodes.stats(at)["cache"]["keep_room_fullness"] == fullness)
        });
    };
    (0..6).for_each(|_| assert!(publish(&nodes, 5_000_000)));
    (0..3).for_each(|at| wait_for_verdict(&nodes, at, "ok", &[]));
    while publish(&nodes, 5_000_000) {}
    wait_for_fullness(&nodes, 1);
    (0..3).for_each(|at| wait_for_verdict(&nodes, at, "degraded", &["room"]));
    for len in [200_000, 30_000, 100] {
        while publish(&nodes, len) {}
    }
    wait_for_fullness(&nodes, 2);
    nodes.kill(2);
    nodes.restart(2);
    wait_for_fullness(&nodes, 2);
    wait_for_verdict(&nodes, 2, "degraded", &["room"]);
    for number in 0..5 {
        let name = name(number);
        nodes.wait_for("it is removed", |nodes| nodes.cli(1, &["rm", &name]).status.success());
    }
    (0..3).for_each(|at| wait_for_verdict(&nodes, at, "ok", &[]));
}

#[test]
fn health_names_the_members_whose_rules_differ() {
    let service = Origin::start();
    let file = tempfile::NamedTempFile::new().unwrap();
    let route = format!("[[route]]\nmirror = 'npm'\norigin = '{}'\n", service.url());
    std::fs::write(&file, &route).unwrap();
    let nodes = Nodes::start_with(2, &["--config", file.path().to_str().unwrap()]);
    std::fs::write(&file, route + "deny = 'demo@1.1.0'").unwrap();
    assert!(nodes.cli(0, &["reload"]).status.success());
    for at in 0..2 {
        wait_for_verdict(&nodes, at, "degraded", &["rules"]);
        let expected = format!("npm differ at member {},", nodes.id(1 - at));
        nodes.wait_for("the name", |nodes| {
            nodes.stats(at)["health"].to_string().contains(&expected)
        });
    }
    assert!(nodes.cli(1, &["reload"]).status.success());
    (0..2).for_each(|at| wait_for_verdict(&nodes, at, "ok", &[]));
}
