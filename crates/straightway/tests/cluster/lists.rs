//! Lists and counts include the responses of origins on all members, each of them once.
use std::io::Write as _;
use std::net::TcpStream;

use serde_json::{Value, json};
use straightway_testing::{skips_long_test, wait_until};

use crate::nodes::{Nodes, insist};
use crate::process::Client;
use crate::scripted::{Origin, Reply};

/// All keys, read in pages of at most `limit`.
fn listed(nodes: &Nodes, at: usize, limit: usize) -> Vec<String> {
    let mut keys = Vec::new();
    let mut cursor = String::new();
    loop {
        let mut admin = Client::connect(nodes.node(at).admin).unwrap();
        let page = admin.get(&format!("/api/objects?limit={limit}{cursor}")).unwrap();
        let page: Value = serde_json::from_slice(&page.body).unwrap();
        let objects = page["objects"].as_array().unwrap();
        assert!(objects.len() <= limit && page["missing_members"].is_null(), "{page}");
        keys.extend(objects.iter().map(|object| object["key"].as_str().unwrap().to_owned()));
        let Some(next) = page["cursor"].as_str() else { return keys };
        let next = percent_encoding::utf8_percent_encode(next, percent_encoding::NON_ALPHANUMERIC);
        cursor = format!("&cursor={next}");
    }
}

#[test]
fn each_response_is_listed_and_counted_once_and_a_silent_member_is_named() {
    if skips_long_test() {
        return;
    }
    let origin = Origin::start();
    origin.otherwise(|asked| {
        let len = if asked.target.starts_with("/r/large") { 20_000 } else { 4 };
        let reply = Reply::ok(vec![b'x'; len]).with("cache-control: max-age=600");
        match asked.target.as_str() {
            "/r/varies" => reply.with("vary: x-variant").with("cache-tag: t"),
            _ => reply,
        }
    });
    let folder = tempfile::tempdir().unwrap();
    let config = folder.path().join("node.toml");
    let route = format!("[[route]]\npath = \"/r/\"\norigin = \"{}/r/\"\n", origin.url());
    std::fs::write(&config, route).unwrap();
    let nodes = Nodes::start_with(3, &["--config", config.to_str().unwrap()]);
    let mut expected = Vec::new();
    for key in ["a", "z"] {
        let put = || nodes.client(0).request("PUT", &format!("/{key}"), &[], Some(b"own"));
        insist("a PUT", || put().map(|answer| answer.status));
        expected.push(key.to_owned());
    }
    let mut get = |members: &[usize], path: &str, variant: &str| {
        for at in members {
            assert_eq!(nodes.get(*at, path, &[("x-variant", variant)]).status, 200);
        }
        expected.push(origin.url() + path);
    };
    // Each member keeps a copy of a small response. A large one stays with its owner.
    for variant in ["1", "2", "3"] {
        get(&[0, 1, 2], "/r/varies", variant);
        get(&[0, 1, 2], &format!("/r/small{variant}"), "");
    }
    // Their keys together do not fit into one answer of a member.
    for number in 0..60 {
        get(&[0], &format!("/r/large{number}?{}", "q".repeat(1800)), "");
    }
    expected.sort();
    wait_until("all are stored", || listed(&nodes, 1, 1000).len() >= expected.len());
    for (at, limit) in [(0, 1000), (1, 1), (2, 7)] {
        assert_eq!(listed(&nodes, at, limit), expected, "pages of {limit}");
    }

    let stdout_of = |words: &[&str]| {
        let output = nodes.cli(0, words);
        let [out, errors] =
            [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).unwrap());
        (output.status.code(), out, errors)
    };
    assert_eq!(stdout_of(&["ls", "/r/small"]).1.lines().count(), 3);
    assert_eq!(stdout_of(&["rm", "/r/never"]).0, Some(1));
    assert_eq!(stdout_of(&["rm", "/r/small1"]).1, "/r/small1: removed\n");
    assert_eq!(stdout_of(&["purge", "--key", "/r/small2"]).1, "1 object purged\n");
    assert_eq!(stdout_of(&["purge", "--prefix", "/r/large"]).1, "60 objects purged\n");
    assert_eq!(nodes.purge(1, r#"{"tag": "t"}"#).unwrap(), (200, json!({ "purged": 3 })));

    let leader = nodes.wait_for_leader();
    let silent = if leader == 1 { 2 } else { 1 };
    nodes.signal(silent, "STOP");
    let (code, keys, warning) = stdout_of(&["ls"]);
    assert_eq!((code, keys.lines().count()), (Some(0), 3), "{keys}");
    assert!(warning.contains(&format!("(node{silent}) are not listed")), "{warning}");
    let (_, answer) = nodes.purge(0, r#"{"all": true}"#).unwrap();
    let named = &answer["missing_members"][0]["name"];
    assert_eq!((&answer["purged"], &answer["complete"]), (&3.into(), &false.into()), "{answer}");
    assert_eq!(named, &format!("node{silent}"));
}

#[test]
fn a_purge_holds_although_its_client_leaves_during_the_count() {
    let origin = Origin::start();
    let folder = tempfile::tempdir().unwrap();
    let config = folder.path().join("node.toml");
    let route = format!("[[route]]\npath = \"/r/\"\norigin = \"{}\"\n", origin.url());
    std::fs::write(&config, route).unwrap();
    let nodes = Nodes::start_with(3, &["--config", config.to_str().unwrap()]);
    let at = nodes.wait_for_leader();
    let put = || nodes.client(at).request("PUT", "/own", &[("cache-tag", "leaves")], Some(b"own"));
    insist("a PUT", || put().map(|answer| answer.status));

    // The count waits for this member.
    nodes.signal((at + 1) % 3, "STOP");
    let admin = nodes.node(at).admin;
    let body = r#"{"tag": "leaves"}"#;
    let mut client = TcpStream::connect(admin).unwrap();
    let head =
        format!("POST /api/purge HTTP/1.1\r\nhost: {admin}\r\ncontent-length: {}", body.len());
    client.write_all(format!("{head}\r\n\r\n{body}").as_bytes()).unwrap();
    nodes.wait_for("the purge is logged", |nodes| nodes.log(at).contains("leaves"));
    drop(client);
    nodes.wait_for("the object is purged", |nodes| nodes.get(at, "/own", &[]).status == 404);
}
