//! A slip on the command line destroys no kept artifact, and gets advice.
use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Child, Command, Stdio};

use serde_json::Value;
use tempfile::TempDir;

use crate::behind_routes::run;
use crate::origins::publisher::Publisher;
use crate::origins::{Origin, Reply, site};
use crate::process::Node;

const QUESTION: &str = "[y/N]";

/// A node that keeps one model.
struct Site {
    node: Node,
    /// The model's name with its commit.
    version: String,
    _origin: Origin,
    _dir: TempDir,
}

impl Site {
    fn start() -> Self {
        let origin = Origin::start();
        let dir = tempfile::tempdir().unwrap();
        let mirror = format!("huggingface={}", origin.url());
        let flags = ["--size", "64MiB", "--mirror", &mirror, "--offline"];
        let node = Node::start(&dir.path().join("cache"), &flags);
        let hub = Publisher::start();
        hub.push_model(
            "org/m",
            &["a.txt", "b.txt", "c.txt", "d.txt"].map(|name| (name, name.as_bytes())),
        );
        let connected = site::Site::connected(&hub.routes());
        connected.warm("huggingface:org/m", &[]);
        let imported =
            run(&node, &["import", &connected.export(&["huggingface:org/m"]), "--keep", "forever"]);
        assert!(imported.status.success(), "{imported:?}");
        let rows = json(&node, &["ls", "huggingface:"]);
        let version = rows[0]["versioned_name"].as_str().unwrap().to_owned();
        Self { node, version, _origin: origin, _dir: dir }
    }

    fn path(&self, file: &str) -> String {
        format!("/huggingface/org/m/resolve/{}/{file}", self.version.split_once('@').unwrap().1)
    }

    /// Runs a command on a pseudo-terminal, and returns all that it shows.
    #[track_caller]
    fn on_terminal(&self, words: &str, reply: &str, code: i32) -> String {
        finish(spawn_on_terminal(&self.node, &format!("straightway {words}")), reply, code)
    }
}

/// Runs a line of shell on a pseudo-terminal.
fn spawn_on_terminal(node: &Node, line: &str) -> Child {
    let Node { data, admin, .. } = node;
    let program = format!("\"$PROGRAM\" --url {data} --admin-url {admin}");
    let mut command = Command::new("script");
    command.args(["-q", "-e", "-c", &line.replace("straightway", &program), "/dev/null"]);
    command.env("SHELL", "/bin/sh").env("PROGRAM", env!("CARGO_BIN_EXE_straightway"));
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap()
}

#[track_caller]
fn finish(mut child: Child, reply: &str, code: i32) -> String {
    child.stdin.take().unwrap().write_all(reply.as_bytes()).unwrap();
    let output = child.wait_with_output().unwrap();
    let shown = String::from_utf8(output.stdout).unwrap();
    assert_eq!(output.status.code(), Some(code), "{shown}");
    shown
}

fn json(node: &Node, words: &[&str]) -> Value {
    serde_json::from_slice(&run(node, &[words, &["--json"]].concat()).stdout).unwrap()
}

fn has_script() -> bool {
    let version = Command::new("script").arg("--version").output();
    let is_there = version.is_ok_and(|output| output.status.success());
    if !is_there {
        println!("SKIP no `script` to make a terminal with");
    }
    is_there
}

#[test]
fn a_terminal_is_asked_before_kept_artifacts_are_taken() {
    if !has_script() {
        return;
    }
    let site = Site::start();
    let file = site.path("a.txt");
    for (words, reply) in [
        ("purge --all", "\n"),
        ("purge --prefix /huggingface/org/", "n\n"),
        ("purge --prefix huggingface:", "yesterday\n"),
        ("purge huggingface:org/m", "\n"),
        (format!("purge {file}").as_str(), "\n"),
        (format!("rm {file}").as_str(), "\n"),
    ] {
        let shown = site.on_terminal(words, reply, 1);
        assert!(shown.contains(QUESTION) && shown.contains(&site.version), "{words}: {shown}");
    }
    let rows = json(&site.node, &["ls", "huggingface:"]);
    assert!(rows[0]["complete"] == true && rows[0]["kept"] == true, "{rows}");
    let agreed = format!("purge --yes {file}");
    for words in ["purge --prefix /huggingface/other/", "purge --soft --all", agreed.as_str()] {
        assert!(!site.on_terminal(words, "", 0).contains(QUESTION), "{words}");
    }
    assert!(site.on_terminal("purge --all", "y\n", 0).contains(QUESTION));
    assert!(run(&site.node, &["ls"]).stdout.is_empty());
}

#[test]
fn a_purge_by_tag_asks_again_if_more_is_kept_before_the_reply() {
    if !has_script() {
        return;
    }
    let origin = Origin::answering(|_| {
        Reply::ok("body").with("cache-control: max-age=3600").with("cache-tag: red")
    });
    let dir = tempfile::tempdir().unwrap();
    let node =
        Node::start(&dir.path().join("cache"), &["--size", "64MiB", "--origin", &origin.url()]);
    assert!(run(&node, &["warm", "/early", "--keep", "forever"]).status.success());
    finish(spawn_on_terminal(&node, "straightway purge --tag blue"), "", 0);

    let mut purge = spawn_on_terminal(&node, "straightway purge --tag red");
    let mut lines = BufReader::new(purge.stdout.as_mut().unwrap()).lines();
    assert!(lines.any(|line| line.unwrap().contains("/early")));
    assert!(run(&node, &["warm", "/late", "--keep", "forever"]).status.success());
    assert!(finish(purge, "y\nn\n", 1).contains("/late"));
    assert_eq!(json(&node, &["purge", "--tag", "red"])["kept_total"], 2);
}

#[test]
fn a_script_that_has_a_terminal_is_not_asked() {
    if !has_script() {
        return;
    }
    let site = Site::start();
    for line in [
        format!("output=$(straightway purge {})", site.path("a.txt")),
        format!("straightway rm --json {}", site.path("b.txt")),
        format!("straightway purge --quiet {}", site.path("c.txt")),
        "set -m; straightway purge --all & wait $!".to_owned(),
    ] {
        let shown = finish(spawn_on_terminal(&site.node, &line), "", 0);
        assert!(!shown.contains(QUESTION), "{line}: {shown}");
    }
}

#[test]
fn a_script_is_not_asked_and_gets_the_names_of_kept_artifacts() {
    let site = Site::start();
    let purged = run(&site.node, &["purge", &site.path("a.txt")]);
    assert_eq!(String::from_utf8_lossy(&purged.stdout), "2 objects purged\n");
    assert!(String::from_utf8_lossy(&purged.stderr).contains(&site.version), "{purged:?}");
    for (command, target) in
        [("rm", site.path("b.txt")), ("purge", site.path("c.txt")), ("purge", site.version.clone())]
    {
        let answer = json(&site.node, &[command, &target]);
        assert!(answer["kept"][0] == site.version && answer["kept_total"] == 1, "{answer}");
    }
    assert_eq!(json(&site.node, &["purge", "--all"]).get("kept"), None);
}

#[test]
fn a_bare_ls_shows_artifacts_to_a_terminal_and_keys_to_a_script() {
    if !has_script() {
        return;
    }
    let site = Site::start();
    let shown = site.on_terminal("ls", "", 0);
    assert!(shown.contains("huggingface:org/m") && !shown.contains("http://"), "{shown}");
    assert!(run(&site.node, &["ls"]).stdout.starts_with(b"http://"));
}

#[test]
fn a_misspelled_argument_gets_a_tip() {
    let site = Site::start();
    let dir = tempfile::tempdir().unwrap();
    let folder = dir.path().to_str().unwrap();
    let lock = format!("{folder}/uv.lock");
    std::fs::write(&lock, "").unwrap();
    let check = |words: &[&str], tip: &str| {
        let text = String::from_utf8(run(&site.node, words).stderr).unwrap();
        assert!(text.contains(tip), "{words:?}: {text}");
    };
    check(&["ls", "huggingface"], "ls huggingface:");
    for command in ["rm", "stat", "warm", "purge"] {
        check(&[command, "org/m"], "huggingface:org/m");
    }
    check(&["get", "huggingface:org/m"], "warm huggingface:org/m");
    check(&["warm", &lock], "warm --file");
    check(&["export", &lock, "-o", "-"], "export --file");
    let any = "127.0.0.1:0";
    check(
        &["serve", "--listen", any, "--admin", any, "--size", "16MiB", "--cache", folder],
        "name a file in it",
    );
}
