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

/// Runs a command that knows only the data listener.
fn run_at(url: &str, words: &[&str]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_straightway"));
    command.args(["--url", url, "--admin-url", "unusable://"]).args(words).output().unwrap()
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
    let path = "/d/a@1?v=2";
    let key = origin.url() + "/base/a@1?v=2";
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

#[test]
fn get_stat_and_rm_need_no_admin_listener() {
    let (_dir, origin, node) = start("[[route]]\norigin = \"ORIGIN\"\n");
    let url = node.data.to_string();
    assert_eq!(run_at(&url, &["get", "/a@1"]).stdout, b"body");
    wait_until("a stored response", || !run(&node, &["ls"]).stdout.is_empty());
    assert!(run_at(&url, &["stat", "/a@1"]).status.success());
    let removed = run_at(&url, &["rm", "http://other.example/missing", "/a@1"]);
    assert_eq!(removed.status.code(), Some(1));
    assert_eq!(removed.stdout, b"/a@1: removed\n");
    let asked = origin.lines();
    assert!(asked.iter().all(|line| line == "GET /a@1"), "{asked:?}");
}

#[test]
fn an_older_node_gets_a_delete_only_for_its_own_objects() {
    for (status, deletes) in [("other; fwd=method", 1), ("straightway; fwd=method", 0)] {
        let older = Origin::start();
        older.otherwise(move |_| Reply::ok("").with(format!("cache-status: {status}")));
        assert_eq!(run_at(&older.url(), &["rm", "a"]).status.success(), deletes == 1);
        assert_eq!(older.lines().iter().filter(|line| *line == "DELETE /a").count(), deletes);
    }
}

#[test]
fn a_cache_in_front_does_not_stop_verification() {
    let front = Origin::start();
    front.otherwise(|_| {
        let etag = format!("etag: \"{:032}\"", 7);
        Reply::ok("body").with(etag).with("cache-status: straightway; hit, other; fwd=miss")
    });
    let got = run_at(&front.url(), &["get", "a"]);
    assert!(String::from_utf8_lossy(&got.stderr).contains("do not match"), "{got:?}");
}

#[test]
fn a_prefix_with_an_ignored_query_covers_no_longer_paths() {
    let (_dir, _origin, node) = start("[[route]]\norigin = \"ORIGIN\"\nignore_query = [\"v\"]\n");
    let hits = || is_hit(&node.client().get("/abc").unwrap());
    wait_until("a hit", hits);
    assert!(run(&node, &["purge", "--prefix", "/a?v=1"]).status.success());
    assert!(hits());
}

#[test]
fn a_shortened_key_is_removed_and_not_fetched() {
    let (_dir, origin, node) = start("[[route]]\norigin = \"ORIGIN\"\n");
    let path = format!("/{}", "a".repeat(3000));
    let listed = || String::from_utf8(run(&node, &["ls"]).stdout).unwrap();
    assert_eq!(node.client().get(&path).unwrap().status, 200);
    wait_until("a stored response", || !listed().is_empty());
    let key = listed();
    assert_eq!(run(&node, &["get", key.trim()]).status.code(), Some(1));
    assert!(run(&node, &["rm", key.trim()]).status.success());
    assert_eq!((listed().len(), origin.lines().len()), (0, 1));
}

#[test]
fn get_does_not_join_two_versions() {
    for (etag, range, is_rest) in [(1, "2-3", true), (2, "2-3", false), (1, "0-1", false)] {
        let node = Origin::start();
        let start =
            Reply::ok("body").with("cache-status: straightway; hit; ttl=9").with("etag: \"1\"");
        let rest = Reply::part("dy").with(format!("etag: \"{etag}\""));
        node.answers("/a", [start.cut_at(2), rest.with(format!("content-range: bytes {range}/4"))]);
        let got = run_at(&node.url(), &["get", "a"]);
        assert_eq!(got.status.success(), is_rest, "{got:?}");
    }
}

#[test]
fn get_does_not_take_a_part_for_the_file() {
    for status in [200, 206] {
        let part = Reply::ok("bo").with_status(status).with("content-range: bytes 0-1/4");
        let node =
            Origin::answering(move |_| part.clone().with("cache-status: straightway; hit; ttl=9"));
        let got = run_at(&node.url(), &["get", "a"]);
        assert!(!got.status.success() && got.stdout.is_empty(), "{got:?}");
    }
}

#[test]
fn put_and_sync_store_only_outside_the_routes() {
    let (dir, origin, node) = start("[[route]]\npath = \"/d/\"\norigin = \"ORIGIN\"\n");
    let folder = dir.path().join("files");
    std::fs::create_dir(&folder).unwrap();
    std::fs::write(folder.join("a"), "body").unwrap();
    let file = format!("{}/a", folder.display());
    let folder = folder.to_str().unwrap();
    for (prefix, code) in [("d/", 1), ("own/", 0)] {
        let key = format!("{prefix}a");
        for words in
            [&["put", &file, &key][..], &["put", "--to", prefix, &file], &["sync", folder, prefix]]
        {
            let output = run(&node, words);
            let is_refused = String::from_utf8_lossy(&output.stderr).contains("a route takes");
            assert_eq!((output.status.code(), is_refused), (Some(code), code == 1), "{output:?}");
        }
    }
    // Only the first file is asked about, and a proxy in front may answer that itself. The node refuses the others.
    let marked = [("straightway-command", "own")];
    assert_eq!(node.client().request("PUT", "/d/a", &marked, Some(b"x")).unwrap().status, 409);
    let routed = format!("{folder}/d");
    std::fs::create_dir(&routed).unwrap();
    std::fs::write(format!("{routed}/b"), "body").unwrap();
    for words in [&["put", "-r", &file, &routed][..], &["sync", folder, "/"]] {
        let output = run(&node, &[words, &["--jobs", "1"]].concat());
        assert!(String::from_utf8_lossy(&output.stderr).contains("a route takes"), "{output:?}");
    }
    assert_eq!((origin.lines().len(), run(&node, &["ls", "own"]).stdout), (0, b"own/a\n".to_vec()));

    // An older node does not say where a `PUT` would go.
    let older = Origin::start();
    older.otherwise(|asked| match asked.field("straightway-command") {
        Some(_) => Reply::status(204).with("straightway-command: name"),
        None => Reply::ok("").with("cache-status: straightway; fwd=method"),
    });
    assert_eq!(run_at(&older.url(), &["put", &file]).status.code(), Some(1));
    assert_eq!(older.lines(), ["OPTIONS /a"; 2]);
}

#[test]
fn a_soft_purge_outlasts_a_crash_and_leaves_own_objects_alone() {
    let (dir, origin, mut node) = start("[[route]]\npath = \"/d/\"\norigin = \"ORIGIN\"\n");
    let restart = |node: Node| {
        node.kill();
        let config = dir.path().join("node.toml");
        Node::start(&dir.path().join("cache"), &["--config", config.to_str().unwrap()])
    };
    let get = |node: &Node, path: &str| node.client().get(path).unwrap();
    let hits = |node: &Node| ["/d/a", "/d/b"].map(|path| is_hit(&get(node, path)));
    let store = |node: &Node| {
        wait_until("hits", || hits(node) == [true; 2]);
        // A removal is flushed, and all earlier stores with it.
        node.client().request("PUT", "/flush", &[], Some(b"x")).unwrap();
        node.client().request("DELETE", "/flush", &[], None).unwrap();
    };
    node.client().request("PUT", "/own", &[], Some(b"own")).unwrap();
    store(&node);
    let stdout_of =
        |node: &Node, words: &[&str]| String::from_utf8(run(node, words).stdout).unwrap();
    let text = stdout_of(&node, &["purge", "--soft", "--key", "/d/a"]);
    assert!(text.starts_with("1 response marked stale; the node's own objects"), "{text}");
    node = restart(node);
    assert_eq!(hits(&node), [false, true]);
    assert!(origin.asked("/d/a").last().unwrap().field("if-none-match").is_some());

    assert!(stdout_of(&node, &["purge", "--soft", "--key", "own"]).starts_with("0 responses"));
    assert!(run(&node, &["purge", "--soft", "--all"]).status.success());
    assert_eq!(get(&node, "/own").body, b"own");

    // A damaged file may have held any purge.
    store(&node);
    let file = dir.path().join("cache.data/soft-purges");
    std::fs::write(&file, "{").unwrap();
    node = restart(node);
    assert_eq!(hits(&node), [false; 2]);

    std::fs::create_dir(file.with_extension("new")).unwrap();
    let refused = run(&node, &["purge", "--soft", "--all"]);
    assert!(String::from_utf8_lossy(&refused.stderr).contains("--data-dir"), "{refused:?}");
}

#[test]
fn a_restored_cache_file_has_the_soft_purges_from_before_the_backup() {
    let (dir, _origin, mut node) = start("[[route]]\npath = \"/d/\"\norigin = \"ORIGIN\"\n");
    let hits = |node: &Node| ["/d/a", "/d/b"].map(|path| is_hit(&node.client().get(path).unwrap()));
    wait_until("hits", || hits(&node) == [true; 2]);
    assert!(run(&node, &["purge", "--soft", "--key", "/d/a"]).status.success());
    node.child.terminate();
    let [copy, config] = ["copy", "node.toml"].map(|name| dir.path().join(name));
    std::fs::copy(dir.path().join("cache"), &copy).unwrap();
    let restored = Node::start(&copy, &["--config", config.to_str().unwrap()]);
    assert_eq!(hits(&restored), [false, true]);
}
