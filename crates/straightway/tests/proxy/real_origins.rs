//! What real origins and their clients do: codings, redirects, errors, streams, signatures and queries with a body.
use std::io::{BufRead as _, BufReader, ErrorKind, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::time::Duration;

use bytes::Bytes;
use http::Request;
use http_body_util::Empty;
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use straightway_proxy::route::HostHeader;
use straightway_testing::wait_until;
use tokio::runtime::Runtime;

use crate::origins::{Asked, Front, Origin, PATIENCE, Reply, is_hit, ttl};
use crate::purges::purge;
use crate::ranges::{DATE, FRESH, File, TAG};
use crate::sharing::{Pending, text};

/// Sends the first of its `codings` that the request accepts. The body names the coding.
fn compressing(codings: &'static [&'static str]) -> impl Fn(&Asked) -> Reply {
    move |asked| {
        let accepted = asked.field("accept-encoding").unwrap_or_default();
        let is_accepted = |coding: &&str| accepted.split(", ").any(|offered| offered == *coding);
        let coding = codings.iter().copied().find(is_accepted);
        let name = coding.unwrap_or("identity");
        let tag = format!("\"{name}\"");
        let reply = match coding {
            _ if asked.field("if-none-match") == Some(&tag) => Reply::status(304),
            Some(coding) => Reply::ok(name).with(format!("content-encoding: {coding}")),
            None => Reply::ok(name),
        };
        reply.with(FRESH).with("vary: accept-encoding").with(format!("etag: {tag}"))
    }
}

#[test]
fn clients_that_would_get_the_same_coding_share_one_copy() {
    let origin = Origin::start();
    origin.otherwise(compressing(&["gzip"]));
    let node = Front::start(&origin);
    let mut lists = ["gzip", "gzip, deflate", "gzip, deflate, br", "zstd, br, deflate, gzip"];
    for target in ["/ascending", "/descending"] {
        for list in lists {
            let field = format!("accept-encoding: {list}");
            assert_eq!(text(&node.get(target, &[&field])), "gzip", "{target} {list}");
            node.hit(target, &[&field]);
        }
        for list in lists {
            node.hit(target, &[&format!("accept-encoding: {list}")]);
        }
        let asked = origin.asked(target);
        let transfers = asked.iter().filter(|asked| asked.field("if-none-match").is_none());
        assert_eq!(transfers.count(), 1, "{asked:?}");
        lists.reverse();
    }
    assert_eq!(origin.asked("/descending").len(), 1);
}

#[test]
fn a_client_gets_the_coding_that_the_origin_would_choose() {
    let origin = Origin::start();
    origin.otherwise(compressing(&["br", "gzip"]));
    let node = Front::start(&origin);
    let mut cases = [
        ("identity", "identity"),
        ("gzip", "gzip"),
        ("gzip;q=0", "identity"),
        ("gzip, br", "br"),
        ("gzip, br;q=0", "gzip"),
        ("deflate", "identity"),
        ("gzip, deflate, br", "br"),
    ];
    for target in ["/ascending", "/descending"] {
        for (list, coding) in cases.repeat(2) {
            let field = format!("accept-encoding: {list}");
            assert_eq!(text(&node.get(target, &[&field])), coding, "{target} {list}");
            assert_eq!(text(&node.hit(target, &[&field])), coding, "{target} {list}");
        }
        assert_eq!(text(&node.get(target, &[])), "identity");
        cases.reverse();
    }
}

#[test]
fn a_client_without_gzip_does_not_join_a_fetch_that_brings_gzip() {
    let origin = Origin::start();
    let reply = |body| Reply::ok(body).with(FRESH).with("vary: accept-encoding");
    let (coded, hold) = reply("gzip").with("content-encoding: gzip").held();
    origin.answers("/a", [coded, reply("identity")]);
    let node = Front::start(&origin);
    let first = Pending::send(&node, "/a", &["accept-encoding: gzip"]);
    origin.wait_for("/a", |asked| !asked.is_empty());
    let [same, other] =
        [&["accept-encoding: gzip, br"][..], &[]].map(|fields| Pending::send(&node, "/a", fields));
    hold.release();
    for (client, expected) in [(first, "gzip"), (same, "gzip"), (other, "identity")] {
        assert_eq!(text(&client.answer()), expected);
    }
}

#[test]
fn a_change_invalidates_the_responses_of_its_own_host() {
    let origin = Origin::start();
    origin.otherwise(|asked| match asked.method.as_str() {
        "GET" => Reply::ok("body").with(FRESH),
        _ => Reply::status(201)
            .with("location: /relative")
            .with("content-location: http://one.example/absolute"),
    });
    let node = Front::start_with(&origin, |_, route| route.host_header = HostHeader::Client);
    let ask = |method, host, target| {
        node.raw(format!("{method} {target} HTTP/1.1\r\nhost: {host}\r\ncontent-length: 0\r\n\r\n"))
    };
    let targets = ["/a", "/relative", "/absolute"];
    for target in targets {
        for host in ["one.example", "two.example"] {
            wait_until("a hit", || is_hit(&ask("GET", host, target)));
        }
    }
    assert_eq!(ask("POST", "One.example", "/a").status, 201);
    for target in targets {
        assert!(!is_hit(&ask("GET", "one.example", target)), "{target}");
        assert!(is_hit(&ask("GET", "two.example", target)), "{target}");
    }
}

#[test]
fn a_route_without_cache_only_passes_requests_through() {
    let origin = Origin::start();
    let file = File::new(1, 1000, &[FRESH, TAG]);
    file.serve(&origin, "/a");
    let node = Front::start_with(&origin, |_, route| route.cache = false);
    for _ in 0..3 {
        assert!(node.get("/a", &[]).body == file.body, "other bytes");
    }
    file.check(&node, "/a", "10-19", &[]);
    let asked = origin.asked("/a");
    assert_eq!((asked.len(), asked[3].field("range")), (4, Some("bytes=10-19")));
    assert_eq!(node.keys(), [""; 0]);
}

#[test]
fn a_location_that_names_the_origin_is_mapped_unless_the_route_forbids_it() {
    let origin = Origin::start();
    let at_origin = origin.url() + "/docs/?a";
    let foreign = "http://other.example/docs/";
    let redirect = |to: &str| Reply::status(301).with(format!("location: {to}"));
    origin.answers("/stored", [redirect(&at_origin).with(FRESH)]);
    origin.answers("/passed", [redirect(&at_origin).with("cache-control: no-store")]);
    origin.answers("/foreign", [redirect(foreign)]);
    for (is_mapped, expected) in [(true, "/docs/?a"), (false, at_origin.as_str())] {
        let node = Front::start_with(&origin, |_, route| route.rewrite_location = is_mapped);
        let mut answers = vec![node.get("/stored", &[]), node.get("/passed", &[])];
        answers.extend((0..4).map(|_| node.hit("/stored", &[])));
        answers.push(node.request("POST", "/passed", &["content-length: 0"]));
        for answer in answers {
            assert_eq!(answer.header("location"), Some(expected), "{answer:?}");
        }
        assert_eq!(node.get("/foreign", &[]).header("location"), Some(foreign));
    }
}

#[test]
fn a_revalidation_in_the_background_sends_only_harmless_fields() {
    let origin = Origin::start();
    let stale = Reply::ok("old").with("cache-control: max-age=60, stale-while-revalidate=3600");
    origin.answers("/a", [stale.with("age: 100").with(TAG), Reply::ok("new").with(FRESH)]);
    let node = Front::start(&origin);
    node.keep(&origin, "/a");
    let fields = ["user-agent: tool/1", "accept: text/html", "x-request-id: 7"];
    assert_eq!(text(&node.get("/a", &fields)), "old");
    wait_until("the new response", || text(&node.get("/a", &fields)) == "new");
    let asked = &origin.asked("/a")[1];
    let sent =
        ["user-agent", "accept", "if-none-match", "x-request-id"].map(|name| asked.field(name));
    assert_eq!(sent, [Some("tool/1"), Some("text/html"), Some("\"1\""), None]);
}

#[test]
fn a_lifetime_that_the_route_sets_is_not_for_errors() {
    let origin = Origin::start();
    origin.otherwise(|asked| Reply::status(asked.target[1..].parse().unwrap()).with(DATE));
    let by_ttl = Front::start_with(&origin, |_, route| {
        route.policy.default_lifetime = Some(Duration::from_hours(24));
    });
    let by_field = Front::start_with(&origin, |_, route| {
        let value = http::HeaderValue::from_static("max-age=86400");
        route.response_headers.set.push((http::header::CACHE_CONTROL, value));
    });
    for node in [by_ttl, by_field] {
        for status in [200, 301, 403, 404, 429, 500, 503] {
            let target = format!("/{status}");
            if status < 400 || status == 404 {
                node.keep(&origin, &target);
                assert_eq!(ttl(&node.hit(&target, &[])) > 60, status < 400, "{status}");
            } else {
                node.get(&target, &[]);
                let again = node.get(&target, &[]);
                assert!(!is_hit(&again) || ttl(&again) <= 60, "{again:?}");
            }
        }
    }
}

/// The error page is an old file, and the origin compares its date before it looks for the missing one.
#[test]
fn no_304_prolongs_a_404() {
    let origin = Origin::start();
    origin.answers("/a", [Reply::status(404).with(DATE).with(TAG).with("age: 61")]);
    let node = Front::start(&origin);
    assert_eq!(node.get("/a", &[]).status, 404);
    origin.decides("/a", |asked| {
        match asked.field("if-modified-since").or(asked.field("if-none-match")) {
            Some(_) => Reply::status(304).with(TAG),
            None => Reply::ok("new"),
        }
    });
    wait_until("the new file", || node.get("/a", &[]).status == 200);
    assert_eq!(origin.asked("/a").len(), 2);
}

#[test]
fn a_signed_request_reaches_the_origin_as_it_was_sent() {
    let origin = Origin::start();
    let file = File::new(2, 1000, &["cache-control: public, max-age=0", TAG]);
    let node = Front::start(&origin);
    for (target, signature) in [
        ("/aws", "authorization: AWS4-HMAC-SHA256 Signature=1"),
        ("/azure", "authorization: SharedKey a:1"),
        ("/message", "signature: a=:MQ==:"),
        ("/presigned?X-Amz-Signature=1", "accept: */*"),
        ("/presigned?a&x-goog-signature=1", "accept: */*"),
    ] {
        file.serve(&origin, target);
        // First without a stored response, then with a stale one.
        for _ in 0..2 {
            let fields = [signature, "if-match: \"1\"", "x-amz-meta-a_b: 1"];
            file.check(&node, target, "10-19", &fields);
            let asked = origin.asked(target).pop().unwrap();
            let sent = ["range", "if-match", "x-amz-meta-a_b", "if-none-match", "if-range"];
            let expected = [Some("bytes=10-19"), Some("\"1\""), Some("1"), None, None];
            assert_eq!(sent.map(|name| asked.field(name)), expected, "{target}");
            node.keep(&origin, target);
        }
    }
}

#[test]
fn a_get_with_a_body_is_forwarded_and_never_shared() {
    let origin = Origin::start();
    origin.otherwise(|asked| Reply::ok([b"for ", &asked.body[..]].concat()).with(FRESH));
    let node = Front::start(&origin);
    for _ in 0..2 {
        for (framed, expected) in [
            ("content-length: 1\r\n\r\na", "for a"),
            ("transfer-encoding: chunked\r\n\r\n1\r\nb\r\n0\r\n\r\n", "for b"),
        ] {
            let answer = node.raw(format!("GET /a HTTP/1.1\r\nhost: node.example\r\n{framed}"));
            assert_eq!(text(&answer), expected);
        }
        assert_eq!(text(&node.get("/a", &[])), "for ");
        for _ in 0..3 {
            assert_eq!(text(&node.hit("/a", &[])), "for ");
        }
    }
    assert_eq!(origin.lines().len(), 5);
}

#[test]
fn a_purge_of_a_tag_does_not_scatter_waiting_clients() {
    for (tag, expected, requests) in [("other", "old", 1), ("own", "new", 2)] {
        let origin = Origin::start();
        let reply = |body| Reply::ok(body).with(FRESH).with("cache-tag: own");
        let (old, hold) = reply("old").held();
        origin.answers("/a", [old, reply("new")]);
        let node = Front::start(&origin);
        let wait = || [(); 10].map(|()| Pending::send(&node, "/a", &[]));
        let earlier = wait();
        origin.wait_for("/a", |asked| !asked.is_empty());
        assert_eq!(purge(&node, &serde_json::json!({ "tag": tag })), 200);
        let later = wait();
        hold.release();
        for client in earlier {
            assert_eq!(client.answer().status, 200, "{tag}");
        }
        for client in later {
            assert_eq!(text(&client.answer()), expected, "{tag}");
        }
        assert_eq!(text(&node.hit("/a", &[])), expected, "{tag}");
        assert_eq!(origin.lines().len(), requests, "{tag}");
    }
}

const STREAM: &str =
    "HTTP/1.1 200 OK\r\ncontent-type: text/event-stream\r\ntransfer-encoding: chunked\r\n\r\n";

/// A node before a server whose connections the test handles itself. No timeout ends a request.
fn before_socket() -> (TcpListener, Front) {
    let server = TcpListener::bind("127.0.0.1:0").unwrap();
    let node = Front::start_with(&Origin::start(), |_, route| {
        route.origins = vec![format!("http://{}", server.local_addr().unwrap()).parse().unwrap()];
        route.policy.default_lifetime = Some(Duration::from_hours(1));
        route.response_timeout = 10 * PATIENCE;
        route.stall_timeout = 10 * PATIENCE;
    });
    (server, node)
}

/// Accepts a connection, reads the head of its request, and sends these bytes.
fn accept(server: &TcpListener, sent: &str) -> TcpStream {
    let (mut connection, _) = server.accept().unwrap();
    connection.set_read_timeout(Some(PATIENCE)).unwrap();
    connection.set_write_timeout(Some(PATIENCE)).unwrap();
    assert!(BufReader::new(&connection).lines().any(|line| line.unwrap().is_empty()));
    connection.write_all(sent.as_bytes()).unwrap();
    connection
}

#[test]
fn a_cancelled_http2_request_ends_its_request_to_the_origin() {
    let (server, node) = before_socket();
    let client = Runtime::new().unwrap();
    let (mut sender, connection) = client.block_on(async {
        let stream = tokio::net::TcpStream::connect(node.address()).await.unwrap();
        http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await.unwrap()
    });
    client.spawn(connection);
    for sent in ["", STREAM] {
        let request = Request::get("http://node.example/a").body(Empty::<Bytes>::new());
        let response = sender.send_request(request.unwrap());
        let mut upstream = accept(&server, sent);
        if sent.is_empty() {
            drop(response);
        } else {
            assert_eq!(client.block_on(response).unwrap().status(), 200);
        }
        let end = upstream.read(&mut [0]).map_err(|error| error.kind());
        assert!(matches!(end, Ok(0) | Err(ErrorKind::ConnectionReset)), "{sent:?}: {end:?}");
    }
}

#[test]
fn a_silent_long_poll_or_stream_ends_when_its_http1_client_has_left() {
    let (server, node) = before_socket();
    let upstreams = [("/poll", ""), ("/stream", STREAM)].map(|(target, sent)| {
        let client = Pending::send(&node, target, &[]);
        (accept(&server, sent), client)
    });
    for mut upstream in upstreams.map(|(upstream, _client)| upstream) {
        // Sooner than the timeouts of the route.
        upstream.set_read_timeout(Some(std::time::Duration::from_secs(20))).unwrap();
        let end = upstream.read(&mut [0]).map_err(|error| error.kind());
        assert!(matches!(end, Ok(0) | Err(ErrorKind::ConnectionReset)), "{end:?}");
    }
}

#[test]
fn a_waiting_client_that_has_closed_its_half_gets_its_response() {
    let (server, node) = before_socket();
    let mut client = TcpStream::connect(node.address()).unwrap();
    client.set_read_timeout(Some(PATIENCE)).unwrap();
    client.write_all(b"GET /poll HTTP/1.1\r\nhost: node.example\r\n\r\n").unwrap();
    client.shutdown(std::net::Shutdown::Write).unwrap();
    let mut upstream = accept(&server, "");
    let mut lines = BufReader::new(client).lines().map(Result::unwrap);
    assert!(lines.next().unwrap().starts_with("HTTP/1.1 102"));
    upstream.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").unwrap();
    assert!(lines.any(|line| line.starts_with("HTTP/1.1 204")));
}

#[test]
fn a_stream_ends_when_its_http1_client_has_left() {
    let (server, node) = before_socket();
    let client = Pending::send(&node, "/a", &[]);
    let mut upstream = accept(&server, STREAM);
    drop(client);
    wait_until("the end of the stream", || upstream.write_all(b"1\r\na\r\n").is_err());
}

#[test]
fn a_client_that_waits_gets_the_response_although_the_first_one_leaves() {
    let origin = Origin::start();
    let (reply, hold) = Reply::ok("body").with(FRESH).held();
    origin.answers("/a", [reply]);
    let node = Front::start(&origin);
    let [first, second] = [(); 2].map(|()| Pending::send(&node, "/a", &[]));
    origin.wait_for("/a", |asked| !asked.is_empty());
    drop(first);
    hold.release();
    assert_eq!(text(&second.answer()), "body");
}

#[test]
fn each_listener_gets_its_own_stream_although_the_route_sets_a_lifetime() {
    let origin = Origin::start();
    let events = |body| Reply::ok(body).with("content-type: text/event-stream").chunked();
    let [(early, early_end), (late, late_end)] =
        ["early", "later"].map(|body| events(body).held_at(5));
    origin.answers("/a", [early, late]);
    let node = Front::start_with(&origin, |_, route| {
        route.policy.default_lifetime = Some(Duration::from_hours(1));
    });
    let [mut early, mut late] = [(); 2].map(|()| node.open("GET", "/a", &[]));
    assert_eq!([early.next(5), late.next(5)], [b"early", b"later"]);
    drop((early_end, late_end));
}
