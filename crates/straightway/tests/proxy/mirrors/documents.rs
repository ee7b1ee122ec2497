//! Indexes are decoded and rewritten as a stream, within limits.
use std::io::Write as _;

use flate2::Compression;
use flate2::write::GzEncoder;
use straightway_testing::wait_until;

use super::node::{ALWAYS_ASKS, Mirror};
use crate::delivery::damage;
use crate::origins::kinds::Kind;
use crate::origins::service::Service;
use crate::origins::{Reply, is_hit};

pub(super) fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::best());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

pub(super) fn json(body: Vec<u8>) -> Reply {
    Reply::ok(body).with("content-type: application/json").with("etag: \"1\"")
}

#[test]
fn a_document_of_40_mb_is_rewritten_as_it_arrives_and_stored() {
    let service = Service::start(Kind::Npm, b"tarball");
    let document = |root: &str| {
        let readme = "x".repeat(10_000);
        let version = |number| {
            format!(r#"{{"readme":"{readme}","tarball":"{root}/demo/-/demo-1.0.{number}.tgz"}}"#)
        };
        format!("[{}]", (0..4000).map(version).collect::<Vec<_>>().join(",")).into_bytes()
    };
    let (reply, hold) = json(document(&service.origin.url())).held_at(30 << 20);
    service.origin.answers("/demo", [reply]);
    let mirror = Mirror::start(&service.route(), &["--size", "256MiB"]);
    let expected = document("http://node.example/npm");
    let mut response = mirror.open("/npm/demo", &[]);
    assert!(response.next(100_000) == expected[..100_000]);
    hold.release();
    assert!(response.rest().unwrap() == expected[100_000..]);
    mirror.check("/npm/demo", &[], &expected);
    assert_eq!(service.origin.lines(), ["GET /demo"]);
}

#[test]
fn a_tiny_document_is_stored_decoded_and_a_bomb_is_not_stored() {
    let service = Service::start(Kind::Conda, b"package");
    let coded = |body| json(body).with("content-encoding: gzip");
    let bomb = gzip(&vec![b' '; 1 << 20]).repeat(2000);
    service.origin.answers(service.kind.index(), [coded(bomb)]);
    let mirror = Mirror::start(&service.route(), &["--size", "512MiB"]);
    assert_eq!(mirror.get(&service.index(), &[]).status, 502);
    assert_eq!(mirror.keys(), [""; 0]);

    let before = service.origin.lines().len();
    service.origin.answers(service.kind.index(), [coded(gzip(b"{}"))]);
    for _ in 0..2 {
        assert_eq!(mirror.check(&service.index(), &[], b"{}").header("content-encoding"), None);
    }
    assert_eq!(service.origin.lines().len(), before + 1);
}

#[test]
fn a_stored_document_that_is_damaged_goes_on_from_the_origin() {
    check_damaged_document("etag: \"1\"");
    check_damaged_document("last-modified: Mon, 01 Jan 2024 00:00:00 GMT");
}

fn check_damaged_document(validator: &str) {
    let words: Vec<_> = (0..500_000).map(|number| format!("\"{number:09}\"")).collect();
    let document = format!("[{}]", words.join(",")).into_bytes();
    let service = Service::start(Kind::Npm, b"tarball");
    service.origin.answers(
        "/demo",
        [Reply::ok(document.clone()).with("content-type: application/json").with(validator)],
    );
    let mut mirror =
        Mirror::start(&service.route(), &["--size", "64MiB", "--verify-ahead", "1MiB"]);
    wait_until("a hit", || is_hit(&mirror.check("/npm/demo", &[], &document)));
    let stored = mirror.get("/npm/demo", &["accept-encoding: gzip"]).body;
    mirror.restart_after(|cache| damage(cache, &stored[stored.len() * 5 / 6..]));
    assert!(is_hit(&mirror.check("/npm/demo", &[], &document)));
    assert!(service.origin.lines().len() > 1);
}

#[test]
fn absolute_links_name_the_host_that_each_client_uses() {
    for (kind, path) in [(Kind::Npm, "/npm/demo"), (Kind::Crates, "/crates/config.json")] {
        let service = Service::start(kind, b"file");
        let mirror = Mirror::of(&service);
        for _ in 0..2 {
            // The two clients send different hosts.
            let other = String::from_utf8(mirror.node.client().get(path).unwrap().body).unwrap();
            let at_node = mirror.text(path, &[]);
            assert!(
                at_node.contains(&format!("\"http://node.example/{}/", kind.preset())),
                "{at_node}"
            );
            assert_eq!(other, at_node.replace("node.example", "node"));
        }
        assert_eq!(service.origin.lines().len(), 2, "{kind:?}");
    }
}

#[test]
fn a_client_revalidates_a_rewritten_document_by_the_tag_of_the_node() {
    let service = Service::start(Kind::PyPi, b"wheel");
    let mirror = Mirror::with(&service, ALWAYS_ASKS);
    let first = mirror.get(&service.index(), &[]);
    let known = format!("if-none-match: {}", first.header("etag").unwrap());
    assert_eq!(mirror.get(&service.index(), &[&known]).status, 304);
    assert!(service.origin.asked(service.kind.index())[1].field("if-none-match").is_some());
    service.publish(b"new wheel");
    assert!(mirror.text(&service.index(), &[&known]).contains(&service.mention(1)));
}
