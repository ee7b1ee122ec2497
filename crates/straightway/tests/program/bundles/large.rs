//! Repositories with many files travel, and an artifact that cannot travel stops no other.
use std::path::Path;

use serde_json::{Value, json};
use straightway_mirrors::bundle::MAX_VERSION_FILES;
use straightway_testing::http::Client;
use straightway_testing::{Node, skips_long_test};

use super::sample::{COMMIT, offline, sha256};
use super::{assert_refused, done, file, folder, model_bundle, run, start};
use crate::command_line::damage_body;
use crate::origins::{Origin, Reply};
use crate::support::pattern;

const SET: &str = "huggingface:datasets/org/set";
const IMPORT: [&str; 4] = ["import", "-", "--keep", "forever"];
const BACKUP: [&str; 4] = ["export", "--kept", "-o", "-"];

/// A hub whose dataset has these files, each with its name as its content.
fn hub(names: Vec<String>) -> Origin {
    Origin::answering(move |asked| {
        let json = |text: String| Reply::ok(text).with("content-type: application/json");
        if let Some((_, rest)) = asked.target.split_once("/resolve/") {
            let name = rest.split_once('/').unwrap().1;
            return Reply::ok(name.to_owned())
                .with(format!("etag: \"{}\"", sha256(name.as_bytes())))
                .with(format!("x-repo-commit: {COMMIT}"));
        }
        if !asked.target.contains("/tree/") {
            return json(json!({ "sha": COMMIT }).to_string());
        }
        let (list, cursor) = asked.target.split_once("&cursor=").unwrap_or((&asked.target, "0"));
        let first: usize = cursor.parse().unwrap();
        let entry = |name: &String| {
            let lfs = json!({ "oid": sha256(name.as_bytes()) });
            json!({ "type": "file", "path": name, "oid": COMMIT, "size": name.len(), "lfs": lfs })
        };
        let page = json(names[first..].iter().take(1000).map(entry).collect::<Value>().to_string());
        let next = first + 1000;
        if next >= names.len() {
            return page;
        }
        let host = asked.field("host").unwrap();
        page.with(format!("link: <http://{host}{list}&cursor={next}>; rel=\"next\""))
    })
}

fn numbered(count: usize) -> Vec<String> {
    (0..count).map(|number| format!("{}/{number}.bin", number / 100)).collect()
}

fn mirror(dir: &Path, hub: &Origin, size: &str) -> Node {
    start(dir, "source", size, &["--mirror".into(), format!("huggingface={}", hub.url())])
}

fn post(node: &Node, path: &str, body: &str) -> (u16, Value) {
    let fields = [("content-type", "application/json")];
    let answer = Client::connect(node.admin)
        .unwrap()
        .request("POST", path, &fields, Some(body.as_bytes()))
        .unwrap();
    (answer.status, serde_json::from_slice(&answer.body).unwrap())
}

#[track_caller]
fn assert_left_out(node: &Node, dir: &Path, name: &str, rest: &[u8]) {
    let output = run(node, dir, &[&BACKUP[..], &["--partial"]].concat(), b"");
    let warnings = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(done(output) == rest && warnings.contains(name), "{warnings}");
}

#[test]
fn a_version_that_no_bundle_may_have_is_named_and_the_rest_is_exported() {
    let dir = folder();
    let dir = dir.path();
    let hub = hub(vec!["good".into(), "x".repeat(1100)]);
    let node = mirror(dir, &hub, "32MiB");
    done(run(&node, dir, &IMPORT, &model_bundle("org/other", &["text"])));
    let rest = done(run(&node, dir, &BACKUP, b""));
    done(run(&node, dir, &["warm", SET, "--include", "good", "--keep", "forever"], b""));
    assert_refused(&run(&node, dir, &BACKUP, b""), SET);
    assert_left_out(&node, dir, SET, &rest);
    assert_refused(&run(&node, dir, &["export", SET, "--partial", "-o", "-"], b""), SET);
}

#[test]
fn a_partial_export_finds_a_damaged_file_before_it_writes() {
    let dir = folder();
    let dir = dir.path();
    let origin = Origin::start();
    let node = start(dir, "cache", "32MiB", &offline(&origin.url()));
    done(run(&node, dir, &IMPORT, &model_bundle("org/other", &["text"])));
    let rest = done(run(&node, dir, &BACKUP, b""));
    let end = sha256(b"the end").into_bytes();
    let body = [&pattern(1, 300_000)[..], &end].concat();
    done(run(&node, dir, &IMPORT, &model_bundle("org/damaged", &[body])));
    node.kill();
    damage_body(&dir.join("cache"), &end);
    let node = start(dir, "cache", "32MiB", &offline(&origin.url()));
    assert_left_out(&node, dir, "org/damaged", &rest);
}

#[test]
fn a_long_request_leases_its_files_in_several_changes() {
    let dir = folder();
    let hub = hub(Vec::new());
    let node = mirror(dir.path(), &hub, "64MiB");
    let entry = |name| json!({ "path": format!("/huggingface/org/a/resolve/{COMMIT}/{name}") });
    let files: Value = numbered(4200).into_iter().map(entry).collect();
    let long = json!({ "files": files }).to_string() + &" ".repeat(33 << 20);
    let [first, next] = [&*long, "{}"].map(|body| {
        let (status, answer) = post(&node, "/api/leases", body);
        assert_eq!(status, 200, "{answer}");
        answer["lease"].as_u64().unwrap()
    });
    // A lease has the number of its first change.
    assert!(next > first + 1);
}

#[test]
fn a_version_that_is_removed_by_its_folder_stays_away_and_can_be_imported_again() {
    let dir = folder();
    let dir = dir.path();
    let origin = Origin::start();
    let node = start(dir, "cache", "64MiB", &offline(&origin.url()));
    let files = numbered(520);
    let has = |node: &Node, name: &str| {
        let path = format!("/huggingface/org/{name}/resolve/main/0");
        node.client().request("GET", &path, &[], None).unwrap().status == 200
    };
    done(run(&node, dir, &IMPORT, &model_bundle("org/many", &files)));
    done(run(&node, dir, &IMPORT, &model_bundle("org/many-more", &files[..1])));
    done(run(&node, dir, &["rm", "huggingface:org/many"], b""));
    let is_listed = |node: &Node| {
        let rows = done(run(node, dir, &["ls", "huggingface:", "--json"], b""));
        String::from_utf8_lossy(&rows).contains("org/many@")
    };
    assert!(!is_listed(&node));
    node.kill();
    let node = start(dir, "cache", "64MiB", &offline(&origin.url()));
    assert!(!is_listed(&node) && !has(&node, "many") && has(&node, "many-more"));
    done(run(&node, dir, &IMPORT, &model_bundle("org/many", &files[..2])));
    assert!(is_listed(&node) && has(&node, "many"));
}

#[test]
fn a_repository_beyond_the_limit_is_refused_whole_and_travels_in_part() {
    if skips_long_test() {
        return;
    }
    let dir = folder();
    let dir = dir.path();
    let hub = hub(numbered(MAX_VERSION_FILES + 1));
    let source = mirror(dir, &hub, "512MiB");
    assert_refused(&run(&source, dir, &["warm", SET, "--keep", "forever"], b""), "--include");
    done(run(&source, dir, &["warm", SET, "--include", "2499/*", "--keep", "forever"], b""));
    let bundle = done(run(&source, dir, &BACKUP, b""));
    let flags = offline(&hub.url());
    let target = start(dir, "target", "512MiB", &flags);
    done(run(&target, dir, &IMPORT, &bundle));
    target.kill();
    let target = start(dir, "target", "512MiB", &flags);
    let name = "2499/249999.bin";
    assert_eq!(file(&target, name, &[]), Some(name.into()));
    done(run(&target, dir, &["rm", SET], b""));
    assert_eq!(file(&target, name, &[]), None);
}
