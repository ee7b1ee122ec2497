//! Routes of a running node: which requests an origin gets, and what it is sent.
#![allow(clippy::expect_used, reason = "a test that cannot go on says so")]
use straightway_testing::origin::{Asked, Origin, Reply};

use crate::process::Node;

/// Answers every request with its own head, which may be stored for an hour.
fn echo(asked: &Asked) -> Reply {
    let mut head = format!("{} {} {}\n", asked.method, asked.target, asked.version);
    asked.fields.iter().for_each(|(name, value)| head.extend([name, ": ", value, "\n"]));
    Reply::ok(head).with("cache-control: max-age=3600").with("server: echo")
}

/// A node with these routes; `ORIGIN` stands for the address of an [`echo`].
fn front(routes: &str, extra: &[&str]) -> ((tempfile::TempDir, Origin), Node) {
    let origin = Origin::answering(echo);
    let dir = tempfile::TempDir::new_in(env!("CARGO_TARGET_TMPDIR")).expect("a scratch folder");
    let config = dir.path().join("routes.toml");
    std::fs::write(&config, routes.replace("ORIGIN", &origin.address.to_string()))
        .expect("written");
    let config = config.to_str().expect("text");
    let args = [&["--size", "64MiB", "--config", config], extra].concat();
    let node = Node::start(&dir.path().join("routes.cache"), &args);
    ((dir, origin), node)
}

/// The status, and the head that the origin got.
fn ask(node: &Node, target: &str) -> (u16, String) {
    let answer = node.client().get(target).expect("an answer");
    (answer.status, String::from_utf8(answer.body).expect("text"))
}

#[test]
fn an_origin_is_sent_what_its_route_says() {
    let (_kept, node) = front(
        r#"
        [[route]]
        host = "other.example"
        origin = "http://127.0.0.1:1"
        [[route]]
        path = "/moved/"
        origin = "http://ORIGIN/base/"
        host_header = "Files.example"
        query = ["v"]
        request_headers = { x-site = "docs", accept = false }
        [[route]]
        path = "/client/"
        origin = "ORIGIN"
        host_header = "client"
        "#,
        &[],
    );
    let headers = [("accept", "text/plain"), ("x-own", "1")];
    let answer =
        node.client().request("GET", "/moved/a%3Fb?u=1&v=2", &headers, None).expect("an answer");
    let sent = String::from_utf8(answer.body).expect("text").to_ascii_lowercase();
    assert!(sent.starts_with("get /base/a%3fb?v=2 http/1.1\n"), "{sent}");
    assert!(sent.contains("host: files.example\n") && sent.contains("x-site: docs\n"), "{sent}");
    assert!(sent.contains("x-own: 1\n") && !sent.contains("accept: text/plain"), "{sent}");
    let (_, sent) = ask(&node, "/client/x");
    assert!(
        sent.starts_with("GET /client/x HTTP/1.1\n")
            && sent.to_ascii_lowercase().contains("host: node\n"),
        "{sent}"
    );
    assert_eq!(ask(&node, "/none").0, 404, "the node's own objects");
    let (status, body) = ask(&node, "/client/%2e%2e/moved/x");
    assert!(status == 400 && body.contains("resolved"), "{body}");
}

#[test]
fn changed_response_headers_decide_what_is_stored() {
    let (_kept, node) = front(
        r#"
        [[route]]
        path = "/never/"
        origin = "ORIGIN"
        response_headers = { cache-control = "no-store", server = false }
        [[route]]
        origin = "ORIGIN"
        "#,
        &[],
    );
    for (path, is_hit, server) in [("/never/x", false, None), ("/x", true, Some("echo"))] {
        ask(&node, path);
        let second = node.client().get(path).expect("an answer");
        let status = second.header("cache-status").unwrap_or_default();
        assert_eq!(status.contains("; hit"), is_hit, "{path}: {status}");
        assert_eq!(second.header("server"), server);
    }
}

#[test]
fn a_folder_is_an_origin_under_the_path_of_its_route() {
    let files = tempfile::tempdir().expect("a folder");
    std::fs::write(files.path().join("a b.txt"), "text").expect("written");
    let route = format!("[[route]]\npath = \"/files/\"\norigin = {:?}\n", files.path());
    let (_kept, node) = front(&route, &[]);
    assert_eq!(ask(&node, "/files/a%20b.txt"), (200, "text".to_owned()));
    assert_eq!(ask(&node, "/files/files/a%20b.txt").0, 404);
    assert_eq!(ask(&node, "/files/%2e%2e/files/a%20b.txt").0, 400);
}

/// Linux: other systems have a store of their own, which no variable replaces.
#[cfg(target_os = "linux")]
#[test]
fn an_https_origin_needs_a_certificate_that_the_system_trusts() {
    let fixture = |name: &str| format!("{}/tests/fixtures/{name}", env!("CARGO_MANIFEST_DIR"));
    let dir = tempfile::tempdir().expect("a folder");
    let key = fixture("tls-key.pem");
    let tls = ["--size", "64MiB", "--tls-cert", &fixture("tls-cert.pem"), "--tls-key", &key];
    let origin = Node::start(&dir.path().join("origin.cache"), &tls);
    let url = format!("https://localhost:{}", origin.data.port());
    for (trusted, status) in [("tls-cert.pem", 404), ("tls-renewed-cert.pem", 502)] {
        let flags = ["--size", "64MiB", "--origin", &url];
        let mut command = Node::command(&dir.path().join(trusted), &flags);
        command.env_remove("SSL_CERT_DIR").env("SSL_CERT_FILE", fixture(trusted));
        let node = Node::spawn(command).expect("the node starts");
        assert_eq!(ask(&node, "/none").0, status, "{trusted}");
    }
}

#[test]
fn the_node_is_a_proxy_for_named_hosts_only() {
    let routes = "origin = \"ORIGIN\"\n[[route]]\nhost = \"*.deb.example\"\npath = \"/debian/\"\norigin = \"ORIGIN\"\n";
    let (_kept, node) = front(routes, &[]);
    for (target, status) in [
        ("http://a.deb.example/debian/x", 200),
        ("http://A.DEB.example:80/debian/x", 200),
        ("http://a.deb.example/other", 421),
        ("http://deb.example/debian/x", 421),
        ("http://other.example/debian/x", 421),
        ("http://localhost/other", 200),
        ("/other", 200),
    ] {
        assert_eq!(ask(&node, target).0, status, "{target}");
    }
}

#[test]
fn the_headers_of_a_route_may_have_any_letters() {
    let (_kept, node) = front(
        r#"
        [[route]]
        origin = "ORIGIN"
        request_headers = { x-site = "Zürich" }
        response_headers = { x-site = "Genève" }
        "#,
        &[],
    );
    let answer = node.client().get("/x").expect("an answer");
    assert!(answer.text().contains("x-site: Zürich\n"), "{}", answer.text());
    assert_eq!(answer.header("x-site"), Some("Genève"));
}
