//! A client gets the whole body if the origin would have sent it, whatever happens to the cache and to other clients.
use std::collections::HashSet;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use straightway_testing::{flip_on_disk, offset_of, skips_long_test, wait_until};

use crate::origins::{Front, Origin, Reply, is_hit};
use crate::ranges::{DATE, FRESH, File, MIB, TAG};

/// Far more than the sockets of a client that does not read can hold.
const LARGE: usize = 20 * MIB;

/// Answers the first request with `first`, and later ones from the file.
fn serve_after(origin: &Origin, target: &str, first: Reply, file: &File) {
    let file = file.clone();
    let is_first = AtomicBool::new(true);
    origin.decides(target, move |asked| {
        if is_first.swap(false, Ordering::Relaxed) { first.clone() } else { file.reply(asked) }
    });
}

#[test]
fn a_body_that_breaks_off_goes_on_from_the_origin() {
    let origin = Origin::start();
    let node = Front::start(&origin);
    let file = File::new(1, MIB, &[]);
    let mut targets = (0..).map(|number| format!("/{number}"));
    for fields in [
        &[FRESH, DATE][..],
        &[FRESH, "etag: W/\"1\""],
        &[FRESH],
        &["cache-control: private", TAG],
        &["cache-control: no-store", DATE],
    ] {
        let file = file.with_fields(fields);
        for first in [file.whole(), file.whole().chunked()] {
            let target = targets.next().unwrap();
            serve_after(&origin, &target, first.cut_at(MIB / 2), &file);
            let body = node.open("GET", &target, &[]).rest();
            assert!(body.is_ok_and(|body| body == file.body), "{target}: {fields:?}");
        }
    }
}

#[test]
fn a_head_without_a_validator_gets_a_new_body_only_if_its_fields_are_the_same() {
    let origin = Origin::start();
    let node = Front::start(&origin);
    let old = File::new(15, 100_000, &[FRESH, "vary: X-Kind", "x-version: 1"]);
    let new = File::new(16, 100_000, &[FRESH, "vary: X-Kind", "x-version: 2"]);
    for (target, later, is_whole) in [("/same", &old, true), ("/changed", &new, false)] {
        let (first, hold) = old.whole().held_at(0);
        serve_after(&origin, target, first.cut_at(0), later);
        let response = node.open("GET", target, &["x-kind: a"]);
        hold.release();
        assert_eq!(response.rest().ok().map(|body| body == old.body), is_whole.then_some(true));
    }
}

#[test]
fn a_body_goes_on_after_a_brief_outage_even_without_ranges() {
    let origin = Origin::start();
    let file = File::new(2, MIB, &[FRESH, TAG]);
    let cut = file.whole().cut_at(MIB / 2);
    origin.answers("/a", [cut, Reply::status(503), Reply::status(429), file.whole()]);
    let node = Front::start(&origin);
    assert!(node.get("/a", &[]).body == file.body, "other bytes");
    assert!(node.hit("/a", &[]).body == file.body, "other bytes");
}

#[test]
fn a_body_never_goes_on_with_other_bytes() {
    let origin = Origin::start();
    let node = Front::start(&origin);
    let later = "last-modified: Tue, 02 Jan 2024 00:00:00 GMT";
    for (target, old, new) in [
        ("/date", &[FRESH, DATE][..], &[FRESH, later][..]),
        ("/weak", &[FRESH, "etag: W/\"1\""], &[FRESH, "etag: W/\"1\""]),
        ("/none", &[FRESH], &[FRESH]),
        ("/private", &["cache-control: private", DATE], &["cache-control: private", later]),
    ] {
        let old = File::new(3, MIB, old);
        let new = File::new(4, MIB, new);
        let (first, hold) = old.whole().held_at(MIB / 2);
        serve_after(&origin, target, first.cut_at(MIB / 2), &new);
        let mut response = node.open("GET", target, &[]);
        assert!(response.next(MIB / 2) == old.body[..MIB / 2], "{target}: other bytes");
        hold.release();
        assert!(response.rest().is_err(), "{target}: the client took two versions for one");
    }
}

/// Flips a bit in the cache file, within a page after the place where `bytes` begin.
pub(crate) fn damage(cache: &Path, bytes: &[u8]) {
    const PAGE: usize = 4096;
    let wanted: HashSet<&[u8]> = bytes.windows(16).take(PAGE).collect();
    let file = std::fs::File::options().read(true).write(true).open(cache).unwrap();
    let mut found = [0; 16];
    for at in (0..).step_by(PAGE) {
        file.read_exact_at(&mut found, at).expect("the body is in the file");
        if wanted.contains(&found[..]) {
            return file.write_all_at(&[found[0] ^ 4], at).unwrap();
        }
    }
}

/// The reader that finds the damage revokes the object for those that have stopped before it.
#[test]
fn a_stored_body_that_is_damaged_goes_on_from_the_origin() {
    let file = File::new(5, LARGE, &[]);
    for fields in [[FRESH, TAG], [FRESH, DATE], [FRESH, "etag: W/\"1\""]] {
        let origin = Origin::start();
        let dir = tempfile::tempdir().unwrap();
        let file = file.with_fields(&fields);
        let cache = dir.path().join("test.cache");
        file.serve(&origin, "/a");
        let start = || {
            Front::start_with(&origin, |settings, _| {
                settings.cache = cache.clone();
                settings.size = 256 << 20;
                settings.verify_ahead = 0;
            })
        };
        start().keep(&origin, "/a");
        damage(&cache, &file.body[LARGE - MIB..]);
        let node = start();
        // The first one is looked up, and later ones come from the hot table.
        let readers = [(); 4].map(|()| node.open("GET", "/a", &[]));
        for reader in readers.into_iter().rev() {
            assert!(is_hit(&reader.head), "{:?}", reader.head);
            assert!(reader.rest().unwrap() == file.body, "{fields:?}: other bytes");
        }
        let asked = origin.asked("/a");
        let is_safe = !fields[1].contains("W/");
        assert!(
            asked.len() > 1
                && asked[1..].iter().all(|asked| asked.field("range").is_some() == is_safe)
        );
        assert!(node.get("/a", &[]).body == file.body, "{fields:?}: other bytes");
    }
}

#[test]
fn a_body_that_is_damaged_after_its_first_read_goes_on_from_the_origin() {
    let origin = Origin::start();
    let dir = tempfile::tempdir().unwrap();
    let cache = dir.path().join("test.cache");
    let node = Front::start_with(&origin, |settings, _| {
        settings.cache = cache.clone();
        settings.size = 32 << 20;
    });
    for (seed, len) in [(8, 1000), (9, 300_000), (10, 3 * MIB)] {
        let file = File::new(seed, len, &[FRESH, TAG]);
        let target = format!("/{len}");
        file.serve(&origin, &target);
        node.keep(&origin, &target);
        assert!(node.hit(&target, &[]).body == file.body, "{len}: other bytes");
        let _writer = flip_on_disk(&cache, offset_of(&cache, &file.body[len - 40..]));
        // Another reader of the file brings the page back.
        std::fs::read(&cache).unwrap();
        assert!(node.get(&target, &[]).body == file.body, "{len}: other bytes");
    }
}

#[test]
fn a_client_that_is_behind_a_miss_outlasts_a_purge_and_the_reuse_of_space() {
    let origin = Origin::start();
    let node = Front::start_with(&origin, |settings, _| settings.size = 128 << 20);
    let old = File::new(12, LARGE, &[FRESH, TAG]);
    serve_after(&origin, "/a", old.whole(), &File::new(13, MIB, &[FRESH, "etag: \"2\""]));
    let behind = node.open("GET", "/a", &[]);
    wait_until("the response is stored", || {
        is_hit(&node.request("HEAD", "/a", &["cache-control: only-if-cached"]))
    });
    assert_eq!(node.request("PURGE", "/a", &[]).status, 200);
    let other = File::new(14, 8 * MIB, &[FRESH, TAG]);
    for target in (0..20).map(|number| format!("/{number}")) {
        other.serve(&origin, &target);
        assert!(node.get(&target, &[]).body == other.body, "other bytes");
    }
    assert!(behind.rest().unwrap() == old.body, "other bytes");
}

/// Takes ten seconds, after which pins are overdue.
#[test]
fn readers_that_stop_give_up_their_space_and_go_on_from_the_origin() {
    if skips_long_test() {
        return;
    }
    let origin = Origin::start();
    let file = File::new(11, 10 * MIB, &[FRESH, TAG]);
    let node = Front::start_with(&origin, |settings, _| settings.size = 64 << 20);
    let mut stopped = Vec::new();
    // More than the cache holds.
    for target in (0..7).map(|number| format!("/{number}")) {
        file.serve(&origin, &target);
        wait_until("the response is stored", || {
            let reader = node.open("GET", &target, &[]);
            if is_hit(&reader.head) {
                stopped.push(reader);
                return true;
            }
            assert!(reader.rest().unwrap() == file.body, "other bytes");
            false
        });
    }
    for reader in stopped {
        assert!(reader.rest().unwrap() == file.body, "other bytes");
    }
}

#[test]
fn a_reader_that_stops_neither_holds_back_nor_loses_a_body_that_is_not_stored() {
    let file = File::new(6, LARGE, &[]);
    let check = |file: File| {
        let origin = Origin::start();
        let (first, hold) = file.whole().chunked().held_at(1000);
        serve_after(&origin, "/a", first, &file);
        let node = Front::start_with(&origin, |_, route| route.max_object = Some(1 << 20));
        let [stopped, reading] = [(); 2].map(|()| node.open("GET", "/a", &[]));
        assert_eq!(origin.lines(), ["GET /a"]);
        hold.release();
        assert!(reading.rest().unwrap() == file.body, "other bytes");
        assert!(stopped.rest().unwrap() == file.body, "other bytes");
        assert_eq!(node.keys(), [""; 0]);
    };
    // Side by side, because the node waits some seconds for a reader whose body has no validator.
    thread::scope(|scope| {
        scope.spawn(|| check(file.with_fields(&[FRESH, TAG])));
        check(file.with_fields(&[FRESH]));
    });
}

#[test]
fn more_misses_at_a_time_than_the_cache_holds_all_arrive() {
    let origin = Origin::start();
    let file = File::new(7, 12 * MIB, &[FRESH]);
    let (reply, hold) = file.whole().held_at(MIB);
    origin.otherwise(move |_| reply.clone());
    let node = Front::start(&origin);
    let readers: Vec<_> =
        (0..8).map(|number| node.open("GET", &format!("/{number}"), &[])).collect();
    hold.release();
    for reader in readers {
        assert!(reader.rest().unwrap() == file.body, "other bytes");
    }
}
