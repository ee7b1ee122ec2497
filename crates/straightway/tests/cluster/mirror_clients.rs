//! `allow_clients` is judged by the member that a client asks, and not once more by the one that fetches for it.
use straightway_testing::origin::{Origin, Reply};

use crate::nodes::Nodes;

#[test]
fn each_member_serves_only_listed_clients() {
    let origin = Origin::answering(|_| Reply::ok("v1.0.0"));
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("node.toml");
    let settings = format!(
        "trust_proxy = '127.0.0.1'\n[[route]]\nmirror = 'go'\norigin = '{}'\nallow_clients = '10.0.0.0/8'",
        origin.url()
    );
    std::fs::write(&file, settings).unwrap();
    let nodes = Nodes::start_with(2, &["--config", file.to_str().unwrap()]);
    nodes.wait_for("all are ready", |nodes| (0..2).all(|at| nodes.ready(at) == Some(200)));
    for at in 0..2 {
        for (from, status) in [("10.0.0.1", 200), ("192.0.2.1", 403)] {
            let fields = [("x-forwarded-for", from), ("straightway-member", "1")];
            let answer = nodes.client(at).request("GET", "/go/a/@v/list", &fields, None);
            assert_eq!(answer.unwrap().status, status, "{from} at {at}");
        }
    }
}
