//! A hub's branch is resolved once for each lifetime, and its files are then those of that commit.
use straightway_testing::wait_until;

use super::costs::mirror_of;
use super::node::Mirror;
use crate::origins::Reply;
use crate::origins::public_hub::{PublicHub, commit_id};

fn push(hub: &PublicHub, version: &str) {
    hub.push(
        "m",
        ["a.json", "b.bin", "c.bin"]
            .map(|file| (file.to_owned(), format!("{version} {file}").into())),
    );
}

fn version_of(mirror: &Mirror, file: &str) -> String {
    mirror
        .text(&format!("/huggingface/org/m/resolve/main/{file}"), &[])
        .replace(file, "")
        .trim()
        .to_owned()
}

#[test]
fn a_push_between_two_files_mixes_no_commits_until_something_shows_it() {
    let events: [fn(&Mirror, &PublicHub); 4] = [
        |mirror, _| drop(mirror.request("PURGE", "/huggingface/org/m/resolve/main/a.json", &[])),
        |mirror, _| mirror.expire(""),
        |mirror, hub| {
            let description = "/huggingface/api/models/org/m/revision/main";
            wait_until("the first description is older", || {
                mirror.get(description, &[]).header("age") != Some("0")
            });
            assert_eq!(
                hub.cost_of(|| drop(mirror.text("/huggingface/api/models/org/m", &[]))),
                (0, 0)
            );
        },
        // A forced push.
        |_, hub| hub.edit("m", |model| model.commits[0].clear()),
    ];
    for (number, event) in events.into_iter().enumerate() {
        let hub = PublicHub::start();
        let mirror = mirror_of(&hub, "huggingface");
        push(&hub, "old");
        assert_eq!(version_of(&mirror, "a.json"), "old");
        push(&hub, "new");
        assert_eq!(version_of(&mirror, "b.bin"), "old");
        event(&mirror, &hub);
        assert_eq!(version_of(&mirror, "c.bin"), "new", "{number}");
    }
}

#[test]
fn entries_that_are_derived_from_each_other_still_expire() {
    let hub = PublicHub::start();
    let mirror = Mirror::start(&(hub.route("huggingface") + "ttl = '3s'\n"), &["--size", "64MiB"]);
    push(&hub, "old");
    let gated = hub.push("gated", [("a.bin".to_owned(), "secret".into())]);
    hub.edit("gated", |model| model.readers = Some(vec!["ann"]));
    let state = || {
        let status = |revision| {
            mirror
                .get(
                    &format!("/huggingface/org/gated/resolve/{revision}/a.bin"),
                    &["authorization: Bearer ann"],
                )
                .status
        };
        (
            ["a.json", "b.bin"].map(|file| version_of(&mirror, file)).join(" "),
            ["main", &gated].map(status),
        )
    };
    assert_eq!(state(), ("old old".into(), [200; 2]));
    push(&hub, "new");
    hub.edit("gated", |model| model.readers = Some(Vec::new()));
    wait_until("the branch has moved and the right has ended", || {
        state() == ("new new".into(), [403; 2])
    });
}

#[test]
fn a_derived_entry_is_as_old_as_its_source() {
    let hub = PublicHub::start();
    let mirror = mirror_of(&hub, "huggingface");
    push(&hub, "old");
    let is_old = |revision: &str| {
        let path = format!("/huggingface/org/m/resolve/{revision}/b.bin");
        !matches!(mirror.get(&path, &[]).header("age"), None | Some("0" | "1"))
    };
    wait_until("the entry of the commit is older", || is_old(&commit_id(0)));
    assert_eq!(hub.cost_of(|| assert!(is_old("main"))), (0, 0));
}

#[test]
fn a_restart_undoes_no_purge() {
    let hub = PublicHub::start();
    let mut mirror = mirror_of(&hub, "huggingface");
    push(&hub, "old");
    version_of(&mirror, "a.json");
    push(&hub, "new");
    let description = "/huggingface/api/models/org/m/revision/main";
    wait_until("the description is older", || {
        !matches!(mirror.get(description, &[]).header("age"), Some("0" | "1"))
    });
    mirror.request("PURGE", "/huggingface/org/m/resolve/main/a.json", &[]);
    mirror.restart();
    assert_eq!(version_of(&mirror, "a.json"), "new");
}

#[test]
fn an_unrelated_write_resolves_no_branch_again() {
    let hub = PublicHub::start();
    let mirror =
        Mirror::start(&(hub.route("huggingface") + &hub.route("npm")), &["--size", "64MiB"]);
    push(&hub, "old");
    version_of(&mirror, "a.json");
    push(&hub, "new");
    hub.origin.answers("/-/v1/login", [Reply::ok("{}")]);
    assert_eq!(
        mirror.node.client().request("POST", "/npm/-/v1/login", &[], Some(b"{}")).unwrap().status,
        200
    );
    assert_eq!(version_of(&mirror, "b.bin"), "old");
}

#[test]
fn a_slow_answer_does_not_move_a_branch_back() {
    let hub = PublicHub::start();
    let mirror = mirror_of(&hub, "huggingface");
    push(&hub, "old");
    push(&hub, "new");
    hub.origin.answers("/api/models/org/m/revision/main", [Reply::status(500)]);
    let (slow, hold) = Reply::ok("{}").with(format!("x-repo-commit: {}", commit_id(0))).held();
    hub.origin.answers("/org/m/resolve/main/a.json", [slow]);
    std::thread::scope(|scope| {
        scope.spawn(|| mirror.request("HEAD", "/huggingface/org/m/resolve/main/a.json", &[]));
        hub.origin.wait_for("/org/m/resolve/main/a.json", |asked| !asked.is_empty());
        assert_eq!(version_of(&mirror, "b.bin"), "new");
        hold.release();
    });
    assert_eq!(version_of(&mirror, "c.bin"), "new");
}
