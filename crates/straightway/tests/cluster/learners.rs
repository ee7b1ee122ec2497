//! A member on every machine: learners that join by one ticket, and are removed when they fall silent.
#![allow(clippy::expect_used, reason = "a test that cannot go on says so")]
use crate::nodes::{Nodes, insist, wipe};

fn learner_ticket(nodes: &Nodes) -> String {
    let printed = nodes.cli(0, &["cluster", "ticket", "--learner"]).stdout;
    String::from_utf8(printed).expect("text").trim().to_owned()
}

fn member_ids(nodes: &Nodes) -> Vec<u64> {
    let status = nodes.status(0).expect("a status");
    let members = status["members"].as_array().expect("members");
    members.iter().map(|member| member["id"].as_u64().expect("an id")).collect()
}

#[test]
fn one_ticket_admits_many_learners_and_only_silent_ones_are_removed() {
    let mut nodes = Nodes::start_with(3, &["--repair-after", "8s"]);
    let ticket = learner_ticket(&nodes);
    let [stays, lost, promoted] = [(); 3].map(|()| nodes.push(&["--join", &ticket]));
    let ids = [0, 1, 2, stays, promoted].map(|at| nodes.id(at));
    assert!(nodes.cli(0, &["cluster", "add", &ids[4].to_string()]).status.success());
    // The voter falls silent first, so it would be removed first.
    nodes.kill(promoted);
    nodes.kill(lost);
    nodes.wait_for("the silent learner is removed", |nodes| member_ids(nodes).len() < 6);
    assert_eq!(member_ids(&nodes), ids);

    wipe(&nodes, lost);
    let back = nodes.push(&["--join", &ticket]);
    insist("a put", || nodes.client(back).put("/after", b"bytes"));
    assert_eq!(nodes.get(stays, "/after", &[]).body, b"bytes");
}
