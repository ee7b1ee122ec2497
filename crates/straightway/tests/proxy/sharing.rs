//! Which clients get a response, or a field of it, that was fetched for another client.
use std::io::{Read as _, Write as _};
use std::sync::atomic::{AtomicBool, Ordering};

use crate::origins::{Asked, Front, Origin, PATIENCE, Reply};
use crate::process::{Answer, Client};
use crate::ranges::{DATE, FRESH, File, SLICE, TAG, large_node};

/// The names of fields by which origins recognize a user.
const CREDENTIALS: [&str; 6] =
    ["cookie", "authorization", "x-api-key", "x-auth-user", "private-token", "x-client-secret"];

/// A request that has been sent, and whose response is still to be read.
pub(crate) struct Pending(Client);

impl Pending {
    pub(crate) fn send(node: &Front, target: &str, fields: &[&str]) -> Self {
        let mut client = Client::connect_within(node.address(), PATIENCE).unwrap();
        let request = format!("GET {target} HTTP/1.1");
        let head = [&[request.as_str(), "host: node.example"], fields].concat().join("\r\n");
        client.stream.get_mut().write_all((head + "\r\n\r\n").as_bytes()).unwrap();
        // The node has one network thread, which has begun the first request by the time that it answers this one.
        node.get("/unknown", &["cache-control: only-if-cached"]);
        Self(client)
    }

    /// The response, which must have a length.
    pub(crate) fn answer(mut self) -> Answer {
        let mut answer = self.0.head().unwrap();
        answer.body = vec![0; answer.header("content-length").unwrap().parse().unwrap()];
        self.0.stream.read_exact(&mut answer.body).unwrap();
        answer
    }
}

pub(crate) fn text(answer: &Answer) -> &str {
    std::str::from_utf8(&answer.body).unwrap()
}

fn user(asked: &Asked) -> String {
    CREDENTIALS.iter().find_map(|name| asked.field(name)).unwrap_or("guest").to_owned()
}

fn cookies(answer: &Answer) -> Vec<&str> {
    let cookies = answer.headers.iter().filter(|(name, _)| name.eq_ignore_ascii_case("set-cookie"));
    cookies.map(|(_, value)| value.as_str()).collect()
}

#[test]
fn a_guessed_lifetime_shares_only_what_was_fetched_without_credentials() {
    let origin = Origin::start();
    origin.otherwise(|asked| Reply::ok(user(asked)).with(DATE));
    let node = Front::start(&origin);
    for name in CREDENTIALS {
        let target = format!("/{name}");
        for user in ["ann", "bob"] {
            assert_eq!(text(&node.get(&target, &[&format!("{name}: {user}")])), user, "{name}");
        }
        assert_eq!(text(&node.keep(&origin, &target)), "guest", "{name}");
        assert_eq!(text(&node.hit(&target, &[])), "guest", "{name}");
    }
}

#[test]
fn a_stated_lifetime_shares_what_was_fetched_with_a_cookie_or_key() {
    let origin = Origin::start();
    origin.otherwise(|_| Reply::ok("for all").with(FRESH));
    let node = Front::start(&origin);
    for (target, field) in [("/cookie", "cookie: ann"), ("/key", "x-api-key: ann")] {
        node.get(target, &[field]);
        assert_eq!(text(&node.hit(target, &[])), "for all");
    }
}

#[test]
fn a_response_that_is_never_fresh_is_not_for_other_users_that_wait_for_it() {
    let origin = Origin::start();
    let node = Front::start(&origin);
    let mut targets = (0..).map(|number| format!("/{number}"));
    for rule in ["cache-control: no-cache", "cache-control: max-age=0", "x-lifetime: none"] {
        for first in ["cookie: ann", "x-api-key: ann", "x-user: guest"] {
            for is_stored in [false, true] {
                let target = targets.next().unwrap();
                let page = move |name: &str, asked: &Asked| {
                    let tag = format!("\"{name}\"");
                    let is_same = asked.field("if-none-match") == Some(&tag);
                    let reply =
                        if is_same { Reply::status(304) } else { Reply::ok(name.to_owned()) };
                    reply.with(rule).with(format!("etag: {tag}"))
                };
                origin.decides(&target, move |asked| page(&user(asked), asked));
                if is_stored {
                    node.get(&target, &[first]);
                }
                let (release, gate) = std::sync::mpsc::channel::<()>();
                let gate = std::sync::Mutex::new(gate);
                origin.decides(&target, move |asked| {
                    let _released = gate.lock().unwrap().recv();
                    page(&user(asked), asked)
                });
                let clients = [first, "cookie: bob", "x-api-key: eve", "x-user: guest"]
                    .map(|field| (field, Pending::send(&node, &target, &[field])));
                drop(release);
                for (field, client) in clients {
                    let value = field.split_once(": ").unwrap().1;
                    assert_eq!(text(&client.answer()), value, "{rule}, {first}, {is_stored}");
                }
            }
        }
    }
}

#[test]
fn a_response_that_is_never_fresh_is_not_for_other_users_while_its_body_arrives() {
    let origin = Origin::start();
    let page = |name| Reply::ok(name).with("cache-control: no-cache").with(TAG);
    let (first, hold) = page("ann").held_at(1);
    origin.answers("/a", [first, page("bob")]);
    let node = Front::start(&origin);
    let ann = node.open("GET", "/a", &["x-api-key: ann"]);
    let bob = Pending::send(&node, "/a", &["x-api-key: bob"]);
    hold.release();
    assert_eq!(text(&bob.answer()), "bob");
    assert_eq!(ann.rest().unwrap(), b"ann");
}

#[test]
fn an_outage_gives_no_client_the_page_of_another_user() {
    let mut origin = Origin::start();
    let node = Front::start(&origin);
    let cases = [
        ("cache-control: max-age=0", "cookie: ann", "x-user: guest", false),
        ("cache-control: max-age=0", "x-api-key: ann", "x-api-key: bob", false),
        ("cache-control: max-age=0", "x-user: guest", "cookie: bob", false),
        ("cache-control: no-cache", "x-user: guest", "x-user: guest", false),
        ("x-lifetime: none", "x-api-key: ann", "x-user: guest", false),
        ("x-lifetime: none", "x-user: guest", "x-user: guest", true),
        ("cache-control: max-age=0, stale-if-error=600", "cookie: ann", "cookie: bob", true),
    ];
    for (number, (rule, first, ..)) in cases.iter().enumerate() {
        let target = format!("/{number}");
        origin.answers(&target, [Reply::ok("page").with(*rule).with(TAG)]);
        node.get(&target, &[first]);
        if !first.contains("ann") || rule.contains("stale") {
            node.keep(&origin, &target);
        }
    }
    // The node itself answers 504 if the origin is down.
    for status in [429, 503, 504] {
        if status == 504 {
            origin.stop();
        }
        for (number, case @ (_, _, second, is_shared)) in cases.iter().enumerate() {
            let target = format!("/{number}");
            origin.answers(&target, [Reply::status(status)]);
            let answer = node.get(&target, &[second]);
            assert_eq!(text(&answer) == "page", *is_shared, "{status} {case:?}: {answer:?}");
        }
    }
}

#[test]
fn a_cookie_is_for_the_client_that_caused_the_response() {
    let origin = Origin::start();
    let public = "cache-control: public, max-age=3600";
    let signed = |reply: Reply| reply.with(public).with("set-cookie: a=1").with("set-cookie: b=2");
    origin.answers("/new", [signed(Reply::ok("body"))]);
    let stale = Reply::ok("body").with(public).with("age: 3700").with(TAG);
    origin.answers("/confirmed", [stale, signed(Reply::status(304).with(TAG).with("age: 0"))]);
    let node = Front::start(&origin);
    node.keep(&origin, "/confirmed");
    for target in ["/new", "/confirmed"] {
        assert_eq!(cookies(&node.get(target, &[])), ["a=1", "b=2"], "{target}");
        // Later hits come from the hot table.
        for _ in 0..4 {
            assert_eq!(cookies(&node.hit(target, &[])), [""; 0], "{target}");
        }
    }
}

#[test]
fn the_cookie_of_a_slice_is_for_the_client_that_caused_it() {
    let origin = Origin::start();
    let file = File::new(1, SLICE + 1000, &["cache-control: public, max-age=3600", TAG]);
    origin.decides("/a", move |asked| {
        file.reply(asked).with(format!("set-cookie: user={}", user(asked)))
    });
    let node = large_node(&origin);
    for (name, first) in [("ann", 10), ("bob", SLICE + 10)] {
        let range = format!("range: bytes={first}-{}", first + 9);
        let answer = node.get("/a", &[&range, &format!("cookie: {name}")]);
        assert_eq!(cookies(&answer), [format!("user={name}")]);
        assert_eq!(cookies(&node.hit("/a", &[&range])), [""; 0]);
    }
    assert_eq!(cookies(&node.hit("/a", &[])), [""; 0]);
}

#[test]
fn the_cookie_of_a_slice_that_is_discarded_reaches_its_client() {
    let origin = Origin::start();
    let node = large_node(&origin);
    let file = File::new(1, SLICE + 1000, &[FRESH, TAG]);
    let changed = file.with_fields(&[FRESH, "etag: \"2\""]);
    let private = file.with_fields(&["cache-control: private", TAG]);
    for (target, next) in [("/changed", changed), ("/private", private)] {
        file.serve(&origin, target);
        file.check(&node, target, "0-9", &[]);
        node.hit(target, &["range: bytes=0-9"]);
        let is_first = AtomicBool::new(true);
        origin.decides(target, move |asked| {
            let reply = next.reply(asked).with("set-cookie: each=1");
            let is_first = is_first.swap(false, Ordering::Relaxed);
            if is_first { reply.with("set-cookie: once=1") } else { reply }
        });
        let answer = file.check(&node, target, &format!("{SLICE}-"), &[]);
        assert_eq!(cookies(&answer), ["each=1", "once=1"], "{target}");
        assert!(!cookies(&file.check(&node, target, "0-9", &[])).contains(&"once=1"), "{target}");
    }
}

#[test]
fn the_fields_of_a_personal_304_reach_no_other_client() {
    let origin = Origin::start();
    let node = Front::start(&origin);
    for (target, field, rule) in [
        ("/private", "cookie: ann", "cache-control: private, max-age=3600"),
        ("/no-store", "x-api-key: ann", "cache-control: no-store, max-age=3600"),
        ("/authorized", "authorization: ann", FRESH),
    ] {
        let stale = Reply::ok("body").with("cache-control: public, max-age=0").with(TAG);
        let personal = Reply::status(304).with(TAG).with(rule).with("x-user: ann");
        origin.answers(target, [stale.clone(), personal, stale]);
        node.keep(&origin, target);
        let personal = node.get(target, &[field]);
        assert_eq!((text(&personal), personal.header("x-user")), ("body", Some("ann")), "{target}");
        let other = node.get(target, &[]);
        assert_eq!((text(&other), other.header("x-user")), ("body", None), "{target}");
        assert_eq!(origin.asked(target).len(), 3, "{target}");
    }
}

#[test]
fn responses_are_told_apart_by_what_a_trusted_proxy_reports() {
    let origin = Origin::start();
    let echo = |name| move |asked: &Asked| Reply::ok(asked.field(name).unwrap().to_owned());
    let scheme = echo("x-forwarded-proto");
    let address = echo("x-forwarded-for");
    origin.decides("/plain", move |asked| scheme(asked).with(FRESH));
    origin.decides("/varied", move |asked| scheme(asked).with(FRESH).with("vary: accept"));
    origin
        .decides("/named", move |asked| scheme(asked).with(FRESH).with("vary: x-forwarded-proto"));
    origin.decides("/own", move |asked| address(asked).with(FRESH).with("vary: x-forwarded-for"));
    let node = Front::start_more(&origin, |_, more| more.trust_proxy.extend("127.0.0.1".parse()));
    for (target, name, values) in [
        ("/plain", "x-forwarded-proto", ["http", "https"]),
        ("/varied", "x-forwarded-proto", ["https", "http"]),
        ("/named", "x-forwarded-proto", ["http", "https"]),
        ("/own", "x-forwarded-for", ["192.0.2.1", "192.0.2.2"]),
    ] {
        for value in values.repeat(3) {
            let field = format!("{name}: {value}");
            assert_eq!(text(&node.get(target, &[&field])), value, "{target}");
            // Repeated hits come from the hot table.
            for _ in 0..3 {
                assert_eq!(text(&node.hit(target, &[&field])), value, "{target}");
            }
        }
        // A response that was stored before the other scheme was seen may be fetched again.
        assert!(origin.asked(target).len() <= 3, "{target}: the copies replace each other");
    }
}

#[test]
fn responses_are_still_stored_after_the_origin_has_changed_its_vary() {
    let origin = Origin::start();
    let node = Front::start(&origin);
    let steps =
        [("1", "vary: x-a"), ("2", "vary: x-a, x-b"), ("3", "vary: x-a"), ("4", "x-vary: no")];
    for (value, vary) in steps {
        origin.answers("/a", [Reply::ok(value).with(FRESH).with(vary)]);
        let field = format!("x-a: {value}");
        node.get("/a", &[&field]);
        for _ in 0..3 {
            assert_eq!(text(&node.hit("/a", &[&field])), value, "{vary}");
        }
    }
    for (value, _) in steps {
        assert_eq!(text(&node.hit("/a", &[&format!("x-a: {value}")])), value);
    }
    assert_eq!(node.request("PURGE", "/a", &[]).status, 200);
    assert_eq!(text(&node.get("/a", &["x-a: 1"])), "4");
}

#[test]
fn clients_without_credentials_share_a_request_after_waiting_for_a_personal_response() {
    let origin = Origin::start();
    let (personal, hold) = Reply::ok("ann").with(FRESH).held();
    origin.answers("/a", [personal, Reply::ok("guest").with(FRESH)]);
    let node = Front::start(&origin);
    let ann = Pending::send(&node, "/a", &["authorization: ann"]);
    origin.wait_for("/a", |asked| !asked.is_empty());
    let guests = [(); 10].map(|()| Pending::send(&node, "/a", &[]));
    hold.release();
    assert_eq!(text(&ann.answer()), "ann");
    for guest in guests {
        assert_eq!(text(&guest.answer()), "guest");
    }
    assert_eq!(origin.lines().len(), 2);
}
