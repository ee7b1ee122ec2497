//! Large bodies: one fill fetches their slices side by side, for all clients.
use std::sync::Mutex;

use straightway_testing::wait_until;

use crate::origins::{Asked, Front, Origin, Reply};
use crate::ranges::{FRESH, File, MIB, SLICE, TAG};

fn start(origin: &Origin, size: usize) -> Front {
    Front::start_with(origin, |settings, _| settings.size = size as u64)
}

/// The offset at which a request's range begins.
fn offset(asked: &Asked) -> Option<usize> {
    asked.field("range")?.strip_prefix("bytes=")?.split_once('-')?.0.parse().ok()
}

#[test]
fn ranges_are_asked_for_beside_a_slow_response_and_its_rest_is_repeated() {
    let origin = Origin::start();
    let node = start(&origin, 256 * MIB);
    let file = File::new(1, 4 * SLICE, &[FRESH, TAG]);
    let served = file.clone();
    let (stalled, _hold) = file.whole().held_at(MIB);
    origin
        .decides("/a", move |asked| offset(asked).map_or(stalled.clone(), |_| served.reply(asked)));
    assert!(node.get("/a", &[]).body == file.body, "other bytes");
    // On a busy machine, the rest of any range may be repeated too.
    let offsets: Vec<_> = origin.asked("/a").iter().filter_map(offset).collect();
    let has_all = [MIB, SLICE, 2 * SLICE, 3 * SLICE].iter().all(|start| offsets.contains(start));
    assert!(
        has_all && offsets.iter().all(|start| *start >= MIB) && offsets.len() < 7,
        "{offsets:?}"
    );
    assert!(node.hit("/a", &[]).body == file.body, "other bytes");
}

#[test]
fn the_first_response_completes_a_body_whose_ranges_are_refused_or_of_another_version() {
    let origin = Origin::start();
    let node = start(&origin, 256 * MIB);
    let file = File::new(1, 3 * SLICE, &[FRESH, TAG]);
    let newer = File::new(2, 3 * SLICE, &[FRESH, "etag: \"2\""]);
    // The 429 comes last, because later fills of the route then keep to one request.
    for (target, to_ranges) in
        [("/500", Reply::status(500)), ("/new", newer.whole()), ("/429", Reply::status(429))]
    {
        let (stalled, hold) = file.whole().held_at(MIB);
        origin.decides(target, move |asked| {
            offset(asked).map_or(stalled.clone(), |_| to_ranges.clone())
        });
        let client = node.open("GET", target, &[]);
        origin.wait_for(target, |asked| asked.len() > 1);
        hold.release();
        assert!(client.rest().unwrap() == file.body, "{target}: other bytes");
        assert!(node.hit(target, &[]).body == file.body, "{target}: other bytes");
    }
}

#[test]
fn a_body_above_a_quarter_of_the_cache_is_stored_listed_and_purged_as_one() {
    let origin = Origin::start();
    let node = start(&origin, 128 * MIB);
    let file = File::new(1, 6 * SLICE, &[FRESH, TAG]);
    file.serve(&origin, "/a");
    // The fill goes on without its client.
    drop(node.open("GET", "/a", &[]));
    let is_stored = || node.get("/a", &["cache-control: only-if-cached"]).status == 200;
    wait_until("the body is stored", is_stored);
    assert!(node.hit("/a", &[]).body == file.body, "other bytes");
    assert_eq!(node.admin("/api/objects")["objects"][0]["len"], 6 * SLICE);
    assert_eq!(node.request("PURGE", "/a", &[]).status, 200);
    let used = || node.admin("/api/stats")["cache"]["bytes"].as_u64().unwrap();
    wait_until("its slices are removed", || used() < MIB as u64);
}

#[test]
fn the_readers_of_a_body_above_the_cache_share_it_and_leave_nothing_behind() {
    let origin = Origin::start();
    let node = start(&origin, 64 * MIB);
    let file = File::new(1, 9 * SLICE, &[FRESH, TAG]);
    let served = file.clone();
    let (first, hold) = file.whole().held_at(1000);
    origin.decides("/a", move |asked| offset(asked).map_or(first.clone(), |_| served.reply(asked)));
    let mut clients = [(); 3].map(|()| node.open("GET", "/a", &[]));
    hold.release();
    for piece in file.body.chunks(MIB) {
        for client in &mut clients {
            assert!(client.next(MIB) == piece, "other bytes");
        }
    }
    let mut offsets: Vec<_> = origin.asked("/a").iter().map(offset).collect();
    offsets.sort_unstable();
    assert!(offsets.windows(2).all(|pair| pair[0] != pair[1]), "{offsets:?}");
    let used = || node.admin("/api/stats")["cache"]["bytes"].as_u64().unwrap();
    wait_until("no slice is left", || used() < MIB as u64);
}

#[test]
fn a_short_range_does_not_wait_for_its_slice() {
    let origin = Origin::start();
    let node = start(&origin, 256 * MIB);
    let file = File::new(1, 2 * SLICE, &[FRESH, TAG]);
    let served = file.clone();
    let (slice, hold) = Reply::part(file.body.slice(..SLICE))
        .with(format!("content-range: bytes 0-{}/{}", SLICE - 1, 2 * SLICE))
        .with(FRESH)
        .with(TAG)
        .held_at(1000);
    origin.decides("/a", move |asked| {
        if offset(asked) == Some(0) { slice.clone() } else { served.reply(asked) }
    });
    let range = |first: usize| format!("{first}-{}", first + 99);
    file.check(&node, "/a", &range(3 * MIB), &[]);
    file.check(&node, "/a", &range(5 * MIB), &[]);
    hold.release();
    let stored = [&*format!("range: bytes={}", range(7 * MIB)), "cache-control: only-if-cached"];
    wait_until("the slice is stored", || node.get("/a", &stored).status == 206);
    assert_eq!(origin.asked("/a").iter().filter(|asked| offset(asked) == Some(0)).count(), 1);
}

#[test]
fn a_signed_url_is_asked_for_once_and_renewed_once() {
    let origin = Origin::start();
    let node = Front::start_with(&origin, |settings, route| {
        settings.size = 256 << 20;
        route.follow_redirects = true;
    });
    let file = File::new(1, 6 * SLICE, &[FRESH, TAG]);
    let redirect = |to: &str| Reply::status(302).with(format!("location: {to}")).with(FRESH);
    origin.answers("/a", [redirect("/first"), redirect("/second")]);
    let served = file.clone();
    origin.decides("/first", move |asked| match offset(asked) {
        Some(offset) if offset >= 2 * SLICE => Reply::status(403),
        _ => served.reply(asked),
    });
    file.serve(&origin, "/second");
    file.check(&node, "/a", "1-", &[]);
    assert_eq!(origin.asked("/a").len(), 2);
}

#[test]
fn a_url_that_may_expire_keeps_its_one_response() {
    let origin = Origin::start();
    let node = start(&origin, 256 * MIB);
    let file = File::new(1, 3 * SLICE, &[FRESH, TAG]);
    file.serve(&origin, "/a?Expires=1&Signature=2");
    assert!(node.get("/a?Expires=1&Signature=2", &[]).body == file.body, "other bytes");
    node.hit("/a?Expires=1&Signature=2", &[]);
    assert_eq!(node.admin("/api/stats")["cache"]["objects"], 1, "it is stored in slices");
}

#[test]
fn a_range_that_covers_a_body_without_a_safe_validator_never_joins_two_versions() {
    let origin = Origin::start();
    let node = start(&origin, 256 * MIB);
    for (target, validator) in [("/none", "x-validator: none"), ("/weak", "etag: W/\"1\"")] {
        let old = File::new(1, MIB, &[FRESH, validator, "x-version: 1"]);
        let new = File::new(2, MIB, &[FRESH, validator, "x-version: 2"]);
        origin.decides(target, move |asked| old.reply(asked).cut_at(1000));
        drop(node.open("GET", target, &["range: bytes=0-"]).rest());
        new.serve(&origin, target);
        let answer = node.get(target, &[]);
        assert_eq!(answer.header("x-version"), Some("2"), "{target}");
        assert!(answer.body == new.body, "{target}: other bytes");
    }
}

#[test]
fn a_range_that_gets_no_response_is_asked_for_again() {
    let origin = Origin::start();
    let node = start(&origin, 256 * MIB);
    let file = File::new(1, 3 * SLICE, &[FRESH, TAG]);
    let served = file.clone();
    let (silent, _hold) = Reply::status(500).held();
    let silent = Mutex::new(Some(silent));
    origin.decides("/a", move |asked| {
        let is_last = offset(asked) == Some(2 * SLICE);
        silent.lock().unwrap().take_if(|_| is_last).unwrap_or_else(|| served.reply(asked))
    });
    file.check(&node, "/a", "1-", &[]);
    let is_last = |asked: &Asked| offset(asked) == Some(2 * SLICE);
    assert_eq!(origin.count(is_last), 2);
}

#[test]
fn the_old_version_serves_in_an_outage_until_the_new_one_is_complete() {
    let origin = Origin::start();
    let node = start(&origin, 256 * MIB);
    let lifetime = "cache-control: max-age=0, stale-if-error=3600";
    let old = File::new(1, 3 * SLICE, &[lifetime, TAG]);
    let new = File::new(2, 3 * SLICE, &[lifetime, "etag: \"2\""]);
    old.serve(&origin, "/a");
    assert!(node.get("/a", &[]).body == old.body, "other bytes");
    let bytes = || node.admin("/api/stats")["cache"]["bytes"].as_u64().unwrap();
    wait_until("the body is stored", || bytes() >= 3 * SLICE as u64);
    origin.answers("/a", [new.whole().cut_at(MIB), Reply::status(403)]);
    assert!(node.open("GET", "/a", &[]).rest().is_err());
    origin.answers("/a", [Reply::status(503)]);
    assert!(node.get("/a", &[]).body == old.body, "other bytes");
}
