//! Files in slices behind a hub, whose branches move and whose URLs are signed.
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use straightway_testing::{random_bytes, wait_until};

use super::node::Mirror;
use crate::origins::kinds::sha256;
use crate::origins::{Asked, Origin, Reply};
use crate::process::Client;

const SLICE: usize = 8 << 20;
const BRANCH: &str = "/huggingface/org/demo/resolve/main/weights";

/// A hub whose first commit has `old`, and the switch that moves its branch to a second one and ends all signatures.
fn hub(old: &Bytes) -> (Origin, Arc<AtomicBool>) {
    let files = [old.clone(), Bytes::from_static(b"new")].map(|file| (sha256(&file), file));
    let has_moved = Arc::new(AtomicBool::new(false));
    let switch = has_moved.clone();
    let hub = Origin::answering(move |asked| {
        let newest = usize::from(has_moved.load(Ordering::SeqCst));
        match asked.target.split('/').collect::<Vec<_>>()[1..] {
            ["signed", at, commit] if at == newest.to_string() => {
                let file = &files[commit.parse::<usize>().unwrap()].1;
                let reply =
                    Reply::ranged(asked.field("range"), file.len(), |part| file.slice(part));
                reply.with("accept-ranges: bytes")
            }
            [_, _, "resolve", revision, "weights"] => {
                let commit = revision.parse().unwrap_or(newest);
                let (digest, file) = &files[commit];
                Reply::status(302)
                    .with(format!("location: /signed/{newest}/{commit}"))
                    .with(format!("x-repo-commit: {commit:040}"))
                    .with(format!("x-linked-etag: \"{digest}\""))
                    .with(format!("x-linked-size: {}", file.len()))
            }
            ["signed", ..] => Reply::status(403),
            _ => Reply::status(404),
        }
    });
    (hub, switch)
}

fn route(hub: &Origin) -> String {
    format!("[[route]]\nmirror = 'huggingface'\norigin = '{}'\nttl = '1h'\n", hub.url())
}

fn check_slice(mirror: &Mirror, file: &[u8], index: usize) {
    let start = index * SLICE;
    let end = (index + 1) * SLICE;
    let answer = mirror.get(BRANCH, &[&format!("range: bytes={start}-{}", end - 1)]);
    assert!(answer.status == 206 && answer.body == file[start..end], "{:?}", answer.headers);
}

#[test]
fn ranges_in_turn_share_a_signed_url_and_keep_their_commit() {
    let file = Bytes::from(random_bytes(1, 3 * SLICE));
    let (hub, has_moved) = hub(&file);
    let mirror = Mirror::start(&route(&hub), &["--size", "256MiB"]);
    check_slice(&mirror, &file, 0);
    check_slice(&mirror, &file, 1);
    let is_for_signature = |asked: &Asked| asked.target.contains("resolve");
    assert_eq!(hub.count(is_for_signature), 1, "{:?}", hub.lines());
    has_moved.store(true, Ordering::SeqCst);
    check_slice(&mirror, &file, 2);
}

#[test]
fn a_purge_during_a_fill_costs_no_second_download() {
    // The last slice is so far ahead of the check that it does not stay in memory.
    let slice = 2 << 20;
    let last = 22 << 20;
    let file = Bytes::from(random_bytes(1, last + slice));
    let (hub, _) = hub(&file);
    let served = file.clone();
    let part = move |range: Option<&str>| {
        Reply::ranged(range, served.len(), |part| served.slice(part)).with("accept-ranges: bytes")
    };
    let last_range = format!("bytes={last}-{}", last + slice - 1);
    let (first, first_hold) = part(None).held_at(1000);
    let (ahead, ahead_hold) = part(Some(&last_range)).held_at(1000);
    let held_range = last_range.clone();
    hub.decides("/signed/0/0", move |asked| match (&*asked.method, asked.field("range")) {
        ("GET", None) => first.clone(),
        (_, Some(range)) if range == held_range => ahead.clone(),
        (_, range) => part(range),
    });
    let route = route(&hub) + "max_object = '32MiB'\n";
    let mirror = Mirror::start(&route, &["--size", "256MiB", "--max-object", "2MiB"]);
    let mut whole = mirror.open(BRANCH, &[]);
    assert!(whole.next(1000) == file[..1000]);
    let other = mirror.open(BRANCH, &[&format!("range: {last_range}")]);
    let is_asked = |asked: &Asked| asked.field("range") == Some(&last_range);
    wait_until("the fill asks for the last slice", || hub.count(is_asked) > 0);
    let purge = format!(r#"{{"prefix": "{}/"}}"#, hub.url());
    let mut admin = Client::connect(mirror.node.admin).unwrap();
    assert_eq!(
        admin.request("POST", "/api/purge", &[], Some(purge.as_bytes())).unwrap().status,
        200
    );
    ahead_hold.release();
    assert!(other.rest().unwrap().ends_with(&file[last..]), "other bytes");
    first_hold.release();
    assert!(whole.rest().unwrap().ends_with(&file[1000..]), "other bytes");
    let is_whole = |asked: &Asked| {
        let all = format!("bytes=0-{}", file.len() - 1);
        asked.method == "GET" && asked.field("range").is_none_or(|range| range == all)
    };
    assert_eq!(hub.asked("/signed/0/0").iter().filter(|asked| is_whole(asked)).count(), 1);
}

#[test]
fn a_first_response_that_ranges_have_overtaken_is_closed() {
    check_overtaken("huggingface", BRANCH, "/signed/0/0");
}

#[test]
fn an_overtaken_response_is_closed_also_for_a_release_without_a_digest() {
    let path = "/org/demo/1.0/demo-1.0.jar";
    check_overtaken("maven", &format!("/maven{path}"), path);
}

/// A mirror of `kind` serves `path` from `target` at its origin.
fn check_overtaken(kind: &str, path: &str, target: &str) {
    // The rest of the first response must not fit into the sockets.
    let file = Bytes::from(random_bytes(1, 5 * SLICE));
    let (hub, _) = hub(&file);
    let served = file.clone();
    let part = move |range: Option<&str>| {
        Reply::ranged(range, served.len(), |part| served.slice(part))
            .with("accept-ranges: bytes")
            .with("etag: \"1\"")
    };
    let (first, hold) = part(None).held_at(1000);
    let unfinished = Arc::new(parking_lot::Mutex::new(()));
    let guard = unfinished.lock();
    let gate = unfinished.clone();
    hub.decides(target, move |asked| match (&*asked.method, asked.field("range")) {
        ("GET", None) => first.clone(),
        (_, Some(range)) if range.ends_with(&(5 * SLICE - 1).to_string()) => {
            let gate = gate.clone();
            part(Some(range)).calls_at(1, move || drop(gate.lock()))
        }
        (_, range) => part(range),
    });
    let mirror = Mirror::start(&route(&hub).replace("huggingface", kind), &["--size", "256MiB"]);
    let whole = mirror.open(path, &[]);
    let second = mirror.get(path, &[&format!("range: bytes={SLICE}-{}", 2 * SLICE - 1)]);
    assert!(second.status == 206 && second.body == file[SLICE..2 * SLICE], "{:?}", second.headers);
    hold.release();
    let is_closed = |asked: &Asked| asked.field("range").is_none() && asked.answered == Some(false);
    wait_until("the first response is closed", || hub.count(is_closed) > 0);
    drop(guard);
    assert!(whole.whole().unwrap().body == file);
}

#[test]
fn the_check_of_a_digest_copies_no_slice_and_is_no_use_of_it() {
    let file = Bytes::from(random_bytes(1, 3 * SLICE));
    let (hub, _) = hub(&file);
    let mirror = Mirror::start(&route(&hub), &["--size", "256MiB", "--memory", "256MiB"]);
    let count = |group: &str, name: &str| mirror.node.stats()[group][name].as_u64().unwrap();
    check_slice(&mirror, &file, 0);
    check_slice(&mirror, &file, 1);
    let used = count("memory", "hit_bytes");
    check_slice(&mirror, &file, 2);
    wait_until("it is hashed", || count("routes", "hashed_bytes") == file.len() as u64);
    assert!(count("copies", "small_read") < SLICE as u64);
    assert!(count("memory", "hit_bytes") - used <= SLICE as u64, "more than the client has read");
}
