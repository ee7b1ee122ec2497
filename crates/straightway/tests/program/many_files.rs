//! `put` with several files, and `sync`.
#![allow(clippy::expect_used, reason = "a test that cannot go on says so")]
use std::path::Path;
use std::process::{Command, Output};

use crate::process::Node;

struct Setup {
    dir: tempfile::TempDir,
    node: Node,
}

impl Setup {
    fn new(files: &[&str]) -> Self {
        let dir = tempfile::TempDir::new_in(env!("CARGO_TARGET_TMPDIR")).expect("a scratch folder");
        let node = Node::start(&dir.path().join("many.cache"), &["--size", "64MiB"]);
        std::fs::create_dir(dir.path().join("files")).expect("made");
        for name in files {
            write(&dir.path().join("files").join(name), name);
        }
        Self { dir, node }
    }

    /// Runs a command in the folder of the files.
    fn run(&self, args: &[&str]) -> Output {
        Command::new(env!("CARGO_BIN_EXE_straightway"))
            .args(["--url", &format!("http://{}", self.node.data)])
            .args(["--admin-url", &format!("http://{}", self.node.admin)])
            .args(args)
            .current_dir(self.dir.path().join("files"))
            .output()
            .expect("the program runs")
    }

    fn keys(&self) -> Vec<String> {
        let listed = text(&self.run(&["ls"]));
        listed.lines().map(str::to_owned).collect()
    }
}

fn write(path: &Path, text: &str) {
    std::fs::create_dir_all(path.parent().expect("a folder")).expect("made");
    std::fs::write(path, text).expect("written");
}

fn text(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr)
}

#[test]
fn a_key_that_is_also_a_file_is_doubted() {
    let setup = Setup::new(&["notes.txt", "bin.dat", "third"]);
    let put = setup.run(&["put", "bin.dat", "notes.txt"]);
    assert!(put.status.success() && text(&put).contains("warning: "), "{}", text(&put));
    assert!(text(&put).contains("--to PREFIX/"), "{}", text(&put));
    assert_eq!(setup.run(&["get", "notes.txt"]).stdout, b"bin.dat");
    for clear in [&["put", "bin.dat", "other"][..], &["put", "bin.dat", "bin.dat"]] {
        assert!(!text(&setup.run(clear)).contains("warning"), "{clear:?}");
    }
    let three = setup.run(&["put", "bin.dat", "notes.txt", "third"]);
    assert_eq!(three.status.code(), Some(2));
    assert!(text(&three).contains("--to PREFIX/"), "{}", text(&three));
}

#[test]
fn several_files_and_folders_are_stored_below_a_prefix() {
    let setup = Setup::new(&["a b.txt", "c", "web/index.html", "web/img/1.png"]);
    let put = setup.run(&["put", "--to", "/v1", "a b.txt", "c", "web"]);
    assert_eq!(put.status.code(), Some(1));
    assert!(text(&put).contains("web is a folder; give -r"), "{}", text(&put));
    assert_eq!(setup.keys(), ["v1/a b.txt", "v1/c"], "the files are stored all the same");
    assert_eq!(setup.run(&["put", "web"]).status.code(), Some(2));
    let put = setup.run(&["put", "-r", "web", "c", "--json"]);
    assert!(put.status.success(), "{}", text(&put));
    assert_eq!(text(&put).lines().filter(|line| line.contains("\"sha256\"")).count(), 3);
    let expected = ["c", "v1/a b.txt", "v1/c", "web/img/1.png", "web/index.html"];
    assert_eq!(setup.keys(), expected);
    let described = text(&setup.run(&["stat", "web/index.html", "--json"]));
    assert!(described.contains("text/html"), "{described}");
}

#[test]
fn sync_sends_changed_files_and_removes_only_on_request() {
    let setup = Setup::new(&["site/a", "site/b/c.css", "site/same length"]);
    let sync = |args: &[&str]| {
        let synced = setup.run(&[&["sync", "site", "web/"], args].concat());
        assert!(synced.status.success(), "{args:?}: {}", text(&synced));
        text(&synced)
    };
    assert!(sync(&["--dry-run"]).contains("3 stored"));
    assert_eq!(setup.keys(), [""; 0]);
    assert!(sync(&[]).ends_with("3 stored (34 B), 0 unchanged\n"));
    assert!(sync(&[]).ends_with("0 stored (0 B), 3 unchanged\n"));
    assert!(sync(&["--max-age", "1d"]).ends_with("3 stored (34 B), 0 unchanged\n"), "renewed");
    write(&setup.dir.path().join("files/site/same length"), "other bytes 1234");
    std::fs::remove_file(setup.dir.path().join("files/site/a")).expect("removed");
    assert!(setup.run(&["put", "site/b/c.css", "website"]).status.success());
    assert!(sync(&["--quiet"]).is_empty());
    assert_eq!(setup.run(&["get", "web/same length"]).stdout, b"other bytes 1234");
    assert_eq!(setup.keys(), ["web/a", "web/b/c.css", "web/same length", "website"]);
    assert!(sync(&["--delete", "-n"]).contains("web/a: would be removed\n"));
    assert!(sync(&["--delete"]).contains("web/a: removed\n"));
    assert_eq!(setup.keys(), ["web/b/c.css", "web/same length", "website"]);
    std::fs::create_dir(setup.dir.path().join("files/empty")).expect("made");
    let emptied = setup.run(&["sync", "empty", "/", "--delete"]);
    assert_eq!(emptied.status.code(), Some(2), "{}", text(&emptied));
    assert_eq!(setup.keys().len(), 3, "an empty folder removes nothing");
}
