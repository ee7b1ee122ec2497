//! Many clients that ask for the same response cause one request, and are served while it arrives.
#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test stops at the first surprise")]
use std::thread;

use straightway_testing::wait_until;

use crate::origins::{Front, Incoming, Origin, Reply};
use crate::process::Node;
use crate::support::pattern;

const FRESH: &str = "cache-control: max-age=3600";
const MIB: usize = 1 << 20;

/// Lets `clients` clients do the same at once, and returns the result of each.
fn at_once<T: Send>(clients: usize, act: impl Fn() -> T + Sync) -> Vec<T> {
    thread::scope(|scope| {
        let acting: Vec<_> = (0..clients).map(|_| scope.spawn(&act)).collect();
        acting.into_iter().map(|client| client.join().unwrap()).collect()
    })
}

#[test]
fn a_hundred_clients_cause_one_request_and_read_while_it_arrives() {
    let origin = Origin::start();
    let body = pattern(1, MIB);
    let half = MIB / 2;
    let (reply, hold) = Reply::ok(body.clone()).with(FRESH).held_at(half);
    origin.answers("/a", [reply.with("set-cookie: id=1")]);
    let node = Front::start(&origin);
    let clients: Vec<Incoming> = at_once(100, || {
        let mut client = node.open("GET", "/a", &[]);
        assert!(client.next(half) == body[..half], "other bytes");
        client
    });
    hold.release();
    let cookies = clients.iter().filter(|client| client.head.header("set-cookie").is_some());
    assert!(cookies.count() <= 1, "one client's cookie was given to others");
    for client in clients {
        assert!(client.rest().unwrap() == body[half..], "other bytes");
    }
    assert_eq!(origin.lines(), ["GET /a"]);
}

/// Bytes that a node copies while it fetches and stores `reply`, which has this body.
fn copies_of_a_miss(reply: Reply, body: &[u8]) -> u64 {
    let origin = Origin::start();
    origin.answers("/a", [reply.with(FRESH)]);
    let dir = tempfile::tempdir().unwrap();
    let arguments = ["--size", "64MiB", "--origin", &origin.url()];
    // A process of its own, because it counts for all its nodes together.
    let node = Node::start(&dir.path().join("copies.cache"), &arguments);
    let get = || Incoming::open(node.data, "GET", "/a", &[]).and_then(Incoming::rest).unwrap();
    assert!(get() == body, "other bytes");
    wait_until("it is stored", || node.stats()["cache"]["objects"] == 1);
    let copies = &node.stats()["copies"];
    // One for each of 16 chunks, and the stamp of each of 6 parts.
    assert_eq!(copies["checksums"], (16 + 6) * 4, "{copies}");
    assert_eq!((&copies["small_read"], &copies["gather"]), (&0.into(), &0.into()), "{copies}");
    assert!(get() == body, "other bytes are stored");
    assert_eq!(origin.lines(), ["GET /a"]);
    copies["ingest"].as_u64().unwrap()
}

/// As much as stays in memory for slower clients, which read the rest from the disk. It ends 1,000 bytes into a block.
const IN_MEMORY: usize = MIB - 4096 + 1000;

#[test]
fn a_miss_copies_only_the_bytes_beside_the_head_and_the_checksums() {
    let body = pattern(4, IN_MEMORY);
    let copied = copies_of_a_miss(Reply::ok(body.clone()), &body);
    // hyper reads 8 KiB with the head, or up to 16 KiB after it.
    assert!((1000..=1000 + 16 * 1024).contains(&copied), "{copied}");
}

#[test]
fn a_miss_of_unknown_length_copies_each_byte_once() {
    let body = pattern(4, IN_MEMORY);
    assert_eq!(
        copies_of_a_miss(Reply::ok(body.clone()).chunked(), &body),
        body.len() as u64 + 1000
    );
}

#[test]
fn clients_that_wait_for_the_head_are_answered_together() {
    let origin = Origin::start();
    let (reply, hold) = Reply::ok("body").with(FRESH).held();
    origin.answers("/a", [reply]);
    let node = Front::start(&origin);
    thread::scope(|scope| {
        let clients = scope.spawn(|| at_once(20, || node.get("/a", &[]).body));
        origin.wait_for("/a", |asked| !asked.is_empty());
        hold.release();
        assert_eq!(clients.join().unwrap(), vec![b"body".to_vec(); 20]);
    });
    assert_eq!(origin.lines(), ["GET /a"]);
}

#[test]
fn a_client_that_leaves_does_not_end_the_fill() {
    let origin = Origin::start();
    let body = pattern(2, 12 * MIB);
    let (reply, hold) = Reply::ok(body.clone()).with(FRESH).held_at(8 * MIB);
    origin.answers("/a", [reply]);
    let node = Front::start(&origin);
    let mut client = node.open("GET", "/a", &[]);
    client.next(8 * MIB);
    drop(client);
    hold.release();
    origin.wait_for("/a", |asked| asked[0].answered == Some(true));
    assert!(node.hit("/a", &[]).body == body, "other bytes");
    assert_eq!(origin.lines(), ["GET /a"]);
}

#[test]
fn a_slow_client_does_not_slow_the_others() {
    let origin = Origin::start();
    // More than the sockets between the node and a client can hold.
    let body = pattern(3, 40 * MIB);
    origin.answers("/a", [Reply::ok(body.clone()).with(FRESH).with("etag: \"v1\"")]);
    let node = Front::start_with(&origin, |settings, _| settings.size = 256 << 20);
    let mut slow = node.open("GET", "/a", &[]);
    assert!(slow.next(1000) == body[..1000], "other bytes");
    assert!(node.get("/a", &[]).body == body, "other bytes");
    assert!(node.hit("/a", &[]).body == body, "other bytes");
    assert!(slow.rest().unwrap() == body[1000..], "other bytes");
    assert_eq!(origin.lines(), ["GET /a"]);
}

/// The origin answers none of the further requests until it has all of them: it would wait for ever if they came one by one.
#[test]
fn clients_that_cannot_share_a_response_are_released_together() {
    const CLIENTS: usize = 20;
    let private = Reply::ok("own").with("cache-control: private");
    let refusal = Reply::status(403).with("cache-control: no-store");
    for (reply, status, fields) in
        [(private, 200, &[][..]), (refusal, 403, &["authorization: Basic YTpi"])]
    {
        let origin = Origin::start();
        let (first, first_head) = reply.clone().held();
        let (others, other_heads) = reply.held();
        origin.answers("/a", [first, others]);
        let node = Front::start(&origin);
        thread::scope(|scope| {
            let clients = scope.spawn(|| at_once(CLIENTS, || node.get("/a", fields).status));
            origin.wait_for("/a", |asked| !asked.is_empty());
            first_head.release();
            origin.wait_for("/a", |asked| asked.len() == CLIENTS);
            other_heads.release();
            assert_eq!(clients.join().unwrap(), [status; CLIENTS]);
        });
    }
}

/// As above, but the clients ask whether a stored response is still right.
#[test]
fn clients_that_are_refused_a_stored_response_are_released_together() {
    const CLIENTS: usize = 20;
    for status in [401, 403, 503] {
        let origin = Origin::start();
        let (first, first_head) = Reply::status(status).held();
        let (others, other_heads) = Reply::status(status).held();
        origin.answers("/a", [stale_for_all(), first, others]);
        let node = Front::start(&origin);
        node.keep(&origin, "/a");
        thread::scope(|scope| {
            let ask = || node.get("/a", &["authorization: Basic YTpi"]).status;
            let clients = scope.spawn(move || at_once(CLIENTS, ask));
            origin.wait_for("/a", |asked| asked.len() == 2);
            first_head.release();
            origin.wait_for("/a", |asked| asked.len() == 1 + CLIENTS);
            other_heads.release();
            assert_eq!(clients.join().unwrap(), [status; CLIENTS]);
        });
    }
}

#[test]
fn a_failure_of_the_origin_does_not_make_refused_clients_wait_for_each_other() {
    const CLIENTS: usize = 5;
    let origin = Origin::start();
    let stale = Reply::ok("old").with("age: 3700").with("etag: \"1\"");
    let stale = stale.with("cache-control: public, max-age=3600, stale-if-error=3600");
    let (refusals, heads) = Reply::status(403).held();
    origin.answers("/a", [stale, Reply::status(403), Reply::status(503), refusals]);
    let node = Front::start(&origin);
    node.keep(&origin, "/a");
    let ask = || node.get("/a", &["authorization: Basic YTpi"]).status;
    assert_eq!([ask(), ask()], [403, 200]);
    thread::scope(|scope| {
        let clients = scope.spawn(|| at_once(CLIENTS, ask));
        origin.wait_for("/a", |asked| asked.len() == 3 + CLIENTS);
        heads.release();
        assert_eq!(clients.join().unwrap(), [403; CLIENTS]);
    });
}

/// Clients with credentials may use it, but the origin has to be asked first.
fn stale_for_all() -> Reply {
    let stale = Reply::ok("old").with("age: 3700").with("etag: \"1\"");
    stale.with("cache-control: public, max-age=3600, must-revalidate")
}

#[test]
fn a_refused_client_does_not_keep_others_from_the_cache() {
    let fresh = "cache-control: public, max-age=3600";
    for (reply, body) in [
        (Reply::status(304).with(fresh).with("etag: \"1\""), b"old"),
        (Reply::ok("new").with(fresh).with("etag: \"2\""), b"new"),
    ] {
        let origin = Origin::start();
        origin.decides("/a", move |asked| match asked.field("authorization") {
            None => stale_for_all(),
            Some("Basic YTpi") => Reply::status(403),
            Some(_) => reply.clone(),
        });
        let node = Front::start(&origin);
        node.keep(&origin, "/a");
        assert_eq!(node.get("/a", &["authorization: Basic YTpi"]).status, 403);
        let accepted = "authorization: Basic YTpj";
        assert_eq!(node.get("/a", &[accepted]).body, body);
        assert_eq!(node.hit("/a", &[accepted]).body, body);
    }
}

/// A client can keep its own response out of the cache, but not have everyone else ask the origin.
#[test]
fn a_client_that_forbids_storing_does_not_scatter_the_others() {
    for field in ["cache-control: no-store", "authorization: Basic YTpi"] {
        let origin = Origin::start();
        let (reply, hold) = Reply::ok("body").with(FRESH).held();
        origin.decides("/a", move |asked| match asked.field("x-own") {
            Some(_) => reply.clone(),
            None => Reply::ok("body").with(FRESH),
        });
        let node = Front::start(&origin);
        thread::scope(|scope| {
            scope.spawn(|| node.get("/a", &[field, "x-own: 1"]));
            origin.wait_for("/a", |asked| !asked.is_empty());
            let clients = scope.spawn(|| at_once(20, || node.get("/a", &[]).body));
            hold.release();
            assert_eq!(clients.join().unwrap(), vec![b"body".to_vec(); 20]);
        });
        assert_eq!(at_once(20, || node.get("/a", &[]).body).len(), 20);
        assert_eq!(origin.lines().len(), 2, "{field}");
    }
}

/// There, the request asks whether the stored response has changed, so it is not sent apart from the others.
#[test]
fn a_client_that_forbids_storing_a_change_does_not_scatter_the_others() {
    let origin = Origin::start();
    let (reply, hold) = Reply::ok("new").with(FRESH).held();
    let replies = [Reply::ok("old").with(FRESH).with("age: 3700").with("etag: \"1\""), reply];
    origin.answers("/a", replies);
    let node = Front::start(&origin);
    node.get("/a", &[]);
    thread::scope(|scope| {
        scope.spawn(|| node.get("/a", &["cache-control: no-store"]));
        origin.wait_for("/a", |asked| asked.len() == 2);
        let clients = scope.spawn(|| at_once(20, || node.get("/a", &[]).body));
        hold.release();
        assert_eq!(clients.join().unwrap(), vec![b"new".to_vec(); 20]);
    });
    assert_eq!(origin.asked("/a").len(), 3);
}

/// The first 304 is for one client. The others get theirs from the whole response, which is stored.
#[test]
fn clients_that_have_a_response_already_cause_one_transfer() {
    let origin = Origin::start();
    let node = Front::start(&origin);
    let known = "if-none-match: \"1\"";
    let ask_together = |target: &str| {
        let (unchanged, hold) = Reply::status(304).with(FRESH).with("etag: \"1\"").held();
        origin.decides(target, move |asked| match asked.field("if-none-match") {
            Some(_) => unchanged.clone(),
            None => Reply::ok("body").with(FRESH).with("etag: \"1\""),
        });
        thread::scope(|scope| {
            let clients = scope.spawn(|| at_once(20, || node.get(target, &[known]).status));
            origin.wait_for(target, |asked| !asked.is_empty());
            hold.release();
            assert_eq!(clients.join().unwrap(), [304; 20]);
        });
        origin.asked(target).len() == 2 && node.hit(target, &[]).body == b"body"
    };
    // None of the others may have waited yet when the first one is answered.
    let mut targets = (0..).map(|number| format!("/{number}"));
    wait_until("one transfer", || ask_together(&targets.next().unwrap()));
}

/// The node asks without conditions for the clients that wait, and gets another 304.
#[test]
fn an_origin_that_answers_304_to_everything_is_asked_at_most_twice_for_each_client() {
    const CLIENTS: usize = 20;
    let origin = Origin::start();
    let node = Front::start(&origin);
    let ask_together = |target: &str| {
        let (unchanged, hold) = Reply::status(304).with("etag: \"1\"").held();
        origin.answers(target, [unchanged]);
        thread::scope(|scope| {
            let ask = || node.get(target, &["if-none-match: \"1\""]).status;
            let clients = scope.spawn(move || at_once(CLIENTS, ask));
            origin.wait_for(target, |asked| !asked.is_empty());
            hold.release();
            assert_eq!(clients.join().unwrap(), [304; CLIENTS]);
        });
        let asked = origin.asked(target);
        assert!(asked.len() <= 2 * CLIENTS, "{} requests", asked.len());
        asked.iter().any(|asked| asked.field("if-none-match").is_none())
    };
    // None of the others may have waited yet when the first one is answered.
    let mut targets = (0..).map(|number| format!("/{number}"));
    wait_until("a request without conditions", || ask_together(&targets.next().unwrap()));
}

/// Nothing tells the versions of these parts apart, so they cannot be stored.
#[test]
fn a_range_that_cannot_be_stored_does_not_scatter_the_others() {
    for is_first in [true, false] {
        let origin = Origin::start();
        let part = || Reply::part("bo").with(FRESH).with("content-range: bytes 0-1/*");
        let (slow, hold) = part().held();
        origin.decides("/a", move |asked| match (asked.field("range"), asked.field("x-slow")) {
            (None, _) => Reply::ok("body").with(FRESH),
            (_, None) => part(),
            _ => slow.clone(),
        });
        let node = Front::start(&origin);
        let range = "range: bytes=0-1";
        if !is_first {
            assert_eq!(node.get("/a", &[range]).body, b"bo");
        }
        let before = origin.lines().len();
        thread::scope(|scope| {
            let ranged = scope.spawn(|| node.get("/a", &[range, "x-slow: 1"]).body);
            origin.wait_for("/a", |asked| asked.len() > before);
            let clients = scope.spawn(|| at_once(20, || node.get("/a", &[]).body));
            if !is_first {
                // The node knows by now that they need not wait for the range.
                origin.wait_for("/a", |asked| asked.iter().any(|a| a.field("range").is_none()));
            }
            hold.release();
            assert_eq!(clients.join().unwrap(), vec![b"body".to_vec(); 20]);
            assert_eq!(ranged.join().unwrap(), b"bo");
        });
        let asked = origin.asked("/a");
        assert_eq!(asked.iter().filter(|asked| asked.field("range").is_none()).count(), 1);
    }
}

#[test]
fn clients_of_other_variants_do_not_join() {
    let origin = Origin::start();
    let (reply, hold) = Reply::ok("en, whole").with(FRESH).with("vary: accept-language").held_at(2);
    let german = Reply::ok("de").with(FRESH).with("vary: accept-language");
    origin.decides("/a", move |asked| match asked.field("accept-language") {
        Some("en") => reply.clone(),
        _ => german.clone(),
    });
    let node = Front::start(&origin);
    let mut english = node.open("GET", "/a", &["accept-language: en"]);
    assert_eq!(english.next(2), b"en");
    assert_eq!(node.get("/a", &["accept-language: de"]).body, b"de");
    hold.release();
    assert_eq!(english.rest().unwrap(), b", whole");
}

#[test]
fn one_validation_serves_all_waiting_clients() {
    let origin = Origin::start();
    let stale = Reply::ok("body").with(FRESH).with("age: 3700").with("etag: \"v1\"");
    let (unchanged, hold) = Reply::status(304).with(FRESH).with("etag: \"v1\"").held();
    origin.answers("/a", [stale, unchanged]);
    let node = Front::start(&origin);
    node.get("/a", &[]);
    thread::scope(|scope| {
        let clients = scope.spawn(|| at_once(20, || node.get("/a", &[]).body));
        origin.wait_for("/a", |asked| asked.len() == 2);
        hold.release();
        assert_eq!(clients.join().unwrap(), vec![b"body".to_vec(); 20]);
    });
    assert_eq!(origin.asked("/a").len(), 2);
}
