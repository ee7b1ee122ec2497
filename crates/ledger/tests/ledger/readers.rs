//! A revoked login reads nothing, in whatever order the news arrives.
use straightway_ledger::{Addition, Command, Position};

use crate::kit::{Options as _, Site, id, item, repository};

fn gated(name: &str) -> Addition {
    item(name, &["a"]).kept().fetched_by("guest")
}

fn revoke(login: &str) -> Command {
    Command::Revoke { repository: repository("m"), login: login.into() }
}

fn admit(name: &str, as_of: &Position) -> Command {
    Command::Admit { item: id(name), login: "guest".into(), as_of: as_of.clone() }
}

fn readable(site: &Site) -> Vec<&'static str> {
    ["m@1", "m@2", "n@1"].into_iter().filter(|name| site.may_read(&id(name), "guest")).collect()
}

#[test]
fn a_revocation_covers_one_login_in_one_repository() {
    let mut site = Site::with(1, ["m@1", "m@2", "n@1"].map(gated));
    site.run(revoke("other"));
    assert_eq!(readable(&site), ["m@1", "m@2", "n@1"]);
    assert!(!site.may_read(&id("m@1"), "stranger"));
    site.run(revoke("guest"));
    assert_eq!(readable(&site), ["n@1"]);
}

#[test]
fn only_a_later_answer_of_the_service_undoes_a_revocation() {
    let mut site = Site::with(1, ["m@1", "m@2"].map(gated));
    let before = site.position().clone();
    let lease = site.lease(&gated("m@1"));
    site.run(revoke("guest"));
    site.run(admit("m@1", &before));
    site.commit(lease, gated("m@1")).expect("a commit");
    assert!(readable(&site).is_empty());
    site.run(admit("m@1", site.position()));
    assert_eq!(readable(&site), ["m@1"]);
}

#[test]
fn a_revocation_wins_a_merge_on_either_side() {
    let base = Site::with(1, [gated("m@1")]);
    let mut revoking = base.branch(2);
    revoking.run(revoke("guest"));
    let mut admitting = base.branch(3);
    admitting.add(gated("m@2"));
    for (mut cluster, joiner) in
        [(revoking.clone(), &admitting), (admitting.clone(), &revoking), (base, &revoking)]
    {
        cluster.merge(joiner).expect("a merge");
        assert!(readable(&cluster).is_empty());
    }
}

#[test]
fn a_revocation_that_a_merge_brings_is_newer_than_a_running_command() {
    let mut joiner = Site::with(2, [gated("m@2")]);
    joiner.run(revoke("guest"));
    let mut cluster = Site::with(1, ["m@1"; 9].map(gated));
    let began = cluster.position().clone();
    cluster.merge(&joiner).expect("a merge");
    cluster.run(admit("m@1", &began));
    assert!(readable(&cluster).is_empty());
}
