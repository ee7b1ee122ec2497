//! Documents are stored as gzip, and each client gets a coding that it accepts.
use std::io::Read as _;

use flate2::read::GzDecoder;
use straightway_testing::{random_bytes, wait_until};

use super::documents::{gzip, json};
use super::node::Mirror;
use crate::delivery::damage;
use crate::origins::kinds::Kind;
use crate::origins::service::Service;
use crate::origins::{Hold, Reply};
use crate::process::Answer;

const GZIP: &str = "accept-encoding: gzip";
const MODIFIED: &str = "last-modified: Mon, 01 Jan 2024 00:00:00 GMT";

fn package(root: &str, versions: usize) -> Vec<u8> {
    let version = |number| format!(r#"{{"tarball":"{root}/demo/-/demo-1.0.{number}.tgz"}}"#);
    format!("[{}]", (0..versions).map(version).collect::<Vec<_>>().join(",")).into_bytes()
}

fn coded(bytes: &[u8]) -> Reply {
    json(bytes.to_vec()).with("content-encoding: gzip")
}

fn unpacked(answer: &Answer) -> Vec<u8> {
    assert_eq!(answer.header("content-encoding"), Some("gzip"));
    let mut text = Vec::new();
    GzDecoder::new(&answer.body[..]).read_to_end(&mut text).unwrap();
    text
}

fn holding(answer: &Answer) -> String {
    format!("if-none-match: {}", answer.header("etag").unwrap())
}

#[test]
fn each_client_gets_a_coding_that_it_accepts() {
    let service = Service::start(Kind::Npm, b"tarball");
    service.origin.answers("/demo", [json(package(&service.origin.url(), 100))]);
    let mirror = Mirror::start(&service.route(), &[]);
    let text = package("http://node.example/npm", 100);
    for (list, is_gzip) in [
        ("gzip", true),
        ("identity", false),
        ("br, GZIP ; Q=0.1", true),
        ("gzip;q=0.0", false),
        ("*", true),
        ("*, gzip;q=0", false),
        ("x-gzip", true),
        ("gzip;q=0.5, identity", false),
        ("gzip;q=x", false),
        ("br", false),
    ] {
        let field = format!("accept-encoding: {list}");
        let answer = mirror.get("/npm/demo", &[&field]);
        assert!(text == if is_gzip { unpacked(&answer) } else { answer.body.clone() }, "{list}");
        assert!(answer.header("vary").unwrap().contains("accept-encoding"));
        mirror.wait_until_idle();
        let head = mirror.request("HEAD", "/npm/demo", &[&field]);
        assert_eq!(head.header("content-encoding"), is_gzip.then_some("gzip"), "{list}");
        assert_eq!(head.header("etag"), answer.header("etag"));
        assert!(
            head.header("content-length").is_none_or(|len| len == answer.body.len().to_string())
        );
    }
    assert_eq!(service.origin.lines(), ["GET /demo"]);
}

#[test]
fn each_coding_has_its_own_tag_at_any_public_address() {
    let public = ["--public-url", "https://other.example/cache"];
    for (flags, root) in [(&[][..], "http://node.example"), (&public[..], public[1])] {
        let service = Service::start(Kind::Npm, b"tarball");
        service.origin.answers("/demo", [json(package(&service.origin.url(), 10_000))]);
        let mirror = Mirror::start(&service.route(), flags);
        let expected = package(&format!("{root}/npm"), 10_000);
        for _ in 0..3 {
            let packed = mirror.get("/npm/demo", &[GZIP]);
            assert!(unpacked(&packed) == expected);
            let text = mirror.check("/npm/demo", &[], &expected);
            for copy in [&packed, &text] {
                let answer = mirror.get("/npm/demo", &[GZIP, &holding(copy)]);
                assert_eq!((answer.status, answer.header("etag")), (304, copy.header("etag")));
            }
            mirror.check("/npm/demo", &[&holding(&packed), "range: bytes=0-9"], &expected);
        }
    }
}

#[test]
fn an_unchanged_page_keeps_the_bytes_of_the_service_if_they_are_sound() {
    let service = Service::start(Kind::Go, b"module");
    let mirror = Mirror::of(&service);
    let text = package("", 1000);
    let sound = gzip(&text);
    let mut damaged = sound.clone();
    damaged[sound.len() - 6] ^= 1;
    for bytes in [&sound[..sound.len() - 1], &damaged[..], &[&sound[..], b"more"].concat()[..]] {
        service.origin.answers(service.kind.index(), [coded(bytes)]);
        assert!(!mirror.try_get(&service.index(), &[GZIP]).is_ok_and(|got| got.status == 200));
        mirror.wait_until_idle();
        assert_eq!(mirror.keys(), [""; 0]);
    }
    service.origin.answers(service.kind.index(), [coded(&sound)]);
    for _ in 0..3 {
        mirror.check(&service.index(), &[GZIP], &sound);
        mirror.check(&service.index(), &[], &text);
    }
}

#[test]
fn the_base_url_of_a_compressed_conda_index_leads_to_the_node() {
    let service = Service::start(Kind::Conda, b"package");
    let filling = String::from_utf8(package("", 10_000)).unwrap();
    let index = |root: &str| {
        format!(r#"{{"info":{{"base_url":"{root}/files/"}},"removed":{filling}}}"#).into_bytes()
    };
    service.origin.answers(service.kind.index(), [coded(&gzip(&index(&service.origin.url())))]);
    let mirror = Mirror::of(&service);
    let expected = index("http://node.example/conda");
    let answer = mirror.get(&service.index(), &[GZIP]);
    assert!(unpacked(&answer) == expected);
    mirror.check(&service.index(), &[], &expected);
    assert_eq!(mirror.get(&service.index(), &[GZIP, &holding(&answer)]).status, 304);
}

#[test]
fn a_page_that_began_as_text_goes_on_as_text() {
    let service = Service::start(Kind::Go, b"module");
    let text = "v1.0.0\n".repeat(100);
    let page = Reply::ok(text.clone()).with(MODIFIED);
    // A new page of unknown length would be compressed.
    service.origin.answers(service.kind.index(), [page.clone().cut_at(300), page.chunked()]);
    Mirror::of(&service).check(&service.index(), &[GZIP], text.as_bytes());
}

#[test]
fn a_compressed_page_with_only_a_date_goes_on_only_with_the_same_bytes() {
    let stored = gzip(&random_bytes(1, 3 << 20));
    let same_text = [gzip(b""), stored.clone()].concat();
    let dated =
        |bytes: &[u8]| Reply::ok(bytes.to_vec()).with("content-encoding: gzip").with(MODIFIED);
    for (later, expected) in [(&stored, Some(true)), (&same_text, None)] {
        let service = Service::start(Kind::Go, b"module");
        service.origin.answers(service.kind.index(), [dated(&stored), dated(later)]);
        let mut mirror =
            Mirror::start(&service.route(), &["--size", "64MiB", "--verify-ahead", "1MiB"]);
        mirror.check(&service.index(), &[GZIP], &stored);
        mirror.wait_for_keys("/list", 1);
        mirror.restart_after(|cache| damage(cache, &stored[stored.len() * 5 / 6..]));
        let answer = mirror.try_get(&service.index(), &[GZIP]).ok();
        assert_eq!(answer.map(|answer| answer.body == stored), expected);
        assert!(service.origin.asked(service.kind.index()).len() > 1);
    }
}

#[test]
fn the_clients_that_wait_for_a_page_share_one_copy_with_public_links() {
    let service = Service::start(Kind::Npm, b"tarball");
    let (reply, hold) = json(package(&service.origin.url(), 10_000)).held_at(200_000);
    service.origin.answers("/demo", [reply]);
    service.origin.answers("/other", [json(package(&service.origin.url(), 9_000))]);
    let mirror = Mirror::start(&service.route(), &["--public-url", "https://other.example"]);
    let expected = |versions| package("https://other.example/npm", versions);
    let mut clients = [(); 4].map(|()| mirror.node.client());
    for client in &mut clients {
        client.send("GET", "/npm/demo", &[("accept-encoding", "gzip")], None).unwrap();
    }
    wait_until("the download has begun", Hold::is_any_reached);
    assert!(unpacked(&mirror.get("/npm/other", &[GZIP])) == expected(9_000));
    hold.release();
    for client in &mut clients {
        let answer = client.answer("GET").unwrap();
        // Only a copy in memory has a known length.
        assert_eq!(answer.header("content-length"), Some(&*answer.body.len().to_string()));
        assert!(unpacked(&answer) == expected(10_000));
    }
}

#[test]
fn a_slow_page_with_public_links_begins_before_its_end_has_arrived() {
    let service = Service::start(Kind::Npm, b"tarball");
    let (reply, hold) = json(package(&service.origin.url(), 10_000)).held_at(200_000);
    service.origin.answers("/demo", [reply]);
    let mirror = Mirror::start(&service.route(), &["--public-url", "https://other.example"]);
    let incoming = mirror.open("/npm/demo", &[GZIP]);
    hold.release();
    assert!(unpacked(&incoming.whole().unwrap()) == package("https://other.example/npm", 10_000));
}
