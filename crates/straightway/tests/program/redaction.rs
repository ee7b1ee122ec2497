//! Logs and lists for people do not show the signatures in queries.
use straightway_testing::wait_until;

use crate::behind_routes::run;
use crate::origins::{Origin, Reply};
use crate::process::Node;

#[test]
fn a_signature_is_only_in_the_list_for_programs() {
    let origin = Origin::start();
    origin.otherwise(|_| Reply::ok("body").with("cache-control: max-age=3600"));
    let dir = tempfile::tempdir().unwrap();
    let [cache, log] = ["cache", "log"].map(|name| dir.path().join(name));
    let flags = ["--size", "16MiB", "--access-log", "text", "--origin", &origin.url()];
    let node = Node::start_logged(&cache, &flags, &log);
    let (target, shown) = ("/a?v=1&sig=s3cret", "/a?v=1&sig=REDACTED");
    assert_eq!(node.client().get(target).unwrap().status, 200);
    let printed = |words: &[&str]| String::from_utf8(run(&node, words).stdout).unwrap();
    wait_until("a stored response", || printed(&["ls", "--json"]).contains(target));
    assert_eq!(printed(&["ls"]), format!("{}{shown}\n", origin.url()));
    let refused = run(&node, &["purge", "--key", printed(&["ls"]).trim()]);
    assert_eq!(refused.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&refused.stderr).contains("take the key from ls --json"));
    assert_eq!(printed(&["purge", "--key", target]), "1 objects purged\n");
    let logged = || std::fs::read_to_string(&log).unwrap();
    wait_until("the line of the request", || logged().contains(&format!("GET {shown} ")));
    assert!(!logged().contains("s3cret"), "{}", logged());
}
