//! Names in a cluster, where the list, the names and the files of one model lie on different members.
use serde_json::{Value, json};
use straightway_testing::skips_long_test;

use crate::nodes::Nodes;
use crate::replicas::site::eventually;
use crate::scripted::publisher::Publisher;
use crate::support::pattern;

fn json_of(nodes: &Nodes, at: usize, words: &[&str]) -> Value {
    serde_json::from_slice(&nodes.cli(at, &[&["--json"], words].concat()).stdout)
        .unwrap_or_default()
}

#[test]
fn each_member_lists_a_model_whole_and_removes_it_from_all() {
    let hub = Publisher::start();
    let config = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&config, hub.routes()).unwrap();
    let nodes = Nodes::start_with(3, &["--config", config.path().to_str().unwrap()]);
    nodes.wait_for("all are ready", |nodes| (0..3).all(|at| nodes.ready(at) == Some(200)));
    // With such names, the keys of a member do not fit into one call.
    let bodies: Vec<_> = (0..90)
        .map(|n| {
            (format!("{n}{}", "x".repeat(1500)), pattern(n, 990 + usize::try_from(n).unwrap()))
        })
        .collect();
    let files: Vec<_> =
        bodies.iter().map(|(path, body)| (path.as_str(), body.as_slice())).collect();
    let commits = [("org/first", &files[..]), ("org/second", &files[88..])].map(|(name, files)| {
        let commit = hub.push_model(name, files);
        for (at, (path, _)) in files.iter().enumerate() {
            assert_eq!(
                nodes
                    .get(at % 3, &format!("/huggingface/{name}/resolve/{commit}/{path}"), &[])
                    .status,
                200
            );
        }
        commit
    });
    let rows = |at| {
        let rows = json_of(&nodes, at, &["ls", "huggingface:"]);
        let row = |row: &Value| json!([row["revision"], row["complete"]]);
        rows.as_array().into_iter().flatten().map(row).collect::<Value>()
    };
    let both = json!([[commits[0], true], [commits[1], true]]);
    nodes.wait_for("all members list both", |_| (0..3).all(|at| rows(at) == both));
    assert!(nodes.cli(1, &["rm", "huggingface:org/first"]).status.success());
    nodes.wait_for("only the second is left", |_| {
        (0..3).all(|at| rows(at) == json!([[commits[1], true]]))
    });
    let blobs = json_of(&nodes, 2, &["ls", &format!("{}/hub/#sha256:", hub.origin.url())]);
    assert_eq!(blobs.as_array().unwrap().len(), 2);
}

#[test]
fn an_rm_of_pulled_versions_frees_their_files_when_the_absent_member_returns() {
    if skips_long_test() {
        return;
    }
    remove_without_a_member(false);
}

#[test]
fn an_rm_of_kept_versions_needs_no_repeat_for_a_member_that_is_away() {
    // In the usual run, `replicas` and the simulated site remove kept versions without a member.
    if skips_long_test() {
        return;
    }
    remove_without_a_member(true);
}

fn remove_without_a_member(is_kept: bool) {
    let hub = Publisher::start();
    let config = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&config, hub.routes()).unwrap();
    let mut nodes = Nodes::start_with(3, &["--config", config.path().to_str().unwrap()]);
    nodes.wait_until_all_hear_each_other();
    let mut names = Vec::new();
    for (n, (branch, tag)) in (0..).zip([("", ""), ("@main", ":latest")].repeat(2)) {
        hub.push_model(&format!("org/m{n}"), &[("w", &pattern(n, 2000))]);
        hub.push_image(&format!("team/app{n}"), "latest", &[&pattern(n + 10, 2000)]);
        names.extend([format!("huggingface:org/m{n}{branch}"), format!("docker:team/app{n}{tag}")]);
    }
    let names: Vec<_> = names.iter().map(String::as_str).collect();
    let run = |nodes: &Nodes, at, words: &[&str]| nodes.cli(at, &[words, &names].concat());
    let keep: &[&str] = if is_kept { &["--keep", "1h"] } else { &[] };
    let warmed = run(&nodes, 0, &[&["warm", "--platform", "linux/amd64"], keep].concat());
    assert!(warmed.status.success(), "{warmed:?}");
    nodes.kill(2);
    nodes.wait_for("the member is missed", |nodes| {
        let status = nodes.status(0).unwrap_or_default();
        let mut members = status["members"].as_array().into_iter().flatten();
        members.any(|member| member["healthy"] == false) && nodes.ready(0) == Some(200)
    });
    nodes.wait_for_leader();
    let removed = run(&nodes, 0, &["rm"]);
    assert!(removed.status.success(), "{removed:?}");
    nodes.restart(2);
    nodes.wait_until_all_hear_each_other();
    nodes.wait_for("all are ready", |nodes| (0..3).all(|at| nodes.ready(at) == Some(200)));
    // The answers that an image has no signatures belong to no version, and expire.
    let is_probe = |row: &serde_json::Value| {
        row["len"] == 0 && !row["key"].as_str().unwrap().contains("/blobs/")
    };
    eventually("the files are freed", || {
        let left = json_of(&nodes, 1, &["ls", &format!("{}/", hub.origin.url())]);
        left.as_array().unwrap().iter().all(is_probe).then_some(()).ok_or(left.to_string())
    });
}
