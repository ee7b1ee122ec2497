//! The reason in `Cache-Status`, and what `/api/explain` says about the same request.
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};
use straightway_testing::wait_until;

use crate::origins::{Front, Origin, Reply};
use crate::process::{Answer, Client};

const FRESH: &str = "cache-control: max-age=3600";
const TAG: &str = "etag: \"1\"";

fn explain(node: &Front, url: &str, fields: &[&str]) -> Value {
    let encoded = |text: &str| utf8_percent_encode(text, NON_ALPHANUMERIC).to_string();
    let fields: Vec<_> = fields.iter().map(|field| format!("&header={}", encoded(field))).collect();
    node.admin(&format!("/api/explain?url={}{}", encoded(url), fields.concat()))
}

fn detail(answer: &Answer) -> &str {
    answer.header("cache-status").unwrap().split_once("detail=").map_or("", |(_, detail)| detail)
}

fn reply(status: u16, fields: &[&str]) -> Reply {
    let reply = if status == 200 { Reply::ok("body") } else { Reply::status(status) };
    fields.iter().fold(reply, |reply, field| reply.with(*field))
}

#[test]
fn cache_status_and_explain_name_the_same_reason() {
    let origin = Origin::start();
    let node = Front::start(&origin);
    let cases: [(&[&str], u16, &[&str], &str); 15] = [
        (&[], 200, &["cache-control: no-store"], "no-store"),
        (&[], 200, &["cache-control: private, max-age=60"], "private"),
        (&["authorization: Bearer a"], 200, &[FRESH], "credentials"),
        (&["cookie: a=1"], 200, &[TAG], "credentials"),
        (&[], 200, &[], "no-lifetime"),
        (&[], 200, &[TAG], "no-lifetime"),
        (&[], 200, &["cache-control: no-cache", TAG], "no-cache"),
        (&[], 200, &["cache-control: max-age=0", TAG], "stale-on-arrival"),
        (&[], 200, &[FRESH, "age: 4000"], "stale-on-arrival"),
        (&[], 200, &[FRESH, "vary: *"], "vary-all"),
        (&["cache-control: no-store"], 200, &[FRESH], "request-no-store"),
        (&[], 302, &["location: /b"], "status"),
        (&[], 403, &[], "status"),
        (&[], 404, &[], "no-lifetime"),
        (&[], 503, &[], "origin-error"),
    ];
    for (number, (asked, status, response_fields, reason)) in cases.into_iter().enumerate() {
        let path = format!("/{number}");
        origin.decides(&path, move |_| reply(status, response_fields));
        for _ in 0..2 {
            assert_eq!(
                detail(&node.get(&path, asked)),
                reason,
                "{asked:?} {status} {response_fields:?}"
            );
        }
        let requests = origin.lines().len();
        let explanation = explain(&node, &path, asked);
        assert_eq!(explanation["reason"], reason, "{explanation}");
        assert!(!explanation["advice"].as_array().unwrap().is_empty(), "{explanation}");
        assert_eq!(origin.lines().len(), requests);
    }
    let summary = explain(&node, "/0", &[])["summary"].to_string();
    assert!(summary.contains("was not stored") && summary.contains("Cache-Control: no-store"));
    assert_eq!(explain(&node, "/3", &[])["reason"], "not-yet-stored", "without the cookie");
}

#[test]
fn requests_that_store_nothing_have_reasons_of_their_own() {
    let origin = Origin::start();
    origin.otherwise(|asked| match asked.field("if-none-match") {
        Some(_) => reply(304, &[TAG]),
        None => reply(200, &[FRESH, TAG]),
    });
    let node = Front::start(&origin);
    assert_eq!(detail(&node.request("HEAD", "/a", &[])), "head");
    assert_eq!(detail(&node.get("/a", &["if-none-match: \"1\""])), "conditional");
    assert_eq!(
        node.request("DELETE", "/a", &[]).header("cache-status"),
        Some("straightway; fwd=method")
    );
    assert_eq!(explain(&node, "/a", &[])["last"], Value::Null);
    node.keep(&origin, "/a");
    assert_eq!(explain(&node, "/a", &["if-match: \"2\""])["reason"], "unusable");
    assert_eq!(detail(&node.get("/a", &["if-match: \"2\""])), "unusable");

    let off = Front::start_with(&origin, |_, route| route.cache = false);
    assert_eq!(detail(&off.get("/a", &[])), "cache-off");
    assert_eq!(explain(&off, "/a", &[])["setting"], "cache = true");
}

#[test]
fn a_body_without_a_length_is_known_to_be_too_large_from_the_second_request_on() {
    let origin = Origin::start();
    origin.otherwise(|_| Reply::ok(vec![7; 4000]).with(FRESH).chunked());
    let node = Front::start_with(&origin, |_, route| route.max_object = Some(2000));
    assert_eq!(detail(&node.get("/a", &[])), "");
    wait_until("the end of the store", || explain(&node, "/a", &[])["reason"] == "too-large");
    assert_eq!(explain(&node, "/a", &[])["setting"], "max_object = \"1MiB\"");
    let status = "straightway; fwd=uri-miss; detail=too-large";
    assert_eq!(node.get("/a", &[]).header("cache-status"), Some(status));
}

#[test]
fn a_stored_response_is_described_and_not_counted() {
    let origin = Origin::start();
    let node = Front::start(&origin);
    let sources: [(&[&str], &str, u64); 5] = [
        (&[FRESH], "max-age", 3600),
        (&["cache-control: max-age=1, s-maxage=500"], "s-maxage", 500),
        (&["cache-control: no-store", "cdn-cache-control: max-age=700"], "CDN-Cache-Control", 700),
        (
            &["date: Mon, 01 Jan 2024 00:00:00 GMT", "expires: Mon, 01 Jan 2024 00:10:00 GMT"],
            "Expires",
            600,
        ),
        (&["last-modified: Mon, 01 Jan 2024 00:00:00 GMT"], "Last-Modified", 86_400),
    ];
    for (response_fields, source, lifetime) in sources {
        let path = format!("/{source}");
        origin.decides(&path, move |_| reply(200, response_fields));
        node.keep(&origin, &path);
        let key = origin.url() + &path;
        for name in [&path, &key, &format!("http://other-name.example{path}#part")] {
            let explanation = explain(&node, name, &[]);
            let stored = &explanation["stored"];
            let found = json!([
                explanation["route"],
                explanation["key"],
                explanation["result"],
                explanation["reason"],
                stored["len"]
            ]);
            assert_eq!(found, json!(["/", key, "hit", null, 4]), "{explanation}");
            assert_eq!(
                json!([stored["lifetime_source"], stored["lifetime_s"]]),
                json!([source, lifetime])
            );
        }
    }
    let lookups = || {
        let stats = node.node().state().cache().stats();
        (stats.hits, stats.misses)
    };
    let before = lookups();
    explain(&node, "/max-age", &[]);
    let explanation = explain(&node, "/missing?token=secret", &[]).to_string();
    assert!(
        explanation.contains("token=REDACTED") && !explanation.contains("secret"),
        "{explanation}"
    );
    assert_eq!(lookups(), before);
}

#[test]
fn variants_and_slices_are_told_apart() {
    let origin = Origin::start();
    origin.decides("/varies", |_| reply(200, &[FRESH, "vary: X-Kind"]));
    let node = Front::start(&origin);
    node.get("/varies", &["x-kind: a"]);
    wait_until("a hit", || explain(&node, "/varies", &["x-kind: a"])["result"] == "hit");
    let other = explain(&node, "/varies", &["x-kind: b"]);
    assert_eq!(json!([other["reason"], other["varies_by"]]), json!(["new-variant", ["x-kind"]]));

    origin.decides("/large", |asked| {
        let last: usize =
            asked.field("range").unwrap().strip_prefix("bytes=0-").unwrap().parse().unwrap();
        let range = format!("content-range: bytes 0-{last}/{}", 2 * (last + 1));
        Reply::part(vec![7; last + 1]).with(range).with(FRESH).with(TAG)
    });
    let sliced = Front::start_with(&origin, |settings, route| {
        settings.max_object = Some(64 << 10);
        route.max_object = Some(1 << 20);
    });
    let first = ["range: bytes=0-9"];
    assert_eq!(detail(&sliced.get("/large", &first)), "");
    wait_until("a stored slice", || explain(&sliced, "/large", &first)["result"] == "hit");
    let whole = explain(&sliced, "/large", &[]);
    assert_eq!(whole["reason"], "missing-slice");
    assert_eq!(whole["stored"]["slices"], json!({ "stored": 1, "total": 2 }));
}

#[test]
fn ranges_of_a_response_without_a_lifetime_keep_its_reason() {
    let origin = Origin::start();
    origin.otherwise(|asked| match asked.field("range") {
        Some("bytes=1-2") => Reply::part("od").with("content-range: bytes 1-2/4"),
        Some(_) => Reply::part("body").with("content-range: bytes 0-3/4"),
        None => Reply::ok("body"),
    });
    let node = Front::start(&origin);
    let range = ["range: bytes=1-2"];
    for _ in 0..2 {
        assert_eq!(detail(&node.get("/a", &range)), "no-lifetime");
    }
    assert_eq!(explain(&node, "/a", &range)["setting"], "ttl = \"10m\"");
}

#[test]
fn a_wrong_question_is_refused() {
    let origin = Origin::start();
    let node = Front::start(&origin);
    let mut admin = Client::connect(node.node().ready().admin).unwrap();
    for query in
        ["", "url=", "url=/a&header=x", "url=/a&page=2", "url=%ff", "url=http://a/%23sha256:00"]
    {
        assert_eq!(admin.get(&format!("/api/explain?{query}")).unwrap().status, 400, "{query}");
    }
}
