//! Patterns, `immutable`, `unkeyed_query`, credentials, the outgoing proxy, `next_origin` and `max_object`.
use std::sync::Arc;

use straightway::config::settings::RouteSettings;
use straightway_proxy::route::PathPattern;

use crate::origins::{Front, Origin, Reply, ttl};

fn fresh(body: impl Into<bytes::Bytes>) -> Reply {
    Reply::ok(body).with("cache-control: max-age=600").with("etag: \"1\"")
}

#[test]
fn packages_are_immutable_and_indexes_are_not() {
    let origin = Origin::start();
    origin.otherwise(|_| Reply::ok("bytes").with("cache-control: no-cache").with("etag: \"1\""));
    let node = Front::start_more(&origin, |_, more| {
        let mut packages = RouteSettings::new(vec![origin.as_setting()]);
        (packages.path, packages.pattern) = PathPattern::split("*.deb").unwrap();
        packages.immutable = true;
        more.routes.insert(0, packages);
    });
    for (target, requests) in [("/pool/a.deb", 1), ("/dists/Release", 2)] {
        node.keep(&origin, target);
        assert_eq!(node.get(target, &["cache-control: no-cache"]).body, b"bytes");
        assert_eq!(origin.asked(target).len(), requests, "{target}");
    }
    assert!(ttl(&node.hit("/pool/a.deb", &[])) > 100_000_000);
    assert_eq!(node.get("/pool/a%2Edeb", &[]).status, 400);

    origin.answers("/own.deb", [fresh("own"), Reply::status(401)]);
    assert_eq!(node.get("/own.deb", &["authorization: Bearer user"]).body, b"own");
    assert_eq!(node.get("/own.deb", &[]).status, 401);
}

#[test]
fn signed_urls_share_a_response_but_no_refusal() {
    let origin = Origin::start();
    origin.answers(
        "/a?v=1&X-Amz-Signature=old",
        [Reply::status(403).with("cache-control: max-age=600")],
    );
    origin.answers("/a?v=1&X-Amz-Signature=good", [fresh("bytes")]);
    let node = Front::start_with(&origin, |_, route| route.unkeyed_query = vec!["X-Amz-*".into()]);
    assert_eq!(node.get("/a?v=1&X-Amz-Signature=old", &[]).status, 403);
    assert_eq!(node.get("/a?v=1&X-Amz-Signature=good", &[]).body, b"bytes");
    assert_eq!(node.hit("/a?X-Amz-Date=2&v=1&X-Amz-Signature=other", &[]).body, b"bytes");
    assert_eq!(node.get("/a?v=2&X-Amz-Signature=good", &[]).status, 404);
}

#[test]
fn the_credentials_of_a_route_only_read_and_yield_to_those_of_the_client() {
    let origin = Origin::start();
    origin.otherwise(|_| fresh("bytes"));
    let node = Front::start_with(&origin, |_, route| {
        route.credentials = Some("Bearer own".parse().unwrap());
    });
    node.keep(&origin, "/a");
    node.get("/b", &["authorization: Bearer user"]);
    node.request("DELETE", "/c", &[]);
    for (target, expected) in
        [("/a", Some("Bearer own")), ("/b", Some("Bearer user")), ("/c", None)]
    {
        assert_eq!(origin.asked(target)[0].field("authorization"), expected);
    }
}

#[test]
fn the_proxy_of_the_node_gets_whole_urls_unless_no_proxy_names_the_host() {
    let origin = Origin::start();
    let proxy = Origin::start();
    let url = origin.url() + "/a?b";
    origin.otherwise(|_| fresh("direct"));
    proxy.answers(&url, [fresh("proxied")]);
    proxy.otherwise(|_| Reply::status(407));
    let start = |no_proxy: &str| {
        Front::start_more(&origin, |_, more| {
            more.proxy = Some(Arc::new(format!("http://me:pw@{}", proxy.address).parse().unwrap()));
            more.no_proxy.push(no_proxy.parse().unwrap());
        })
    };
    let node = start(".example");
    assert_eq!(node.get("/a?b", &[]).body, b"proxied");
    assert_eq!(proxy.asked(&url)[0].field("proxy-authorization"), Some("Basic bWU6cHc="));
    let refused = node.get("/c", &[]);
    assert!(refused.status == 502 && String::from_utf8_lossy(&refused.body).contains("407"));
    assert_eq!(start("127.0.0.0/8").get("/a?b", &[]).body, b"direct");
    assert_eq!(origin.asked("/a?b")[0].field("proxy-authorization"), None);
}

#[test]
fn the_next_origin_is_asked_after_a_failure_and_on_request_after_a_404() {
    let first = Origin::start();
    let mut second = Origin::start();
    first.answers("/failing", [Reply::status(503)]);
    first.answers("/busy", [Reply::status(429)]);
    second.otherwise(|_| Reply::ok("second").with("cache-control: no-store"));
    let start = |after_not_found| {
        Front::start_with(&first, |_, route| {
            route.origins.push(second.as_setting());
            route.next_origin.after_not_found = after_not_found;
        })
    };
    let usual = start(false);
    let searching = start(true);
    assert_eq!(usual.get("/failing", &[]).body, b"second");
    assert_eq!(usual.get("/busy", &[]).body, b"second");
    assert_eq!(usual.request("DELETE", "/failing", &[]).status, 503);
    assert_eq!(usual.get("/missing", &[]).status, 404);
    assert_eq!(searching.get("/missing", &[]).body, b"second");
    second.stop();
    assert_eq!(usual.get("/failing", &[]).status, 503);
}

#[test]
fn a_route_stores_larger_objects_than_the_node() {
    let origin = Origin::start();
    let body = straightway_testing::random_bytes(1, 3 << 20);
    origin.answers("/a", [fresh(body.clone())]);
    let node = Front::start_with(&origin, |node, route| {
        node.max_object = Some(1 << 20);
        route.max_object = Some(u64::MAX);
    });
    node.keep(&origin, "/a");
    assert!(node.hit("/a", &[]).body == body);
    assert_eq!(origin.lines(), ["GET /a"]);
}
