//! The commands take the path or URL that clients use, or the key, and change only the cache.
use std::process::{Command, Output};

use straightway_testing::wait_until;

use crate::origins::{Origin, Reply, is_hit};
use crate::process::Node;

pub(crate) fn run(node: &Node, words: &[&str]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_straightway"));
    command.args(["--url", &node.data.to_string(), "--admin-url", &node.admin.to_string()]);
    command.args(words).output().unwrap()
}

/// A node with these routes, in which `ORIGIN` stands for an origin whose `ETag` looks like a node's.
fn start(routes: &str) -> (tempfile::TempDir, Origin, Node) {
    let origin = Origin::start();
    origin.otherwise(|_| {
        let etag = format!("etag: \"{:032}\"", 7);
        Reply::ok("body").with("cache-control: max-age=3600").with(etag)
    });
    let dir = tempfile::tempdir().unwrap();
    let config = dir.path().join("node.toml");
    std::fs::write(&config, routes.replace("ORIGIN", &origin.url())).unwrap();
    let flags = ["--size", "16MiB", "--config", config.to_str().unwrap()];
    let node = Node::start(&dir.path().join("cache"), &flags);
    (dir, origin, node)
}

#[test]
fn each_name_of_a_response_reads_and_removes_it() {
    let (_dir, origin, node) = start("[[route]]\npath = \"/d/\"\norigin = \"ORIGIN/base/\"\n");
    let (path, key) = ("/d/a@1?v=2", origin.url() + "/base/a@1?v=2");
    let url = format!("http://{}{path}", node.data);
    let hits = || is_hit(&node.client().get(path).unwrap());
    let store = || {
        let listed = format!("{key}\n").into_bytes();
        wait_until("a stored response", || hits() && run(&node, &["ls", "/d/"]).stdout == listed);
    };
    for name in [path, &path[1..], url.as_str(), key.as_str()] {
        store();
        let got = run(&node, &["get", name]);
        assert!(got.status.success() && got.stdout == b"body", "{name}: {got:?}");
        assert!(run(&node, &["stat", name]).status.success(), "{name}");
        for words in [&["rm", name][..], &["purge", "--key", name], &["purge", "--prefix", name]] {
            store();
            assert!(run(&node, words).status.success(), "{words:?}");
            assert!(!hits(), "{words:?}");
        }
    }
    for command in ["rm", "stat"] {
        assert_eq!(run(&node, &[command, "d/missing"]).status.code(), Some(1), "{command}");
    }
    let asked = origin.lines();
    assert!(asked.iter().all(|line| line == "GET /base/a@1?v=2"), "{asked:?}");
}

#[test]
fn a_route_with_a_host_is_found_by_url_and_by_key() {
    let (_dir, origin, node) = start("[[route]]\nhost = \"files.example\"\norigin = \"ORIGIN\"\n");
    for name in ["http://files.example/a".to_owned(), origin.url() + "/a"] {
        assert_eq!(run(&node, &["get", &name]).stdout, b"body", "{name}");
        wait_until("a stored response", || !run(&node, &["ls"]).stdout.is_empty());
        assert!(run(&node, &["rm", &name]).status.success(), "{name}");
        assert!(run(&node, &["ls"]).stdout.is_empty(), "{name}");
    }
}

#[test]
fn the_key_of_another_origin_is_no_url_of_a_client() {
    let (_dir, _origin, node) = start("[[route]]\norigin = \"ORIGIN\"\n");
    let hits = || is_hit(&node.client().get("/a").unwrap());
    wait_until("a hit", hits);
    assert!(run(&node, &["purge", "--prefix", "http://other.example/"]).status.success());
    for command in ["rm", "get"] {
        assert_eq!(run(&node, &[command, "http://other.example/a"]).status.code(), Some(1));
    }
    assert!(hits());
}
