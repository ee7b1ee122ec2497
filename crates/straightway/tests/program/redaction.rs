//! Logs and lists for people do not show the signatures in queries.
use straightway_testing::wait_until;

use crate::behind_routes::run;
use crate::command_line::damage_body;
use crate::origins::{Origin, Reply};
use crate::process::{Node, body_of};

#[test]
fn a_signature_is_only_in_the_list_for_programs() {
    let origin = Origin::start();
    origin.otherwise(|_| Reply::ok("body").with("cache-control: max-age=3600"));
    let dir = tempfile::tempdir().unwrap();
    let [cache, log] = ["cache", "log"].map(|name| dir.path().join(name));
    let flags = ["--size", "16MiB", "--access-log", "text", "--origin", &origin.url()];
    let node = Node::start_logged(&cache, &flags, &log);
    let target = "/a?v=1&sig=s3cret";
    let shown = "/a?v=1&sig=REDACTED";
    assert_eq!(node.client().get(target).unwrap().status, 200);
    let printed = |words: &[&str]| String::from_utf8(run(&node, words).stdout).unwrap();
    wait_until("a stored response", || printed(&["ls", "--json"]).contains(target));
    assert_eq!(printed(&["ls"]), format!("{}{shown}\n", origin.url()));
    let refused = run(&node, &["purge", "--key", printed(&["ls"]).trim()]);
    assert_eq!(refused.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&refused.stderr).contains("take the key from ls --json"));
    assert_eq!(printed(&["purge", "--key", target]), "1 object purged\n");
    let logged = || std::fs::read_to_string(&log).unwrap();
    wait_until("the line of the request", || logged().contains(&format!("GET {shown} ")));
    assert!(!logged().contains("s3cret"), "{}", logged());
}

#[test]
fn the_warning_about_damaged_bytes_has_no_signature() {
    let target = "/a?v=1&sig=s3cret";
    let body = || body_of("a", 1, 300_000);
    for format in ["text", "json"] {
        let origin = Origin::start();
        origin.otherwise(move |_| Reply::ok(body()).with("cache-control: max-age=3600"));
        let dir = tempfile::tempdir().unwrap();
        let [cache, log] = ["cache", "log"].map(|name| dir.path().join(name));
        let url = origin.url();
        let flags = ["--size", "16MiB", "--log-format", format, "--origin", &url];
        let mut node = Node::start(&cache, &flags);
        assert_eq!(node.client().get(target).unwrap().status, 200);
        wait_until("a stored response", || {
            String::from_utf8_lossy(&run(&node, &["ls"]).stdout).contains("/a?")
        });
        node.child.terminate();
        damage_body(&cache, &body());

        let node = Node::start_logged(&cache, &flags, &log);
        assert_eq!(node.client().get(target).unwrap().status, 200);
        let logged = || std::fs::read_to_string(&log).unwrap();
        wait_until("the warning", || logged().contains("fail their checksum"));
        assert!(!logged().contains("s3cret"), "{}", logged());
        assert!(logged().contains("/a?v=1&sig=REDACTED"), "{}", logged());
    }
}

#[test]
fn the_listed_key_of_a_client_host_purges_its_response() {
    let origin = Origin::start();
    origin.otherwise(|_| Reply::ok("body").with("cache-control: max-age=3600"));
    let dir = tempfile::tempdir().unwrap();
    let flags = ["--size", "16MiB", "--host-header", "client", "--origin", &origin.url()];
    let node = Node::start(&dir.path().join("cache"), &flags);
    assert_eq!(node.client().get("/page").unwrap().status, 200);
    let printed = |words: &[&str]| String::from_utf8(run(&node, words).stdout).unwrap();
    wait_until("a stored response", || printed(&["ls"]).contains("/page"));
    assert_eq!(printed(&["purge", "--key", printed(&["ls"]).trim()]), "1 object purged\n");
}

#[test]
fn no_output_has_control_or_direction_characters() {
    let target = "/a\u{9b}\u{202e}b";
    for format in ["text", "json"] {
        let origin = Origin::start();
        origin.otherwise(|_| Reply::ok("body").with("cache-control: max-age=3600"));
        let dir = tempfile::tempdir().unwrap();
        let [cache, log] = ["cache", "log"].map(|name| dir.path().join(name));
        let url = origin.url();
        let flags =
            ["--size", "16MiB", "--access-log", format, "--log-format", format, "--origin", &url];
        let node = Node::start_logged(&cache, &flags, &log);
        assert_eq!(node.client().get(target).unwrap().status, 200);
        let printed = |words: &[&str]| String::from_utf8(run(&node, words).stdout).unwrap();
        wait_until("a stored response", || printed(&["ls"]).contains("/a"));
        let mut all =
            printed(&["ls"]) + &printed(&["ls", "--json"]) + &printed(&["explain", target]);
        all += &printed(&["purge", "--key", target]);
        let logged = || std::fs::read_to_string(&log).unwrap();
        wait_until("the line of the request", || logged().contains("GET"));
        all += &logged();
        assert!(!all.contains(['\u{9b}', '\u{202e}']), "{all:?}");
    }
}
