//! What each client's download costs the service. A pair counts the requests at the service and at its storage. Those of one file follow
//! each other, so their sum is its round trips.
use bytes::Bytes;
use straightway_testing::random_bytes;

use super::node::{Mirror, login};
use crate::origins::public_hub::PublicHub;
use crate::origins::service::{ANN, BOB};
use crate::origins::{Asked, Reply};

const FILES: usize = 10;
pub(super) const LONG_TTL: &str = "ttl = '1h'\n";
pub(super) const HF: &str = "user-agent: unknown/None; hf_hub/1.0";
const SLICES: [&str; 4] = ["--size", "64MiB", "--max-object", "256KiB"];

#[derive(Debug, Clone, Copy, PartialEq)]
enum Download {
    /// `hf download`: a `HEAD` and a `GET` by the commit.
    Snapshot,
    /// `transformers`: the same by the branch.
    Branch,
    Warm,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Access {
    Anonymous,
    Token,
    Gated,
}

pub(super) fn mirror_of(hub: &PublicHub, kind: &str) -> Mirror {
    Mirror::start(&(hub.route(kind) + LONG_TTL), &["--size", "64MiB"])
}

pub(super) fn office_of(centre: &Mirror) -> Mirror {
    let origin = format!("http://{}/huggingface", centre.node.data);
    Mirror::start(
        &format!("[[route]]\nmirror = 'huggingface'\norigin = '{origin}'\n{LONG_TTL}"),
        &["--size", "64MiB"],
    )
}

fn model(name: &str, extension: &str) -> Vec<(String, Bytes)> {
    (0..FILES)
        .map(|number| (format!("{number}.{extension}"), format!("{name} {number}").into()))
        .collect()
}

fn download(
    mirror: &Mirror,
    how: Download,
    (name, commit, files): (&str, &str, &[(String, Bytes)]),
    token: Option<&str>,
) {
    if how == Download::Warm {
        let mut warm = std::process::Command::new(env!("CARGO_BIN_EXE_straightway"));
        warm.args([
            "warm",
            "--url",
            &format!("http://{}", mirror.node.data),
            &format!("huggingface:org/{name}"),
        ]);
        let output =
            warm.env_clear().envs(token.map(|token| ("HF_TOKEN", token))).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        return mirror.wait_until_idle();
    }
    let field = token.map(|token| login(&format!("Bearer {token}")));
    let fields = Vec::from_iter(field.as_deref());
    let revision = if how == Download::Snapshot { commit } else { "main" };
    for (file, body) in files {
        let path = format!("/huggingface/org/{name}/resolve/{revision}/{file}");
        assert_eq!(mirror.request("HEAD", &path, &fields).header("x-repo-commit"), Some(commit));
        mirror.check(&path, &fields, body);
    }
}

#[test]
fn a_cold_file_costs_one_request_and_a_stored_one_none() {
    use {
        Access::{Anonymous, Gated, Token},
        Download::{Branch, Snapshot, Warm},
    };
    let mut wrong_rows = Vec::new();
    // For ten files: cold, and stale. What is not a multiple of ten resolves the branch or proves a right.
    for (how, access, extension, expected) in [
        (Snapshot, Anonymous, "bin", [(10, 20), (0, 0)]),
        (Snapshot, Token, "bin", [(11, 20), (0, 0)]),
        (Snapshot, Gated, "bin", [(11, 20), (1, 0)]),
        (Branch, Anonymous, "bin", [(10, 20), (2, 0)]),
        (Branch, Token, "bin", [(11, 20), (2, 0)]),
        (Branch, Gated, "bin", [(11, 20), (2, 0)]),
        (Warm, Anonymous, "bin", [(10, 20), (2, 0)]),
        (Warm, Token, "bin", [(11, 20), (2, 0)]),
        (Snapshot, Token, "json", [(10, 0), (0, 0)]),
        (Branch, Anonymous, "json", [(10, 0), (1, 0)]),
        (Warm, Token, "json", [(10, 0), (1, 0)]),
    ] {
        let hub = PublicHub::start();
        let mirror = mirror_of(&hub, "huggingface");
        let files = model("m", extension);
        let commit = hub.push("m", files.clone());
        hub.edit("m", |model| model.readers = (access == Gated).then(|| vec!["ann"]));
        let cost =
            |how, token| hub.cost_of(|| download(&mirror, how, ("m", &commit, &files), token));
        let token = (access != Anonymous).then_some("ann");
        let cold = cost(how, token);
        let reader = if access == Gated { token } else { Some("bob") };
        let stored = [cost(how, token), cost(Snapshot, reader), cost(Branch, reader)];
        // The public entries of a commit never expire.
        mirror.expire(&format!(
            "{}/org/m/resolve/{}",
            hub.origin.url(),
            if access == Gated { "" } else { "main/" }
        ));
        let stale = cost(how, token);
        // Another login needs the proof that the model is public, for the anonymous entries of its URLs.
        let is_free = stored[0] == (0, 0)
            && stored[1].0 + stored[2].0 <= usize::from(access == Anonymous)
            && stored[1].1 + stored[2].1 == 0;
        if [cold, stale] != expected || !is_free {
            wrong_rows
                .push(format!("{how:?} {access:?} {extension}: {cold:?} {stored:?} {stale:?}"));
        }
    }
    assert!(wrong_rows.is_empty(), "{wrong_rows:#?}");
}

#[test]
fn a_cold_file_takes_the_two_round_trips_that_hf_would_take() {
    for (extension, by_commit) in [("bin", true), ("bin", false), ("json", true), ("json", false)] {
        let hub = PublicHub::start();
        let mirror = mirror_of(&hub, "huggingface");
        let files = model("m", extension);
        let commit = hub.push("m", files.clone());
        hub.push("copy", files.clone());
        let fetch = |name: &str| {
            let revision = if by_commit { &commit } else { "main" };
            let mut client = mirror.node.client();
            for (file, body) in &files {
                let path = format!("/huggingface/org/{name}/resolve/{revision}/{file}");
                let fields = Vec::from_iter(HF.split_once(": "));
                let head = client.request("HEAD", &path, &fields, None).unwrap();
                assert_eq!(head.header("content-length"), Some(&*body.len().to_string()));
                assert_eq!(client.request("GET", &path, &fields, None).unwrap().body, *body);
            }
            mirror.wait_until_idle();
        };
        let requests = |method: &str| {
            let is_for_file =
                |asked: &Asked| asked.method == method && asked.target.contains("/resolve");
            hub.origin.count(is_for_file) + hub.storage.count(|asked| asked.method == method)
        };
        fetch("m");
        assert_eq!([requests("HEAD"), requests("GET")], [FILES; 2], "{extension} {by_commit}");
        let whole_downloads = || hub.storage.count(|asked| asked.field("range").is_none());
        let before = whole_downloads();
        fetch("copy");
        assert_eq!(whole_downloads(), before, "a blob is downloaded again");
    }
}

#[test]
fn the_head_of_a_file_that_hf_takes_through_xet_begins_no_download() {
    let hub = PublicHub::start();
    let mirror =
        Mirror::start(&(hub.route("huggingface") + "xet_from = '1KiB'\n"), &["--size", "64MiB"]);
    let commit = hub.push("m", vec![("large.bin".to_owned(), Bytes::from(vec![1; 1025]))]);
    let path = format!("/huggingface/org/m/resolve/{commit}/large.bin");
    assert!(mirror.request("HEAD", &path, &[HF]).header("x-xet-hash").is_some());
    let is_download = |asked: &Asked| asked.method == "GET" && asked.field("range").is_none();
    assert_eq!(hub.storage.count(is_download), 0);
}

#[test]
fn a_cold_layer_takes_two_round_trips() {
    let hub = PublicHub::start();
    let mirror = mirror_of(&hub, "docker");
    // With a login, two more requests in the background find out that the layer is public.
    for (field, status, cold) in [
        ("accept: */*", 200, (1, 1)),
        ("range: bytes=0-", 206, (1, 1)),
        ("range: bytes=0-999", 206, (1, 2)),
        (&login(ANN), 200, (2, 2)),
    ] {
        let path = hub.push_layer(field.as_bytes());
        let pull = || {
            let answer = mirror.get(&path, &[field]);
            assert_eq!((answer.status, &answer.body[..]), (status, field.as_bytes()));
        };
        assert_eq!([hub.cost_of(pull), hub.cost_of(pull)], [cold, (0, 0)], "{field}");
        assert_eq!(
            hub.cost_of(|| drop(mirror.check(&path, &[&login(BOB)], field.as_bytes()))),
            (0, 0)
        );
    }
}

#[test]
fn an_expired_link_is_renewed_once_and_for_all_ranges() {
    let hub = PublicHub::start();
    let mirror = Mirror::start(&(hub.route("huggingface") + "max_object = '64MiB'\n"), &SLICES);
    let file = Bytes::from(random_bytes(1, 8 << 18));
    let path = format!(
        "/huggingface/org/m/resolve/{}/a.bin",
        hub.push("m", [("a.bin".to_owned(), file.clone())])
    );
    for slices in [1..4, 4..8] {
        let read = |slice: usize| {
            let range = format!("range: bytes={}-{}", slice << 18, ((slice + 1) << 18) - 1);
            assert!(mirror.get(&path, &[&range]).body == file[slice << 18..][..1 << 18]);
        };
        assert_eq!(hub.cost_of(|| slices.for_each(read)).0, 1);
        hub.state().links.clear();
    }
}

#[test]
fn a_link_that_now_leads_to_another_answer_is_replaced() {
    for other in [Reply::status(403), Reply::ok("log in"), Reply::ok("m 9").with("etag: \"other\"")]
    {
        let hub = PublicHub::start();
        let mirror = mirror_of(&hub, "huggingface");
        let path = format!("/huggingface/org/m/resolve/{}/0.bin", hub.push("m", model("m", "bin")));
        mirror.request("HEAD", &path, &[]);
        hub.storage.answers("/file?signature=1", [other]);
        assert_eq!(hub.cost_of(|| drop(mirror.check(&path, &[], b"m 0"))), (1, 2));
    }
}
