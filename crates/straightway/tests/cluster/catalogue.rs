//! The memory limit of the catalogue.
use crate::nodes::{Nodes, Setup, insist};

#[test]
fn the_oldest_objects_leave_all_members_when_the_catalogue_is_full() {
    // Only the member that takes the PUTs has the low limit, and the others must follow it.
    let args = vec!["--catalogue-memory".into(), "256KiB".into()];
    let nodes = Nodes::start_as(3, &[], vec![Setup { args, ..Setup::default() }]);
    for number in 0..40 {
        let tags: Vec<_> = (0..60).map(|tag| format!("{number}-{tag:0>240}")).collect();
        let path = format!("/{number}");
        let tags = tags.join(",");
        insist("a PUT", || {
            let answer = nodes.client(0).request("PUT", &path, &[("cache-tag", &tags)], Some(b"x"));
            answer.map(|answer| answer.status)
        });
    }
    let linearizable = [("consistency", "linearizable")];
    for at in 0..3 {
        assert_eq!(nodes.get(at, "/39", &linearizable).status, 200);
        nodes.assert_gone(at, "/0", &linearizable);
        let objects = nodes.stat(at, "objects");
        assert!((8..=16).contains(&objects), "{objects} objects on node {at}");
    }
}
