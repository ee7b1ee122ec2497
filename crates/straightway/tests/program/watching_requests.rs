//! `watch --requests`.
use std::process::{Command, Stdio};

use serde_json::Value;
use straightway_testing::wait_until;

use crate::origins::{Origin, Reply};
use crate::process::Node;

fn watch(admin: &str, words: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_straightway"));
    command.args(["--admin-url", admin, "watch"]).args(words.split(' '));
    command
}

#[test]
fn requests_behind_a_route_are_shown_as_lines_and_as_json() {
    let origin = Origin::start();
    origin.otherwise(|_| Reply::ok("body").with("cache-control: max-age=3600"));
    let dir = tempfile::tempdir().unwrap();
    let flags = ["--size", "16MiB", "--origin", &origin.url()];
    let node = Node::start(&dir.path().join("cache"), &flags);
    let watchers = ["--prefix /d/ --status 2xx", "d/ --result hit,stale --json"].map(|words| {
        let mut command = watch(&node.admin.to_string(), &format!("--requests --count 1 {words}"));
        command.stdout(Stdio::piped()).spawn().unwrap()
    });
    let watching = || node.stats()["feed"]["request_watchers"].as_u64().unwrap();
    wait_until("two watchers", || watching() == 2);
    let mut client = node.client();
    assert_eq!(client.get("/other").unwrap().status, 200);
    wait_until("a request for each watcher", || {
        assert_eq!(client.get("/d/a?sig=s3cret").unwrap().status, 200);
        watching() == 0
    });
    let [line, json] = watchers.map(|watcher| {
        let output = watcher.wait_with_output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    });
    let words: Vec<_> = line.split_whitespace().collect();
    assert_eq!(words[1..3], ["200", "miss"], "{line}");
    assert_eq!(words[8..], ["GET", "/d/a?sig=REDACTED", "from", "127.0.0.1"], "{line}");
    let hit: Value = serde_json::from_str(&json).unwrap();
    assert_eq!([&hit["route"], &hit["result"], &hit["target"]], ["/", "hit", "/d/a?sig=REDACTED"]);
    assert!(hit["reason"].is_null(), "{hit}");
}

#[test]
fn wrong_filters_are_usage_errors_that_name_the_right_ones() {
    for (words, advice) in [
        ("--requests --result hot", "hit, stale, revalidated, miss, joined, bypass, failed"),
        ("--requests --status 40x", "100 to 599, or 1xx, 2xx, 3xx, 4xx or 5xx"),
        ("--requests --prefix http://cache.example/a", "only its path"),
        ("--requests --kind stored", "cannot be used with"),
        ("--status 404", "add --requests"),
    ] {
        let output = watch("unusable://", words).output().unwrap();
        assert_eq!(output.status.code(), Some(2), "{words}");
        assert!(String::from_utf8_lossy(&output.stderr).contains(advice), "{output:?}");
    }
}
