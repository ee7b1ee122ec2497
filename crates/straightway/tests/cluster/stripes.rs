//! The slices of a large body lie on all members, and a member that joins takes its share from the others.
use std::io::Read as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};

use serde_json::{Value, json};
use straightway_testing::{DescribedBody, skips_long_test};
use tempfile::NamedTempFile;

use crate::nodes::{Nodes, Setup, insist};
use crate::process::Client;
use crate::scripted::kinds::{Kind, sha256};
use crate::scripted::publisher::Publisher;
use crate::scripted::service::{ANN, BOB, EVE, Service};
use crate::scripted::{Asked, Origin, Reply};
use crate::support::pattern;

const SLICE: u64 = 64 << 10;
/// So many slices that each member owns some, and a short last one.
pub(crate) const LEN: u64 = 64 * SLICE - 1000;
/// The node's limit makes the slices short, and that of the route lets the bodies in.
pub(crate) const LIMIT: &str = "max_object = '64MiB'\n";
const ONLY_IF_CACHED: (&str, &str) = ("cache-control", "only-if-cached");

/// An origin with a file of [`LEN`] bytes at every path.
pub(crate) struct Files {
    origin: Origin,
    config: NamedTempFile,
    version: Arc<AtomicU32>,
}

impl Files {
    pub(crate) fn start() -> Self {
        let version = Arc::new(AtomicU32::new(1));
        let current = version.clone();
        let origin = Origin::answering(move |asked| reply(asked, current.load(SeqCst)));
        let config = config(&format!("[[route]]\norigin = '{}'\n{LIMIT}", origin.url()));
        Self { origin, config, version }
    }

    pub(crate) fn nodes(&self, setups: Vec<Setup>) -> Nodes {
        start(&self.config, setups)
    }

    pub(crate) fn assert_served(&self, nodes: &Nodes, at: usize, path: &str) {
        let answer = nodes.get(at, path, &[]);
        let is_right = answer.status == 200 && answer.body == body(path, self.version.load(SeqCst));
        assert!(is_right, "{path} at {at}: {:?}", answer.headers);
        assert!(answer.headers.iter().all(|(name, _)| !name.starts_with("straightway-")));
    }

    fn requests(&self) -> usize {
        self.origin.count(|_| true)
    }

    /// The range and the sending member of each request for `path`, one on each line.
    fn log(&self, path: &str) -> String {
        let line = |asked: &Asked| format!("{:?} {:?}", asked.field("range"), asked.field("via"));
        self.origin.asked(path).iter().map(line).collect::<Vec<_>>().join("\n")
    }
}

fn body(path: &str, version: u32) -> Vec<u8> {
    DescribedBody::new(path, version).part(0, LEN.try_into().unwrap())
}

fn ranged(asked: &Asked, whole: &[u8]) -> Reply {
    Reply::ranged(asked.field("range"), whole.len(), |part| whole[part].to_vec())
        .with("accept-ranges: bytes")
}

fn reply(asked: &Asked, version: u32) -> Reply {
    let described = DescribedBody::new(&asked.target, version);
    Reply::ranged(asked.field("range"), LEN.try_into().unwrap(), |part| {
        described.part(part.start as u64, part.len())
    })
    .with("accept-ranges: bytes")
    .with(format!("etag: \"{version}\""))
    .with("cache-control: max-age=600")
}

pub(crate) fn config(routes: &str) -> NamedTempFile {
    let file = NamedTempFile::new().unwrap();
    std::fs::write(&file, routes).unwrap();
    file
}

pub(crate) fn start(config: &NamedTempFile, setups: Vec<Setup>) -> Nodes {
    let flags = ["--config", config.path().to_str().unwrap(), "--max-object", "64KiB"];
    let nodes = Nodes::start_as(3, &flags, setups);
    nodes.wait_for("all are ready", |nodes| (0..3).all(|at| nodes.ready(at) == Some(200)));
    nodes
}

/// The bytes in the cache of each running member.
pub(crate) fn stored_bytes(nodes: &Nodes) -> Vec<u64> {
    let of = |at| nodes.stats(at)["cache"]["bytes"].as_u64().unwrap();
    nodes.running().into_iter().map(of).collect()
}

/// Waits as `warm` does, which reads no slice and so makes none hot.
fn wait_until_stored(nodes: &Nodes, path: &str, fields: &[(&str, &str)]) {
    let fields = [fields, &[("straightway-command", "check")]].concat();
    nodes.wait_for("all slices are stored", |nodes| {
        !nodes.client(0).request("OPTIONS", path, &fields, None).unwrap().json()["stored"].is_null()
    });
}

fn assert_spread(nodes: &Nodes) {
    let stored = stored_bytes(nodes);
    assert!(stored.iter().all(|bytes| (LEN / 16..LEN * 3 / 4).contains(bytes)), "{stored:?}");
}

fn wait_until_missed(nodes: &Nodes) {
    nodes.wait_for("the others miss a member", |nodes| {
        nodes.running().into_iter().all(|at| {
            let members = nodes.status(at).unwrap()["members"].clone();
            members.as_array().unwrap().iter().any(|member| member["healthy"] == false)
                && nodes.ready(at) == Some(200)
        })
    });
}

fn json_of(nodes: &Nodes, at: usize, words: &[&str]) -> Value {
    let output = nodes.cli(at, &[&["--json"], words].concat());
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    serde_json::from_slice(&output.stdout).unwrap()
}

#[test]
fn each_member_serves_a_body_of_which_each_has_a_share() {
    let files = Files::start();
    let path = "/file";
    let nodes = files.nodes(Vec::new());
    let whole = body(path, 1);
    assert_eq!(nodes.get(0, path, &[ONLY_IF_CACHED]).status, 504);
    files.assert_served(&nodes, 0, path);
    wait_until_stored(&nodes, path, &[]);
    assert_spread(&nodes);
    let asked = files.requests();
    assert_eq!(asked, 1 + 3 + 64, "the first request, 3 probes, 64 slices:\n{}", files.log(path));
    for at in 0..3 {
        assert!(nodes.get(at, path, &[("range", "bytes=100-299999")]).body == whole[100..300_000]);
        let parts = nodes.get(at, path, &[("range", "bytes=0-99,4000000-4000099")]).body;
        for part in [&whole[..100], &whole[4_000_000..4_000_100]] {
            assert!(parts.len() < 1000 && parts.windows(100).any(|window| window == part));
        }
        assert_eq!(nodes.get(at, path, &[("if-none-match", "\"1\"")]).status, 304);
        assert_eq!(nodes.get(at, path, &[("range", "bytes=9000000-")]).status, 416);
        // The fields of members mean nothing from a client.
        let fields = [ONLY_IF_CACHED, ("x-forwarded-stripe", "wrong-digest")];
        assert!(nodes.get(at, path, &fields).body == whole);
        let explanation = json_of(&nodes, at, &["explain", path]);
        assert_eq!(explanation["reason"], "other-member", "{explanation}");
    }
    // A member copies the slices that are hot there.
    nodes.wait_for("a copy of all slices", |nodes| {
        let answer = nodes.get(1, path, &[]);
        assert!(answer.body == whole);
        answer.values("cache-status").last().unwrap().contains("; hit")
    });
    assert_eq!(files.requests(), asked, "{}", files.log(path));
}

#[test]
fn a_purge_and_a_new_version_reach_all_slices() {
    if skips_long_test() {
        return;
    }
    let files = Files::start();
    let path = "/file";
    let nodes = files.nodes(Vec::new());
    files.assert_served(&nodes, 0, path);
    wait_until_stored(&nodes, path, &[]);
    files.version.store(2, SeqCst);
    assert_eq!(nodes.client(1).request("PURGE", path, &[], None).unwrap().status, 200);
    for at in 0..3 {
        assert_eq!(nodes.get(at, path, &[ONLY_IF_CACHED, ("range", "bytes=0-9")]).status, 504);
    }
    nodes.wait_for("the space is free", |nodes| {
        stored_bytes(nodes).iter().all(|bytes| *bytes < SLICE)
    });
    (0..3).for_each(|at| files.assert_served(&nodes, at, path));

    // Only the owner of the head learns of this version, and the others have fresh slices of the last one.
    files.version.store(3, SeqCst);
    // A client cannot have a response revalidated within a second of the last time.
    nodes.wait_for("a revalidation", |nodes| {
        let received = nodes.get(2, path, &[("cache-control", "no-cache")]).body;
        let is_new = received == body(path, 3);
        assert!(is_new || received == body(path, 2));
        is_new
    });
    (0..3).for_each(|at| files.assert_served(&nodes, at, path));
}

#[test]
fn a_lost_member_costs_only_its_share() {
    if skips_long_test() {
        return;
    }
    let files = Files::start();
    let path = "/file";
    let mut nodes = files.nodes(Vec::new());
    files.assert_served(&nodes, 0, path);
    wait_until_stored(&nodes, path, &[]);
    let share = stored_bytes(&nodes)[2].div_ceil(SLICE);
    let asked = files.requests();
    nodes.kill(2);
    wait_until_missed(&nodes);
    assert_eq!(nodes.get(0, path, &[ONLY_IF_CACHED]).status, 504);
    (0..2).for_each(|at| files.assert_served(&nodes, at, path));
    assert!((files.requests() - asked) as u64 <= share, "{:?}", files.origin.lines());
}

#[test]
fn a_download_outlives_a_member_that_dies_during_the_fill() {
    if skips_long_test() {
        return;
    }
    for signal in ["KILL", "STOP"] {
        let files = Files::start();
        let path = "/file";
        let nodes = files.nodes(Vec::new());
        // Each slice of the second half stops after its first bytes.
        let holds = Arc::new(std::sync::Mutex::new(Some(Vec::new())));
        let shared = holds.clone();
        files.origin.decides(path, move |asked| {
            let range =
                asked.field("range").and_then(|value| value["bytes=".len()..].split_once('-'));
            let is_late = range.is_some_and(|(first, _)| first.parse::<u64>().unwrap() > LEN / 2);
            match shared.lock().unwrap().as_mut().filter(|_| is_late) {
                None => reply(asked, 1),
                Some(holds) => {
                    let (reply, hold) = reply(asked, 1).held_at(1000);
                    holds.push(hold);
                    reply
                }
            }
        });
        let mut client = nodes.client(0);
        client.send("GET", path, &[], None).unwrap();
        let head = client.head().unwrap();
        let mut reader = client.body("GET", &head).unwrap();
        let mut received = vec![0; 2 << 20];
        reader.read_exact(&mut received).unwrap();
        nodes.wait_for("slices arrive", |_| holds.lock().unwrap().as_ref().unwrap().len() > 8);
        nodes.signal(1, signal);
        holds.lock().unwrap().take();
        reader.read_to_end(&mut received).unwrap();
        assert!(received == body(path, 1), "{signal}");
    }
}

#[test]
fn a_new_body_is_completed_after_its_client_has_left() {
    let files = Files::start();
    let path = "/file";
    let nodes = files.nodes(Vec::new());
    let (second, hold) = Reply::part(body(path, 1)[1 << 16..2 << 16].to_vec())
        .with(format!("content-range: bytes 65536-131071/{LEN}"))
        .with("etag: \"1\"")
        .with("cache-control: max-age=600")
        .held();
    files.origin.decides(path, move |asked| match asked.field("range") {
        Some("bytes=65536-131071") => second.clone(),
        _ => reply(asked, 1),
    });
    let mut client = nodes.client(0);
    client.send("GET", path, &[], None).unwrap();
    assert_eq!(client.head().unwrap().status, 200);
    drop(client);
    hold.release();
    wait_until_stored(&nodes, path, &[]);
}

#[test]
fn a_body_stays_with_its_owner_if_its_ranges_are_of_other_versions() {
    let files = Files::start();
    let path = "/file";
    let nodes = files.nodes(Vec::new());
    let tags = AtomicU32::new(0);
    files.origin.decides(path, move |asked| {
        ranged(asked, &body(path, 1))
            .with(format!("etag: \"{}\"", tags.fetch_add(1, SeqCst)))
            .with("cache-control: max-age=600")
    });
    files.assert_served(&nodes, 0, path);
    wait_until_stored(&nodes, path, &[]);
    assert_eq!(stored_bytes(&nodes).iter().filter(|bytes| **bytes > SLICE).count(), 1);
}

#[test]
fn a_member_that_joins_takes_its_share_from_the_former_owners() {
    if skips_long_test() {
        return;
    }
    let files = Files::start();
    let mut nodes = files.nodes(Vec::new());
    let short: Vec<_> = (0..32).map(|number| format!("/short{number}")).collect();
    for path in &short {
        files.origin.decides(path, |asked| {
            Reply::ok(asked.target.repeat(4000)).with("cache-control: max-age=600")
        });
    }
    let pull_all = |nodes: &Nodes, at| {
        files.assert_served(nodes, at, "/file");
        wait_until_stored(nodes, "/file", &[]);
        for path in &short {
            assert!(nodes.get(at, path, &[]).text() == path.repeat(4000));
            wait_until_stored(nodes, path, &[]);
        }
    };
    pull_all(&nodes, 0);
    let asked = files.requests();
    let ticket = nodes.ticket(0);
    let new = nodes.push(&["--join", &ticket]);
    nodes.wait_for("it is ready", |nodes| nodes.ready(new) == Some(200));
    // Until it is ready, its list of members may be incomplete.
    nodes.wait_until_all_hear_each_other();
    pull_all(&nodes, new);
    assert_eq!(files.requests(), asked, "{:?}", files.origin.lines());
    assert!(stored_bytes(&nodes)[new] > LEN / 16);
}

#[test]
fn a_wrong_digest_cuts_the_download_and_removes_all_slices() {
    let whole = pattern(1, 4 << 20);
    let service = Service::start(Kind::HuggingFace, &whole);
    let config = config(&(service.route() + LIMIT));
    let path = service.path(0);
    let nodes = start(&config, Vec::new());
    service.state().wrong_downloads = usize::MAX;
    assert!(nodes.client(0).get(&path).is_err(), "the download looks whole");
    assert!(service.downloads().len() > 64, "{:?}", service.downloads());
    service.state().wrong_downloads = 0;
    // No member completes the client's wrong bytes.
    for at in [1, 2, 0] {
        let answer = nodes.get(at, &path, &[("range", "bytes=4000000-")]);
        assert!(answer.status == 200 && answer.body == whole, "{at}: {:?}", answer.headers);
    }
}

#[test]
fn each_member_stores_the_verdict_on_its_slices() {
    if skips_long_test() {
        return;
    }
    let whole = pattern(1, 4 << 20);
    let service = Service::start(Kind::HuggingFace, &whole);
    let config = config(&(service.route() + LIMIT));
    let path = service.path(0);
    let nodes = start(&config, Vec::new());
    assert!(nodes.get(0, &path, &[]).body == whole);
    for at in 0..3 {
        // No response shows the field.
        let mut search = std::process::Command::new("grep");
        search.args(["-qF", "straightway-verified"]).arg(nodes.cache(at));
        nodes.wait_for("a verdict in the cache file", |_| search.status().unwrap().success());
    }
}

#[test]
fn slices_that_ranges_fetch_again_are_verified() {
    if skips_long_test() {
        return;
    }
    // Only the first member knows the checksums of the slices, from its download.
    for at in [0, 1] {
        let whole = pattern(1, 4 << 20);
        let service = Service::start(Kind::HuggingFace, &whole);
        let config = config(&(service.route() + LIMIT));
        let path = service.path(0);
        let mut nodes = start(&config, Vec::new());
        assert!(nodes.get(0, &path, &[]).body == whole);
        wait_until_stored(&nodes, &path, &[]);
        nodes.kill(2);
        wait_until_missed(&nodes);
        service.state().wrong_downloads = usize::MAX;
        drop(nodes.client(at).request("GET", &path, &[("range", "bytes=1-")], None));
        service.state().wrong_downloads = 0;
        nodes.wait_for("the slices are removed", |nodes| {
            stored_bytes(nodes).iter().all(|bytes| *bytes < SLICE)
        });
        assert!(nodes.get(1, &path, &[("range", "bytes=1-")]).body.ends_with(&whole[1..]));
    }
}

#[test]
fn no_member_gives_a_slice_of_a_private_file_to_strangers() {
    let whole = pattern(1, 4 << 20);
    let service = Service::private(Kind::Docker, &whole);
    let config = config(&(service.route() + LIMIT));
    let path = service.path(0);
    let nodes = start(&config, Vec::new());
    assert!(nodes.get(0, &path, &[("authorization", ANN)]).body == whole);
    wait_until_stored(&nodes, &path, &[("authorization", ANN)]);
    assert_spread(&nodes);
    let downloads = service.downloads().len();
    for at in 0..3 {
        assert!(nodes.get(at, &path, &[("authorization", BOB)]).body == whole);
        let as_member = [("straightway-step", "body"), ("x-forwarded-stripe", "use=0")];
        for fields in [&[][..], &[("authorization", EVE)], &as_member] {
            let fields = [fields, &[("range", "bytes=0-65535")]].concat();
            assert_eq!(nodes.get(at, &path, &fields).status, 401, "at {at}: {fields:?}");
        }
    }
    assert_eq!(service.downloads().len(), downloads);
}

#[test]
fn a_striped_model_is_warmed_listed_exported_and_kept() {
    if skips_long_test() {
        return;
    }
    let hub = Publisher::start();
    let whole = pattern(1, 4 << 20);
    let commit = hub.push_model("org/model", &[("weights.bin", &whole)]);
    for revision in ["main", &commit] {
        let whole = whole.clone();
        let commit = commit.clone();
        let digest = sha256(&whole);
        hub.origin.decides(
            &format!("/hub/org/model/resolve/{revision}/weights.bin"),
            move |asked| {
                ranged(asked, &whole)
                    .with(format!("etag: \"{digest}\""))
                    .with(format!("x-repo-commit: {commit}"))
            },
        );
    }
    let route =
        format!("[[route]]\nmirror = 'huggingface'\norigin = '{}/hub/'\n", hub.origin.url());
    let config = config(&(route + LIMIT));
    let name = "huggingface:org/model";
    let mut nodes = start(&config, Vec::new());
    json_of(&nodes, 0, &["warm", name]);
    assert_spread(&nodes);
    for at in 0..3 {
        assert_eq!(json_of(&nodes, at, &["ls", "huggingface:"])[0]["complete"], true);
        let bundle = nodes.cli(at, &["export", "-o", "-", name]);
        assert!(bundle.status.success(), "{}", String::from_utf8_lossy(&bundle.stderr));
        assert!(bundle.stdout.len() > whole.len());
    }
    json_of(&nodes, 1, &["warm", "--keep", "1h", name]);
    let stored = stored_bytes(&nodes);
    let owner = stored.iter().position(|bytes| *bytes >= 4 << 20).expect("a member has all of it");

    let path = format!("/huggingface/org/model/resolve/{commit}/weights.bin");
    hub.origin.decides(&path.replace("/huggingface/", "/hub/"), |_| Reply::status(404));
    nodes.kill((owner + 1) % 3);
    wait_until_missed(&nodes);
    for at in nodes.running() {
        assert!(nodes.get(at, &path, &[]).body == whole, "at {at}");
    }
}

#[test]
fn the_owner_collects_a_striped_body_that_is_kept_later() {
    if skips_long_test() {
        return;
    }
    let files = Files::start();
    let path = "/file";
    let nodes = files.nodes(Vec::new());
    files.assert_served(&nodes, 0, path);
    wait_until_stored(&nodes, path, &[]);
    files.origin.otherwise(|_| Reply::status(404));
    let keep = json!({ "keeps": [{ "name": "k", "forever": true, "files": [{ "path": path }] }] });
    insist("a keep", || {
        let mut admin = Client::connect(nodes.node(0).admin)?;
        let keep = keep.to_string();
        Ok(admin.request("POST", "/api/keeps", &[], Some(keep.as_bytes()))?.status)
    });
    nodes.wait_for("one has all", |nodes| stored_bytes(nodes).iter().any(|bytes| *bytes >= LEN));
    wait_until_stored(&nodes, path, &[]);
}
