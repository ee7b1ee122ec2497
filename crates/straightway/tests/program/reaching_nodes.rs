//! How client commands find a node, trust it and show their token.
#![allow(clippy::expect_used, reason = "a test that cannot go on says so")]
use std::net::{Ipv4Addr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use crate::process::Node;

fn scratch() -> tempfile::TempDir {
    tempfile::TempDir::new_in(env!("CARGO_TARGET_TMPDIR")).expect("a scratch folder")
}

fn fixture(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures").join(name)
}

fn run(dir: &Path, args: &[&str]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_straightway"));
    command.args(args).current_dir(dir).output().expect("the program runs")
}

fn text(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr)
}

/// A node whose admin listener has the port after the data listener's.
fn node_on_two_ports(cache: &Path) -> (Node, u16) {
    for _ in 0..100 {
        let free = |port| TcpListener::bind((Ipv4Addr::LOCALHOST, port));
        let data = free(0).expect("a port");
        let port = data.local_addr().expect("an address").port();
        let Some(next) = port.checked_add(1).and_then(|next| free(next).ok()) else { continue };
        drop((data, next));
        let mut command = Command::new(env!("CARGO_BIN_EXE_straightway"));
        command.args(["serve", "--size", "64M", "--cache"]).arg(cache);
        command.args(["--listen", &format!("localhost:{port}")]);
        command.args(["--admin", &format!("127.0.0.1:{}", port + 1)]);
        // Another program may have taken a port meanwhile.
        if let Ok(node) = Node::spawn(command) {
            return (node, port);
        }
    }
    panic!("no two ports in a row are free");
}

#[test]
fn a_url_needs_no_scheme_and_leads_to_the_admin_listener() {
    let dir = scratch();
    let (_node, port) = node_on_two_ports(&dir.path().join("a.cache"));
    std::fs::write(dir.path().join("a.txt"), "hello").expect("written");
    for url in
        [format!("127.0.0.1:{port}"), format!(":{port}"), format!("http://localhost:{port}/\r")]
    {
        let run = |args: &[&str]| run(dir.path(), &[&["--url", &url], args].concat());
        let put = run(&["put", "a.txt"]);
        assert!(put.status.success(), "{}", text(&put));
        assert_eq!(run(&["ls"]).stdout, b"a.txt\n", "{url:?}");
        assert_eq!(text(&run(&["purge", "--all"])), "1 object purged\n");
    }
}

#[test]
fn a_self_signed_certificate_is_trusted_when_it_is_given() {
    let dir = scratch();
    let [cert, key] = ["tls-self-signed.pem", "tls-self-signed-key.pem"]
        .map(|name| fixture(name).display().to_string());
    let flags = ["--size", "64MiB", "--tls-cert", &cert, "--tls-key", &key];
    let node = Node::start(&dir.path().join("a.cache"), &flags);
    std::fs::write(dir.path().join("a.txt"), "hello").expect("written");
    let url = format!("https://{}", node.data);
    let put = run(dir.path(), &["put", "a.txt", "--url", &url, "--ca-file", &cert]);
    assert!(put.status.success(), "{}", text(&put));
    let got = run(dir.path(), &["get", "a.txt", "--url", &url, "--ca-file", &cert]);
    assert_eq!(text(&got), "hello");
    let got = run(dir.path(), &["get", "a.txt", "--url", &node.data.to_string()]);
    assert!(text(&got).contains(&format!("write {url}")), "{}", text(&got));
    // The system does not know it.
    let got = run(dir.path(), &["get", "a.txt", "--url", &url]);
    assert!(!got.status.success() && text(&got).contains("--ca-file"), "{}", text(&got));
}

#[test]
fn certificates_that_the_system_trusts_need_no_option() {
    let dir = scratch();
    let [cert, key] =
        ["tls-cert.pem", "tls-key.pem"].map(|name| fixture(name).display().to_string());
    let flags = ["--size", "64MiB", "--tls-cert", &cert, "--tls-key", &key];
    let node = Node::start(&dir.path().join("a.cache"), &flags);
    let get = |trusted: &str| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_straightway"));
        command.args(["get", "a", "--url", &format!("https://localhost:{}", node.data.port())]);
        // It takes the place of the system's list.
        text(&command.env("SSL_CERT_FILE", trusted).output().expect("the program runs"))
    };
    let answer = get(&cert);
    assert!(answer.contains("404 Not Found: nothing is stored"), "{answer}");
    let other = get(&fixture("tls-renewed-cert.pem").display().to_string());
    assert!(other.contains("--ca-file"), "{other}");
}

#[test]
fn a_refusal_is_reported_once_and_names_the_option_that_helps() {
    let dir = scratch();
    std::fs::write(dir.path().join("token"), "\u{feff}s3crét\r\n").expect("written");
    std::fs::write(dir.path().join("other"), "other").expect("written");
    let token = dir.path().join("token").display().to_string();
    let node =
        Node::start(&dir.path().join("a.cache"), &["--size", "64MiB", "--token-file", &token]);
    let url = format!("http://{}", node.data);
    let run = |args: &[&str]| run(dir.path(), &[&["--url", &url], args].concat());
    for (args, words) in [
        (&["put", "token", "a"][..], "give the file that holds it with --token-file"),
        (&["put", "token", "a", "--token-file", "other"], "does not know the token; give the file"),
        (&["get", "a"], "404 Not Found: nothing is stored"),
        (&["stat", "a"], "404 Not Found: no such object"),
    ] {
        let refused = run(args);
        assert_eq!(refused.status.code(), Some(1), "{args:?}");
        let message = text(&refused);
        assert!(message.contains(words) && message.lines().count() == 1, "{args:?}: {message}");
        assert!(
            !message.contains('\u{1b}') && !message.contains("Not Found: Not Found"),
            "{message}"
        );
    }
    assert!(run(&["put", "token", "a", "--token-file", "token"]).status.success());
    assert!(run(&["get", "a", "--token-file", "other"]).status.success(), "readers need no token");
}
