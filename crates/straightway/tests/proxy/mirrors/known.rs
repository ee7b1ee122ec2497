//! In an outage, a model or an image serves other clients than the one that has fetched it.
use serde_json::{Value, json};
use straightway_testing::wait_until;

use super::node::{ALWAYS_ASKS, Mirror, login};
use crate::origins::kinds::{Item, Kind, sha256};
use crate::origins::service::{ANN, BOB, EVE, Service};
use crate::origins::{Reply, is_hit};

pub(super) const COMMIT: &str = "0000000000000000000000000000000000000000";
pub(super) const API: &str = "/api/models/org/demo";
const KINDS: [Kind; 2] = [Kind::HuggingFace, Kind::HuggingFaceGit];

pub(super) fn list_path() -> String {
    format!("{API}/tree/{COMMIT}?recursive=true&expand=false")
}

pub(super) fn file(revision: &str, name: &str) -> String {
    format!("/huggingface/org/demo/resolve/{revision}/{name}")
}

/// A hub whose list has two pages, and the file `docs/unused` besides the weights.
pub(super) fn hub(kind: Kind) -> Service {
    let service = Service::start(kind, b"file");
    let git_hash = "1a010b1c0f081b2e8901d55307a15c29ff30af0e";
    let mut weights = json!({ "type": "file", "oid": git_hash, "size": 4, "path": "weights" });
    if kind == Kind::HuggingFace {
        weights["lfs"] = json!({ "oid": sha256(b"file"), "size": 4, "pointerSize": 134 });
    }
    let others = json!([
        { "type": "directory", "oid": "1".repeat(40), "size": 0, "path": "docs" },
        { "type": "file", "oid": "2".repeat(40), "size": 7, "path": "docs/unused" },
    ]);
    let next = format!("{API}/tree/{COMMIT}?cursor=2");
    let link = format!("link: <{}{next}>; rel=\"next\"", service.origin.url());
    let document = |value: Value, fields| Item::Document(value.to_string().into(), fields);
    service.state().items.extend([
        (list_path(), document(others, vec![link])),
        (next, document(json!([weights]), Vec::new())),
        (
            format!("{API}/revision/main"),
            document(json!({ "sha": COMMIT, "tags": ["a"] }), Vec::new()),
        ),
    ]);
    service
}

/// Waits until this many readers have both pages and the branch.
fn wait_for_lists(mirror: &Mirror, readers: usize) {
    wait_until("the list is stored", || {
        mirror
            .keys()
            .iter()
            .filter(|key| key.contains("/tree/") || key.contains("/revision/"))
            .count()
            == 3 * readers
    });
}

fn json_of(mirror: &Mirror, path: &str) -> Value {
    serde_json::from_str(&mirror.text(&format!("/huggingface{API}{path}"), &[])).unwrap()
}

fn paths(entries: &Value) -> Vec<&str> {
    entries.as_array().unwrap().iter().map(|entry| entry["path"].as_str().unwrap()).collect()
}

#[test]
fn the_list_of_a_commit_is_fetched_once_and_answers_in_an_outage() {
    let service = hub(Kind::HuggingFace);
    let mut mirror = Mirror::with(&service, ALWAYS_ASKS);
    for revision in [COMMIT, "main", "main"] {
        mirror.check(&file(revision, "weights"), &[], b"file");
        wait_for_lists(&mirror, 1);
    }
    service.state().outage = Some(429);
    mirror.restart();
    assert_eq!(service.origin.asked(&list_path()).len(), 1);

    assert_eq!(paths(&json_of(&mirror, "/tree/main")), ["docs", "weights"]);
    assert_eq!(paths(&json_of(&mirror, "/tree/main/docs?recursive=True")), ["docs/unused"]);
    assert_eq!(json_of(&mirror, "/refs")["branches"][0]["targetCommit"], COMMIT);
    assert_eq!(json_of(&mirror, &format!("/revision/{COMMIT}"))["tags"][0], "a");
    assert_eq!(json_of(&mirror, "/revision/main?blobs=true")["siblings"][1]["size"], 4);
    let target = format!("/huggingface{API}/paths-info/main");
    let info =
        mirror.node.client().request("POST", &target, &[], Some(b"paths=weights&paths=none"));
    assert_eq!(paths(&serde_json::from_slice(&info.unwrap().body).unwrap()), ["weights"]);
    for target in
        [file("main", "none"), file(COMMIT, "docs"), format!("/huggingface{API}/tree/main/none")]
    {
        let absent = mirror.request("HEAD", &target, &[]);
        let actual = (absent.status, absent.header("x-error-code"), absent.header("x-repo-commit"));
        assert_eq!(actual, (404, Some("EntryNotFound"), Some(COMMIT)), "{target}");
    }
    let head = mirror.request("HEAD", &file("main", "docs/unused"), &[]);
    assert_eq!((head.status, head.header("content-length")), (200, Some("7")));
    for unknown in
        [file("main", "docs/unused"), file("other", "none"), file(&"1".repeat(40), "none")]
    {
        assert_eq!(mirror.get(&unknown, &[]).status, 429, "{unknown}");
    }
}

#[test]
fn a_file_is_there_by_its_branch_and_by_its_commit_whichever_has_fetched_it() {
    for (kind, [fetched, asked]) in
        KINDS.into_iter().flat_map(|kind| [(kind, [COMMIT, "main"]), (kind, ["main", COMMIT])])
    {
        let service = hub(kind);
        let mirror = Mirror::of(&service);
        mirror.check(&file(fetched, "weights"), &[], b"file");
        wait_for_lists(&mirror, 1);
        wait_until("the name and the body are stored", || mirror.keys().len() == 5);
        mirror.expire("");
        service.state().outage = Some(503);
        let target = file(asked, "weights");
        let user = login(ANN);
        let head = mirror.request("HEAD", &target, &[&user]);
        assert_eq!(
            (head.status, head.header("x-repo-commit")),
            (200, Some(COMMIT)),
            "{kind:?} {asked}"
        );
        let whole = mirror.check(&target, &[], b"file");
        assert_eq!(whole.header("cache-control"), Some("no-cache"));
        assert_eq!(mirror.get(&target, &["range: bytes=1-2"]).body, b"il");
    }
}

#[test]
fn a_stale_file_of_a_branch_gives_way_to_that_of_its_newer_commit() {
    let service = hub(Kind::HuggingFaceGit);
    let mirror = Mirror::of(&service);
    let branch = file("main", "weights");
    // Ages are whole seconds.
    wait_until("it has an age", || {
        mirror.check(&branch, &[], b"file").header("age").is_some_and(|age| age != "0")
    });
    wait_for_lists(&mirror, 1);
    service.publish(b"newer");
    let newer = format!("{:040}", 1);
    let pointer = format!("{API}/revision/main");
    service.origin.answers(&pointer, [Reply::ok(json!({ "sha": newer }).to_string())]);
    assert_eq!(mirror.request("PURGE", &format!("/huggingface{pointer}"), &[]).status, 200);
    json_of(&mirror, "/revision/main");
    wait_until("a hit", || is_hit(&mirror.check(&service.path(1), &[], b"newer")));
    assert_eq!(mirror.request("PURGE", &branch, &["soft-purge: 1"]).status, 200);
    service.state().outage = Some(503);
    mirror.check(&branch, &[], b"newer");
    let head = mirror.request("HEAD", &branch, &[]);
    assert_eq!(
        (head.header("x-repo-commit"), head.header("content-length")),
        (Some(&*newer), Some("5"))
    );
}

#[test]
fn a_private_list_answers_only_its_readers_until_they_are_refused() {
    let service = hub(Kind::HuggingFace);
    service.state().readers = Some(vec![ANN, BOB]);
    let mirror = Mirror::with(&service, ALWAYS_ASKS);
    for user in [ANN, BOB] {
        mirror.check(&service.path(0), &[&login(user)], b"file");
    }
    wait_for_lists(&mirror, 2);
    service.state().readers = Some(vec![ANN]);
    let tree = format!("/huggingface{API}/tree/main");
    assert_eq!(mirror.get(&tree, &[&login(BOB)]).status, 401);
    service.state().outage = Some(503);
    for (target, status) in
        [(tree, 200), (file("main", "weights"), 200), (file(COMMIT, "none"), 404)]
    {
        assert_eq!(mirror.get(&target, &[&login(ANN)]).status, status, "{target}");
        for fields in [&[][..], &[login(EVE).as_str()], &[login(BOB).as_str()]] {
            assert_eq!(mirror.get(&target, fields).status, 503, "{target} {fields:?}");
        }
    }
}

#[test]
fn the_public_list_of_a_gated_model_opens_no_file() {
    let service = hub(Kind::HuggingFace);
    let path = service.path(0).replace("/huggingface", "");
    service.origin.decides(&path, |asked| match asked.field("authorization") {
        Some(ANN) => Reply::ok("file")
            .with(format!("x-linked-etag: \"{}\"", sha256(b"file")))
            .with(format!("x-repo-commit: {COMMIT}")),
        _ => Reply::status(401).with("x-error-code: GatedRepo"),
    });
    let mirror = Mirror::with(&service, ALWAYS_ASKS);
    mirror.check(&service.path(0), &[&login(ANN)], b"file");
    wait_until("the list is stored for everybody", || {
        mirror.keys().iter().filter(|key| key.contains("expand=false")).count() == 2
            && mirror.keys().iter().filter(|key| key.contains("/revision/")).count() == 2
    });
    mirror.text(&format!("/huggingface{API}/tree/{COMMIT}?cursor=2"), &[]);
    service.origin.answers(&path, [Reply::status(503)]);
    service.state().outage = Some(503);
    wait_until("the list answers", || mirror.get(&file("main", "none"), &[]).status == 404);
    for (method, revision) in [("GET", "main"), ("HEAD", "main"), ("GET", COMMIT), ("HEAD", COMMIT)]
    {
        assert_eq!(mirror.request(method, &file(revision, "weights"), &[]).status, 503);
    }
}

#[test]
fn a_list_that_is_silent_incomplete_or_endless_costs_no_client_anything() {
    let next = format!("link: <{}>; rel=\"next\"", list_path());
    let (silent, hold) = Reply::ok("[]").held();
    let second = format!("link: <{API}/tree/{COMMIT}?cursor=absent>; rel=\"next\"");
    let lists = [
        silent,
        Reply::ok("[]").with(next),
        Reply::ok("[]").with(second),
        Reply::ok("[").claims(100 << 20),
    ];
    for list in lists {
        let service = hub(Kind::HuggingFace);
        service.origin.answers(&list_path(), [list]);
        let mirror = Mirror::of(&service);
        mirror.check(&service.path(0), &[], b"file");
        service.origin.wait_for(&list_path(), |asked| !asked.is_empty());
        service.state().outage = Some(503);
        assert_eq!(mirror.get(&file(COMMIT, "none"), &[]).status, 503);
    }
    hold.release();
}

#[test]
fn a_manifest_that_came_by_its_tag_is_there_by_its_digest_for_the_same_reader() {
    let service = Service::private(Kind::Docker, b"old");
    let mirror = Mirror::with(&service, ALWAYS_ASKS);
    let user = login(ANN);
    let old = mirror.text(&service.index(), &[&user]);
    let digest = format!("sha256:{}", sha256(old.as_bytes()));
    wait_until("both names and the body are stored", || mirror.keys().len() == 3);
    service.publish(b"new");
    assert_ne!(mirror.text(&service.index(), &[&user]), old);
    service.state().outage = Some(503);
    let by_digest = service.index().replace("latest", &digest);
    let answer = mirror.check(&by_digest, &[&user], old.as_bytes());
    assert_eq!(answer.header("docker-content-digest"), Some(&*digest));
    assert_eq!(mirror.get(&by_digest, &[]).status, 503);
    assert_eq!(mirror.get(&by_digest.replace("/demo/", "/other/"), &[&user]).status, 503);
}
