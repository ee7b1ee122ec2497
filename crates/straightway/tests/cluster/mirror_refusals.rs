//! A refusal that one member of a cluster has seen holds on all of them.
use crate::nodes::Nodes;
use crate::scripted::kinds::Kind;
use crate::scripted::service::{ANN, BOB, Service};

#[test]
fn no_copy_on_another_member_outlasts_a_refusal() {
    let service = Service::private(Kind::Go, b"zip");
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, service.route() + "ttl = '0s'\n").unwrap();
    let nodes = Nodes::start_with(3, &["--config", file.path().to_str().unwrap()]);
    nodes.wait_for("all are ready", |nodes| (0..3).all(|at| nodes.ready(at) == Some(200)));
    let paths = [service.index(), service.path(0)];
    let status = |at: usize, path: &str| {
        nodes.client(at).request("GET", path, &[("authorization", BOB)], None).unwrap().status
    };
    for path in &paths {
        for at in [0, 1, 2, 0, 1, 2] {
            assert_eq!(status(at, path), 200, "{path} at {at}");
        }
    }
    service.state().readers = Some(vec![ANN]);
    for path in &paths {
        assert_eq!(status(0, path), 401, "{path}");
    }
    service.state().outage = Some(503);
    for path in &paths {
        for at in 0..3 {
            assert_ne!(status(at, path), 200, "{path} at {at}");
        }
    }
}
