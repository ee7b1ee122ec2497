//! Ranges of large responses: only the pieces that they touch are fetched, once each, and never of two versions.
#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test stops at the first surprise")]
use straightway_testing::wait_until;

use crate::failures::assert_problem;
use crate::origins::{Asked, Front, Origin, Reply, is_hit};
use crate::process::Answer;
use crate::purges::purge;
use crate::support::pattern;

const MIB: usize = 1 << 20;
/// The number of bytes that the node fetches at a time.
const PIECE: usize = 8 * MIB;

/// Serves this version of a body, or the range of it that is asked for.
fn serves(origin: &Origin, target: &str, body: &[u8], tag: &'static str) {
    let body = body.to_vec();
    origin.decides(target, move |asked| {
        let reply = match range_of(asked, tag) {
            Some((first, last)) => {
                let end = body.len().min(last + 1);
                Reply::part(body[first..end].to_vec()).with(format!(
                    "content-range: bytes {first}-{}/{}",
                    end - 1,
                    body.len()
                ))
            }
            None => Reply::ok(body.clone()),
        };
        reply.with("cache-control: max-age=3600").with(format!("etag: {tag}"))
    });
}

/// The first and the last byte that a request wants, unless it wants them of another version.
fn range_of(asked: &Asked, tag: &str) -> Option<(usize, usize)> {
    let range = asked.field("range").filter(|_| asked.field("if-range").is_none_or(|t| t == tag));
    let (first, last) = range?.strip_prefix("bytes=")?.split_once('-')?;
    Some((first.parse().unwrap(), last.parse().unwrap()))
}

/// The field that asks for `len` bytes.
fn range(first: usize, len: usize) -> String {
    format!("range: bytes={first}-{}", first + len - 1)
}

fn start(origin: &Origin) -> Front {
    Front::start_with(origin, |settings, _| settings.size = 256 << 20)
}

#[test]
fn a_range_fetches_and_keeps_the_pieces_that_it_touches() {
    let origin = Origin::start();
    let body = pattern(1, 2 * PIECE + 4 * MIB);
    serves(&origin, "/a", &body, "\"v1\"");
    let node = start(&origin);
    for (first, requests) in [(PIECE + 1000, 1), (PIECE + 2 * MIB, 1), (2 * PIECE - 10, 2)] {
        let part = node.get("/a", &[&range(first, 100)]);
        assert_eq!(part.status, 206, "{first}: {:?}", part.headers);
        assert!(part.body == body[first..first + 100], "{first}: other bytes");
        assert_eq!(origin.asked("/a").len(), requests, "{first}");
        // A short range would not wait for the rest of its piece.
        let stored = [&*range(first, 100), "cache-control: only-if-cached"];
        straightway_testing::wait_until("the piece is stored", || {
            node.get("/a", &stored).status == 206
        });
    }
    let whole = node.get("/a", &[]);
    assert_eq!(whole.status, 200, "{:?}", whole.headers);
    assert!(whole.body == body, "other bytes");
    let asked = origin.asked("/a");
    let asked: Vec<_> = asked
        .iter()
        .map(|asked| (asked.field("range").unwrap(), asked.field("if-range")))
        .collect();
    let tag = Some("\"v1\"");
    let expected = [
        ("bytes=8388608-16777215", None),
        ("bytes=16777216-20971519", tag),
        ("bytes=0-8388607", tag),
    ];
    assert_eq!(asked, expected);
    let is_told = |asked: &Asked| asked.field("x-forwarded-proto") == Some("http");
    assert!(origin.asked("/a").iter().all(is_told), "a piece may be redirected to HTTPS");
}

#[test]
fn pieces_of_two_versions_are_never_joined() {
    let origin = Origin::start();
    let [old, new] = [1, 2].map(|seed| pattern(seed, 3 * PIECE));
    serves(&origin, "/a", &old, "\"v1\"");
    let node = start(&origin);
    assert!(node.get("/a", &[&range(0, 100)]).body == old[..100], "other bytes");
    serves(&origin, "/a", &new, "\"v2\"");
    // The first piece is here or on its way, and the second one is not to be had any more.
    let part = node.get("/a", &[&range(PIECE - 100, 200)]);
    assert_eq!((part.status, part.header("etag")), (206, Some("\"v2\"")));
    assert!(part.body == new[PIECE - 100..PIECE + 100], "other bytes");
}

/// The `Cache-Status` header of a response.
fn cache_status(answer: &Answer) -> &str {
    answer.header("cache-status").unwrap()
}

#[test]
fn a_range_is_a_hit_only_if_all_its_pieces_are_here() {
    let origin = Origin::start();
    let body = pattern(3, 4 * PIECE);
    serves(&origin, "/a", &body, "\"v1\"");
    let node = start(&origin);
    let get = |first: usize, len: usize| {
        let part = node.get("/a", &[&range(first, len)]);
        assert!(part.body == body[first..first + len], "{first}: {:?}", part.headers);
        part
    };
    assert_eq!(cache_status(&get(0, 100)), "straightway; fwd=uri-miss; fwd-status=206; stored");
    let partial = "straightway; fwd=partial; stored";
    assert_eq!(cache_status(&get(PIECE, 100)), partial);
    for first in [0, PIECE] {
        node.hit("/a", &[&range(first, 100)]);
    }
    node.hit("/a", &[&range(PIECE - 10, 20)]);
    let across = range(PIECE, 2 * PIECE);
    let asked = origin.asked("/a").len();
    let unasked = node.get("/a", &["cache-control: only-if-cached", &across]);
    assert_eq!((unasked.status, origin.asked("/a").len()), (504, asked));
    assert_eq!(cache_status(&get(PIECE, 2 * PIECE)), partial);
    // The last piece is missing.
    assert_eq!(cache_status(&node.get("/a", &[])), partial);
    for first in [2 * PIECE, 3 * PIECE] {
        node.hit("/a", &[&range(first, 100)]);
    }
    let whole = node.get("/a", &["cache-control: only-if-cached"]);
    assert!(is_hit(&whole) && whole.body == body, "{:?}", whole.headers);
}

#[test]
fn a_piece_that_no_origin_sends_is_an_error_before_the_response_begins() {
    let mut origin = Origin::start();
    let body = pattern(4, 2 * PIECE);
    serves(&origin, "/a", &body, "\"v1\"");
    let node = start(&origin);
    node.get("/a", &[&range(0, 100)]);
    node.hit("/a", &[&range(0, 100)]);
    origin.stop();
    assert_problem(&node.get("/a", &[&range(PIECE, 100)]), 502);
    assert!(node.hit("/a", &[&range(0, 100)]).body == body[..100], "other bytes");
}

#[test]
fn a_piece_of_another_version_is_served_with_its_own_head() {
    let origin = Origin::start();
    let [old, new] = [5, 6].map(|seed| pattern(seed, 2 * PIECE));
    serves(&origin, "/a", &old, "\"v1\"");
    let node = start(&origin);
    node.get("/a", &[&range(0, 100)]);
    serves(&origin, "/a", &new, "\"v2\"");
    let part = node.get("/a", &[&range(PIECE, 100)]);
    assert_eq!((part.status, part.header("etag")), (206, Some("\"v2\"")));
    assert!(part.body == new[PIECE..PIECE + 100], "other bytes");
}

/// The client reads so slowly that most of the piece is on the device alone when the purge removes it.
#[test]
fn a_purge_cuts_off_no_client_that_reads_a_piece() {
    let origin = Origin::start();
    let body = pattern(7, PIECE + MIB);
    let piece = Reply::part(body[..PIECE].to_vec())
        .with(format!("content-range: bytes 0-{}/{}", PIECE - 1, body.len()))
        .with("cache-control: max-age=3600")
        .with("etag: \"v1\"");
    let (piece, hold) = piece.held_at(MIB);
    origin.answers("/a", [piece]);
    let node = start(&origin);
    let mut slow = node.open("GET", "/a", &[&range(0, PIECE)]);
    assert!(slow.next(1000) == body[..1000], "other bytes");
    hold.release();
    node.hit("/a", &[&range(0, 100)]);
    assert_eq!(purge(&node, &serde_json::json!({ "all": true })), 200);
    let rest = slow.rest();
    assert!(rest.is_ok_and(|rest| rest == body[1000..PIECE]), "the client is cut off");
    assert_eq!(origin.asked("/a").len(), 1);
}

#[test]
fn a_slice_that_was_fetched_ahead_is_not_read_back_from_the_cache() {
    let origin = Origin::start();
    let body = pattern(1, 3 * PIECE);
    let slice = |start: usize| {
        Reply::part(body[start..start + PIECE].to_vec())
            .with(format!("content-range: bytes {start}-{}/{}", start + PIECE - 1, body.len()))
            .with("cache-control: max-age=3600")
            .with("etag: \"v1\"")
    };
    let (first, hold) = slice(0).held_at(PIECE - 5);
    origin.answers("/a", [first, slice(PIECE)]);
    let node = start(&origin);
    let client = node.open("GET", "/a", &[&range(PIECE - 10, PIECE + 10)]);
    let stats = || node.admin("/api/stats");
    wait_until("the head and the second slice are stored", || stats()["cache"]["objects"] == 2);
    hold.release();
    assert!(client.rest().unwrap() == body[PIECE - 10..2 * PIECE], "other bytes");
    let read = &stats()["zero_copy"];
    let bytes = read["mmap_bytes"].as_u64().unwrap() + read["bytes_copied"].as_u64().unwrap();
    assert!(bytes < MIB as u64, "{read}");
    assert_eq!(origin.asked("/a").len(), 2);
}
