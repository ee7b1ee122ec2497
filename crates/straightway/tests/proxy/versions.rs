//! Clients, changes, purges and failures side by side: each response is one version, whole, and no older than what was announced.
#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test stops at the first surprise")]
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;

use straightway_testing::Random;

use crate::origins::{Asked, Front, Incoming, Origin, Reply};
use crate::process::body_of;

const CLIENTS: u64 = 16;
/// Requests of each client; 5 times as many with `cargo xtask test --slow`.
const REQUESTS: u64 = 60;
const LENGTHS: [usize; 6] = [0, 1, 3000, 70_000, 900_000, 3_000_000];

/// The origin's current version, and the oldest version that a new request may still see: by a change, and by a purge.
#[derive(Default)]
struct Resource {
    current: AtomicU64,
    changed: AtomicU64,
    purged: AtomicU64,
}

fn target(number: usize) -> String {
    format!("/{number}")
}

/// Answers with the current version, and now and then not at all, or not to the end.
fn answer(number: usize, resource: &Resource, random: &AtomicU64, asked: &Asked) -> Reply {
    let mut roll = Random::new(random.fetch_add(0x9e37_79b9, Ordering::Relaxed));
    if asked.method == "POST" {
        let version = resource.current.fetch_add(1, Ordering::SeqCst) + 1;
        return Reply::status(204).with(format!("x-version: {version}"));
    }
    let version = resource.current.load(Ordering::SeqCst);
    let tag = format!("\"{version}\"");
    let len = LENGTHS[number];
    let life = ["max-age=3600", "max-age=3600\r\nage: 3700", "no-cache", "no-store"];
    let life = life[usize::try_from(roll.below(4)).unwrap()];
    let described = |reply: Reply| {
        reply
            .with(format!("etag: {tag}"))
            .with(format!("x-version: {version}"))
            .with(format!("cache-control: {life}"))
    };
    if asked.field("if-none-match") == Some(tag.as_str()) {
        return described(Reply::status(304));
    }
    let body = body_of(&target(number), version, len);
    let range = asked.field("range").filter(|_| asked.field("if-range").is_none_or(|t| t == tag));
    let from = range.and_then(|range| range.strip_prefix("bytes=")?.split_once('-'));
    let reply = match from {
        Some((from, to)) if !from.is_empty() && len > 0 => {
            let from: usize = from.parse().unwrap();
            let end = to.parse().map_or(len, |last: usize| len.min(last + 1));
            let range = format!("content-range: bytes {from}-{}/{len}", end - 1);
            described(Reply::part(body[from..end].to_vec())).with(range)
        }
        _ => described(Reply::ok(body)),
    };
    let cut = usize::try_from(roll.below(len as u64 + 1)).unwrap();
    match roll.below(16) {
        0 => Reply::status(503),
        1 => reply.reset(),
        2 if from.is_none() => reply.cut_at(cut),
        3 if from.is_none() => reply.reset_at(cut),
        4 | 5 => reply.chunked(),
        _ => reply,
    }
}

/// Sends one request, and checks that the response is valid.
fn ask(node: &Front, resources: &[Resource], random: &mut Random) -> &'static str {
    let number = usize::try_from(random.below(LENGTHS.len() as u64)).unwrap();
    let resource = &resources[number];
    let target = target(number);
    let len = LENGTHS[number];
    let oldest =
        [&resource.changed, &resource.purged].map(|version| version.load(Ordering::SeqCst));
    let action = random.below(20);
    if action == 0 {
        let answer = node.request("POST", &target, &[]);
        if let Some(version) = answer.header("x-version").filter(|_| answer.status == 204) {
            resource.changed.fetch_max(version.parse().unwrap(), Ordering::SeqCst);
        }
        return "changed";
    }
    if action == 1 {
        let version = resource.current.fetch_add(1, Ordering::SeqCst) + 1;
        assert_eq!(node.request("PURGE", &target, &[]).status, 200);
        resource.purged.fetch_max(version, Ordering::SeqCst);
        return "purged";
    }
    let from = usize::try_from(random.below(len as u64 + 1)).unwrap();
    let range = format!("range: bytes={from}-");
    let fields = if action < 6 && from < len { &[range.as_str()][..] } else { &[] };
    let Ok(mut response) = Incoming::open(node.address(), "GET", &target, fields) else {
        return "broken";
    };
    if action == 6 && response.head.status == 200 {
        return if response.try_next(len / 3).is_ok() { "left" } else { "broken" };
    }
    let Ok(answer) = response.whole() else { return "broken" };
    let start = match answer.status {
        200 => 0,
        206 => from,
        502..=504 => return "failed",
        other => panic!("{target}: {other} {:?}", answer.headers),
    };
    let version = answer.header("x-version").unwrap().parse().unwrap();
    let wanted = &body_of(&target, version, len)[start..];
    let got = answer.body.len();
    let headers = &answer.headers;
    assert!(
        answer.body == wanted,
        "{target}: {got} bytes that are not version {version}: {headers:?}"
    );
    assert!(
        oldest.iter().all(|oldest| version >= *oldest),
        "{target}: {version} after {oldest:?}: {headers:?}"
    );
    "whole"
}

#[test]
fn every_response_is_one_whole_version_and_not_an_old_one() {
    let origin = Origin::start();
    let resources: Arc<Vec<Resource>> =
        Arc::new(LENGTHS.iter().map(|_| Resource::default()).collect());
    let rolls = Arc::new(AtomicU64::new(1));
    for number in 0..LENGTHS.len() {
        let resources = resources.clone();
        let rolls = rolls.clone();
        origin.decides(&target(number), move |asked| {
            answer(number, &resources[number], &rolls, asked)
        });
    }
    let node = Front::start_with(&origin, |settings, _| settings.workers = 2);
    let slow = std::env::var_os("STRAIGHTWAY_SLOW").is_some();
    let requests = if slow { 5 * REQUESTS } else { REQUESTS };
    let ends: Vec<&str> = thread::scope(|scope| {
        let node = &node;
        let resources = &resources;
        let clients = (0..CLIENTS).map(|client| {
            scope.spawn(move || {
                let mut random = Random::new(client + 1);
                (0..requests).map(|_| ask(node, resources, &mut random)).collect::<Vec<_>>()
            })
        });
        let clients: Vec<_> = clients.collect();
        clients.into_iter().flat_map(|client| client.join().unwrap()).collect()
    });
    let count = |end| ends.iter().filter(|&&other| other == end).count();
    let counts =
        ["whole", "broken", "failed", "left", "changed", "purged"].map(|end| (end, count(end)));
    println!("{counts:?}, {} requests to the origin", origin.lines().len());
    assert!(count("whole") > ends.len() / 2, "{counts:?}");
}
