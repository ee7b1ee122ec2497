//! The last good answer of a service gives way only to a better one.
use straightway_testing::wait_until;

use super::node::{ALWAYS_ASKS, LEN, Mirror, login};
use super::own_requests::{BODY, MODEL, mirror_of};
use crate::origins::kinds::sha256;
use crate::origins::{Origin, Reply};
use crate::support::pattern;

fn version(body: &'static [u8]) -> Reply {
    Reply::ok(body).with(format!("etag: \"{}\"", sha256(body)))
}

#[track_caller]
fn wait_for_key(mirror: &Mirror, part: &str) {
    wait_until(part, || mirror.keys().iter().any(|key| key.contains(part)));
}

#[test]
fn a_backup_that_lacks_a_file_hides_no_stored_one() {
    let mut first = Origin::answering(|_| version(BODY).with("cache-control: max-age=0"));
    let mut backup = Origin::answering(|asked| {
        Reply::status(if asked.target.contains("bucket") { 403 } else { 404 })
    });
    let keys = format!("origin = ['{}/', '{}/']\n", first.url(), backup.url());
    let routes = format!(
        "[[route]]\nmirror = 'npm'\n{keys}{ALWAYS_ASKS}[[route]]\npath = '/plain/'\n{keys}"
    );
    let mirror = Mirror::start(&routes, &["--size", "64MiB"]);
    let paths = ["/npm/one", "/npm/in-bucket", "/plain/two"];
    for path in paths {
        mirror.check(path, &[], BODY);
        wait_for_key(&mirror, path.rsplit('/').next().unwrap());
    }
    first.stop();
    assert_eq!(mirror.get("/npm/never-stored", &[]).status, 404);
    mirror.check(paths[0], &[&login("Bearer a")], BODY);
    for _ in 0..2 {
        for path in paths {
            mirror.check(path, &[], BODY);
        }
        backup.stop();
    }
}

#[test]
fn a_head_discards_no_body_that_serves_in_the_next_outage() {
    let origin = Origin::answering(|_| version(b"old"));
    let mirror = mirror_of(&["huggingface", "npm"], &origin, ALWAYS_ASKS);
    let paths = [MODEL, "/npm/changed", "/npm/headless"];
    for (path, key) in paths.into_iter().zip(["#sha256:", "changed", "headless"]) {
        mirror.check(path, &[], b"old");
        wait_for_key(&mirror, key);
    }
    wait_for_key(&mirror, "#name");
    origin.otherwise(|asked| match (&*asked.method, &*asked.target) {
        ("HEAD", "/headless") => Reply::status(404),
        _ => version(b"newer"),
    });
    for path in paths.iter().chain(&paths) {
        assert_eq!(mirror.request("HEAD", path, &[]).status, 200, "{path}");
    }
    origin.otherwise(|_| Reply::status(503));
    for path in paths {
        let answer = mirror.check(path, &[], b"old");
        assert_eq!(mirror.request("HEAD", path, &[]).header("etag"), answer.header("etag"));
        assert!(!answer.headers.iter().any(|(name, _)| name.starts_with("straightway-")));
    }
}

#[test]
fn an_error_about_the_request_discards_nothing() {
    let origin = Origin::answering(|_| version(BODY));
    let mirror = mirror_of(&["npm"], &origin, ALWAYS_ASKS);
    mirror.check("/npm/demo", &[], BODY);
    wait_for_key(&mirror, "demo");
    for (status, expected) in [(406, 406), (408, 200), (503, 200)] {
        origin.otherwise(move |_| Reply::status(status));
        assert_eq!(mirror.get("/npm/demo", &[]).status, expected, "{status}");
    }
}

#[test]
fn the_refusal_of_a_range_that_the_node_has_widened_discards_nothing() {
    let origin = Origin::answering(|_| version(BODY));
    let mirror = mirror_of(&["github"], &origin, ALWAYS_ASKS);
    let asset = "/github/o/r/releases/download/v1/asset";
    mirror.check(asset, &[], BODY);
    wait_for_key(&mirror, "asset");
    origin.otherwise(|asked| {
        Reply::status(if asked.field("range") == Some("bytes=1-2") { 503 } else { 403 })
    });
    for _ in 0..2 {
        assert_eq!(mirror.get(asset, &["range: bytes=1-2"]).body, BODY[1..3]);
    }
}

#[test]
fn the_403_of_a_bucket_serves_only_in_an_outage_and_only_its_own_clients() {
    let bucket = Origin::answering(|_| Reply::status(403));
    let mirror = mirror_of(&["pypi"], &bucket, "");
    let page = "/pypi/simple/demo/";
    assert_eq!(mirror.get(page, &[]).status, 403);
    wait_for_key(&mirror, "demo");
    bucket.otherwise(|_| Reply::status(503));
    assert_eq!(mirror.get(page, &[]).status, 403);
    assert_eq!(mirror.get(page, &[&login("Bearer a")]).status, 503);
    bucket.otherwise(|_| version(BODY));
    mirror.check(page, &[], BODY);
}

#[test]
fn a_client_with_a_login_gets_the_public_response_while_the_origin_is_silent() {
    let origin = Origin::answering(|_| version(BODY));
    let mirror = mirror_of(&["npm"], &origin, &format!("{ALWAYS_ASKS}response_timeout = '10m'"));
    mirror.check("/npm/demo", &[], BODY);
    wait_for_key(&mirror, "demo");
    let (silent, hold) = version(b"late").held();
    origin.answers("/demo", [silent]);
    mirror.check("/npm/demo", &[&login("Bearer a")], BODY);
    hold.release();
}

#[test]
fn a_404_for_one_login_leaves_the_slices_that_others_share() {
    let body = bytes::Bytes::from(pattern(1, LEN));
    let whole = body.clone();
    let tag = format!("etag: \"{}\"", sha256(&body));
    let hub =
        Origin::answering(move |asked| match (&*asked.method, asked.field("authorization")) {
            ("GET", Some("Bearer gone")) => Reply::status(404),
            _ => Reply::ranged(asked.field("range"), LEN, |part| whole.slice(part)).with(&tag),
        });
    let route = format!("[[route]]\nmirror = 'huggingface'\norigin = '{}'\n", hub.url());
    let mirror = Mirror::start(&route, &["--size", "64MiB", "--max-object", "1000KiB"]);
    let user = login("Bearer kept");
    let first = "range: bytes=0-9";
    let is_stored = || crate::origins::is_hit(&mirror.get(MODEL, &[&user, first]));
    wait_until("a hit", is_stored);
    let last = format!("range: bytes={}-", LEN - 10);
    assert_eq!(mirror.get(MODEL, &[&login("Bearer gone"), &last]).status, 404);
    hub.otherwise(|_| Reply::status(503));
    assert_eq!(mirror.get(MODEL, &[&user, first]).body, body[..10]);
}
