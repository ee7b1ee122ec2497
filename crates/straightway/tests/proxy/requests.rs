//! Requests that the node refuses or changes before an origin sees them (SECURITY.md).
#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test stops at the first surprise")]
use std::io::Write;

use straightway::config::settings::HostPattern;

use crate::origins::{Front, Origin, Reply};
use crate::process::Client;

const FRESH: &str = "cache-control: max-age=3600";

/// An origin that tells in its body what it was asked, and a node in front of it.
fn echo() -> (Origin, Front) {
    let origin = Origin::start();
    origin.otherwise(|asked| {
        Reply::ok(format!("{} {}", asked.method, asked.target)).with("cache-control: no-store")
    });
    let node = Front::start(&origin);
    (origin, node)
}

#[test]
fn ambiguous_requests_are_refused_before_the_origin_sees_them() {
    let (origin, node) = echo();
    let refused = [
        (400, "GET /a HTTP/1.1\r\n\r\n"),
        (400, "GET /a HTTP/1.1\r\nhost: a\r\nhost: b\r\n\r\n"),
        (400, "GET /a HTTP/1.1\r\nhost: a/b@c\r\n\r\n"),
        (400, "POST /a HTTP/1.1\r\nhost: a\r\ncontent-length: 1\r\ncontent-length: 2\r\n\r\nx"),
        (400, "POST /a HTTP/1.1\r\nhost: a\r\ncontent-length: 4, 4\r\n\r\ndata"),
        (400, "POST /a HTTP/1.1\r\nhost: a\r\ncontent-length: +4\r\n\r\ndata"),
        (400, "POST /a HTTP/1.0\r\ntransfer-encoding: chunked\r\n\r\n0\r\n\r\n"),
        (400, "POST /a HTTP/1.1\r\nhost: a\r\ntransfer-encoding: chunked, gzip\r\n\r\n"),
        (501, "POST /a HTTP/1.1\r\nhost: a\r\ntransfer-encoding: gzip, chunked\r\n\r\n0\r\n\r\n"),
        (
            501,
            "POST /a HTTP/1.1\r\nhost: a\r\ntransfer-encoding: chunked, chunked\r\n\r\n0\r\n\r\n",
        ),
        (400, "GET /a HTTP/1.1\r\nhost: a\r\nx : 1\r\n\r\n"),
        (400, "GET /a HTTP/1.1\r\nhost: a\r\nx: 1\r\n 2\r\n\r\n"),
        (400, "GET /a HTTP/1.1\r\nhost: a\r\nx: 1\0\r\n\r\n"),
        (400, "GET /a HTTP/1.1\r\nhost: a\r\nx: 1\r2\r\n\r\n"),
        (501, "CONNECT a:80 HTTP/1.1\r\nhost: a:80\r\n\r\n"),
    ];
    let answered =
        refused.map(|(_, request)| (node.try_raw(request).map(|a| a.status).ok(), request));
    assert_eq!(answered, refused.map(|(status, request)| (Some(status), request)));
    assert_eq!(origin.lines(), Vec::<String>::new());
}

/// The length is the lie here: a front that believed it would take the rest of the body for a request (RFC 9112 §6.1).
#[test]
fn a_request_with_two_framings_is_refused_or_has_one_behind_the_node() {
    let (origin, node) = echo();
    let body = "28\r\nGET /smuggled HTTP/1.1\r\nhost: a\r\nx: 0123\r\n0\r\n\r\n";
    for fields in [
        "content-length: 4\r\ntransfer-encoding: chunked",
        "transfer-encoding: chunked\r\ncontent-length: 4",
    ] {
        let answer = node.raw(format!("POST /a HTTP/1.1\r\nhost: a\r\n{fields}\r\n\r\n{body}"));
        for asked in origin.asked("/a") {
            let length = asked.field("content-length").map(|length| length.parse().unwrap());
            assert!(
                asked.complete && length.is_none_or(|length: usize| length == asked.body.len())
            );
        }
        assert!(matches!(answer.status, 200 | 400), "{answer:?}");
    }
    assert!(!origin.lines().iter().any(|line| line.contains("smuggled")), "{:?}", origin.lines());
}

#[test]
fn an_upload_that_breaks_off_is_not_ended_well() {
    let (origin, node) = echo();
    for (target, broken) in [
        ("/size", "3\r\nabc\r\nxyz\r\n"),
        ("/overflow", "3\r\nabc\r\nfffffffffffffffff\r\n"),
        ("/end", "3\r\nabc\r\n"),
        ("/extension", "3;a\nb\r\nabc\r\n"),
    ] {
        let mut client = Client::connect(node.address()).unwrap();
        let head =
            format!("POST {target} HTTP/1.1\r\nhost: a\r\ntransfer-encoding: chunked\r\n\r\n");
        let socket = client.stream.get_mut();
        socket.write_all((head + broken).as_bytes()).unwrap();
        socket.shutdown(std::net::Shutdown::Write).unwrap();
        // An error, or no answer at all.
        assert!(client.head().map_or(true, |answer| answer.status >= 400), "{target}");
        for asked in origin.asked(target) {
            assert!(!asked.complete, "{target}: the origin took {:?} for whole", asked.body);
        }
    }
}

#[test]
fn targets_reach_the_origin_unchanged() {
    let (origin, node) = echo();
    let targets =
        ["/x/..\\..%2f../a", "//b/a", "/a/./b/../c", "/%00", "/a;b=c?d=%20&&", "/a?x=//", "/ü"];
    for target in targets {
        assert_eq!(node.get(target, &[]).status, 200, "{target}");
    }
    assert_eq!(origin.lines(), targets.map(|target| format!("GET {target}")));
}

#[test]
fn fields_that_steer_an_origin_are_not_taken_from_clients() {
    let (origin, node) = echo();
    let sent = [
        "x-forwarded-host: evil.example",
        "x-forwarded-for: evil.example",
        "x-forwarded-proto: evil.example",
        "x-forwarded-port: evil.example",
        "x-forwarded-prefix: evil.example",
        "x-forwarded-scheme: evil.example",
        "forwarded: host=evil.example",
        "x-original-url: /evil.example",
        "x-rewrite-url: /evil.example",
        "x-http-method-override: evil.example",
        "x-http-method: evil.example",
        "x-method-override: evil.example",
        "content_length: evil.example",
        "x_forwarded_host: evil.example",
        "proxy-connection: evil.example",
        "proxy-authorization: evil.example",
        "keep-alive: evil.example",
        "te: evil.example",
        "x-named: evil.example",
        "connection: x-named",
    ];
    assert_eq!(node.get("/a", &sent).status, 200);
    let asked = origin.asked("/a").remove(0);
    let taken: Vec<_> =
        asked.fields.iter().filter(|(_, value)| value.contains("evil.example")).collect();
    assert!(taken.is_empty(), "{taken:?}");
}

#[test]
fn connection_cannot_remove_what_the_message_needs() {
    let (origin, node) = echo();
    let fields = [
        "connection: host, content-length, cache-control, authorization, close",
        "authorization: Basic YTpi",
        "cache-control: no-transform",
        "content-length: 4",
    ];
    let head = format!("POST /a HTTP/1.1\r\nhost: a\r\n{}\r\n\r\ndata", fields.join("\r\n"));
    assert_eq!(node.raw(head).status, 200);
    let asked = origin.asked("/a").remove(0);
    assert_eq!(asked.field("host"), Some(origin.address.to_string().as_str()));
    assert_eq!(asked.field("authorization"), Some("Basic YTpi"));
    assert_eq!(asked.field("cache-control"), Some("no-transform"));
    assert_eq!(asked.body, b"data");
}

#[test]
fn a_loop_ends_with_508() {
    let (origin, node) = echo();
    node.get("/a", &["via: 1.1 other"]);
    let asked = origin.asked("/a").remove(0);
    let via: Vec<_> = asked.fields.iter().filter(|(name, _)| name == "via").collect();
    let [(_, other), (_, added)] = via[..] else { panic!("{via:?}") };
    assert_eq!(other, "1.1 other");
    assert_eq!(node.get("/a", &[&format!("via: 1.0 x, {added}, 1.1 y")]).status, 508);
    assert_eq!(origin.lines().len(), 1);
}

/// Only hosts with a route are reached through the node: it is no open proxy.
#[test]
fn an_absolute_target_needs_a_route_for_its_host() {
    let origin = Origin::start();
    origin.otherwise(|asked| Reply::ok(asked.target.clone()).with(FRESH));
    let node = Front::start_with(&origin, |_, route| {
        route.host = Some(HostPattern::Exact("a.example".to_owned()));
    });
    let ask = |target: &str, host: &str| {
        node.raw(format!("GET {target} HTTP/1.1\r\nhost: {host}\r\n\r\n"))
    };
    assert_eq!(ask("http://a.example/x", "b.example").body, b"/x", "the host of the target counts");
    assert_eq!(ask("/x", "A.Example:8080").body, b"/x");
    assert_eq!(ask("http://b.example/x", "a.example").status, 421);
    assert_eq!(ask("/x", "b.example").status, 404, "the node's own objects");
    assert_eq!(origin.lines(), ["GET /x"]);
}

/// Whatever a client sends beside the key, the next one gets the same response.
#[test]
fn fields_outside_the_key_do_not_change_what_is_stored() {
    let origin = Origin::start();
    origin.otherwise(|asked| {
        let field = |name: &str| asked.field(name).map_or_default(str::to_owned);
        let page = format!("{} {}", field("x-forwarded-host"), field("x-original-url"));
        Reply::ok(page).with(FRESH)
    });
    let node = Front::start(&origin);
    node.get("/a", &["x-forwarded-host: evil.example", "x-original-url: /admin"]);
    let page = node.hit("/a", &[]).body;
    assert!(!String::from_utf8(page).unwrap().contains("evil"), "the response is poisoned");
}
