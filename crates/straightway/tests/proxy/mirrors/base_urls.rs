//! The shards and packages that a conda index places on another host come through the node.
use straightway_testing::{flip_on_disk, offset_of, random_bytes};

use super::node::Mirror;
use crate::origins::kinds::sha256;
use crate::origins::{Origin, Reply};

const JSON: &str = "/conda/team/noarch/repodata.json";
const ZSTD: &str = "/conda/team/noarch/repodata.json.zst";
const SHARDS: &str = "/conda/team/noarch/repodata_shards.msgpack.zst";
const SIZE: [&str; 2] = ["--size", "64MiB"];

/// The index at `path`, without its compression.
fn index(path: &str, base_url: &str) -> Vec<u8> {
    if path.ends_with("msgpack.zst") {
        let len = u16::try_from(base_url.len()).unwrap().to_be_bytes();
        return [&b"\x81\xa4info\x81\xafshards_base_url\xda"[..], &len, base_url.as_bytes()]
            .concat();
    }
    format!(r#"{{"info":{{"base_url":"{base_url}"}}{}}}"#, " ".repeat(300_000)).into()
}

fn file(path: &str, base_url: &str) -> Vec<u8> {
    let text = index(path, base_url);
    if path == JSON { text } else { zstd::encode_all(&text[..], 3).unwrap() }
}

fn channel(base_url: String) -> Origin {
    Origin::answering(move |asked| {
        Reply::ok(file(&format!("/conda{}", asked.target), &base_url)).with("etag: \"1\"")
    })
}

fn route(origin: &str, files: Option<&Origin>) -> String {
    let hosts = files.map_or_default(|files| format!("allow_hosts = ['{}']", files.url()));
    format!("[[route]]\nmirror = 'conda'\norigin = '{origin}'\nttl = '1h'\n{hosts}\n")
}

/// Checks that these indexes lead to `folder` in the mirror at `node`, whatever the client has of the origin's bytes.
fn check_links(mirror: &Mirror, paths: &[&str], node: &str, folder: &str) {
    for &path in paths {
        let base_url = if path == SHARDS {
            format!("../../{folder}")
        } else {
            format!("{node}/conda/{folder}")
        };
        for fields in [&["range: bytes=5-9"][..], &[], &[], &["if-none-match: \"1\""]] {
            let answer = mirror.get(path, fields);
            assert_eq!(answer.status, 200, "{path} {fields:?}");
            let condition = format!("if-none-match: {}", answer.header("etag").unwrap());
            let text = if path == JSON {
                answer.body
            } else {
                zstd::decode_all(&answer.body[..]).unwrap()
            };
            assert_eq!(sha256(&text), sha256(&index(path, &base_url)), "{path} {fields:?}");
            assert_eq!(mirror.get(path, &[&condition]).status, 304);
        }
    }
}

#[test]
fn a_stored_index_keeps_its_bytes_until_its_host_is_allowed() {
    let files = Origin::answering(|_| Reply::ok("file"));
    let base_url = format!("{}/pool/", files.url());
    let mut channel = channel(base_url.clone());
    let mirror = Mirror::start(&route(&channel.url(), None), &SIZE);
    for path in [JSON, ZSTD, SHARDS].repeat(3) {
        mirror.check(path, &[], &file(path, &base_url));
    }
    assert_eq!(mirror.get(ZSTD, &["range: bytes=5-9"]).body, file(ZSTD, &base_url)[5..10]);
    assert_eq!(mirror.get(ZSTD, &["if-none-match: \"1\""]).status, 304);
    assert_eq!(channel.lines().len(), 3);
    assert!(files.lines().is_empty());

    channel.stop();
    mirror.reload(&route(&channel.url(), Some(&files)));
    let folder = format!("-/{}/pool/", files.address);
    check_links(&mirror, &[JSON, ZSTD, SHARDS], "http://node.example", &folder);
    mirror.check(&format!("/conda/{folder}a-1-0.conda"), &[], b"file");
}

#[test]
fn a_path_gets_the_public_address_and_a_relative_url_stays() {
    let origin = channel("/pool".to_owned());
    let settings = format!("public_url = 'https://a.example/p'\n{}", route(&origin.url(), None));
    check_links(&Mirror::start(&settings, &SIZE), &[JSON, SHARDS], "https://a.example/p", "pool/");
    let origin = channel("./shards/".to_owned());
    Mirror::start(&route(&origin.url(), None), &SIZE).check(
        SHARDS,
        &[],
        &file(SHARDS, "./shards/"),
    );
}

#[test]
fn an_office_leads_its_clients_to_itself() {
    let files = Origin::answering(|_| Reply::ok("file"));
    let channel = channel(format!("{}/pool/", files.url()));
    let centre = Mirror::start(&route(&channel.url(), Some(&files)), &SIZE);
    let centre_url = format!("http://{}/conda", centre.node.data);
    let office = Mirror::start(&route(&centre_url, Some(&files)), &SIZE);
    let folder = format!("-/{}/pool/", files.address);
    check_links(&office, &[JSON, ZSTD], "http://node.example", &folder);
    office.check(&format!("/conda/{folder}a-1-0.conda"), &[], b"file");
}

#[test]
fn a_shard_must_have_the_digest_in_its_name() {
    let files = Origin::answering(|_| Reply::ok("shard"));
    let channel = Origin::start();
    let mirror = Mirror::start(&route(&channel.url(), Some(&files)), &SIZE);
    let path = |body: &[u8]| format!("/conda/-/{}/{}.msgpack.zst", files.address, sha256(body));
    mirror.check(&path(b"shard"), &[], b"shard");
    assert!(!mirror.try_get(&path(b"other"), &[]).is_ok_and(|answer| answer.status == 200));
}

#[test]
fn a_denied_package_is_refused_in_any_folder_of_another_host() {
    let files = Origin::answering(|_| Reply::ok("file"));
    let channel = Origin::start();
    let rules = "allow = ['good', 'bad']\ndeny = ['team/bad', 'closed/*']";
    let mirror = Mirror::start(&(route(&channel.url(), Some(&files)) + rules), &SIZE);
    for (name, status) in [
        ("pool/good", 200),
        ("pool/other", 403),
        ("pool/bad", 403),
        ("a/noarch/bad", 403),
        ("closed/noarch/good", 403),
    ] {
        let path = format!("/conda/-/{}/{name}-1-0.conda", files.address);
        assert_eq!(mirror.get(&path, &[]).status, status, "{name}");
    }
}

#[test]
fn a_token_in_the_url_of_the_channel_is_not_lost_on_the_way_to_a_file() {
    let files = Origin::start();
    let base_url = format!("{}/pool/", files.url());
    let channel = channel(base_url.clone());
    let token = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&token, "the-token-of-the-team").unwrap();
    let access = format!("private = ['/']\ntoken_file = '{}'\n", token.path().display());
    let mirror = Mirror::start(&(access + &route(&channel.url(), Some(&files))), &SIZE);
    let password = format!(
        "authorization: Basic {}",
        data_encoding::BASE64.encode(b"team:the-token-of-the-team")
    );
    let folder = format!("-/{}/pool/", files.address);
    let at_node = index(JSON, &format!("http://node.example/conda/{folder}"));
    for _ in 0..3 {
        mirror.check(JSON, &[&password], &index(JSON, &base_url));
        mirror.check(JSON, &["authorization: Bearer the-token-of-the-team"], &at_node);
    }
    let shards = zstd::decode_all(&mirror.get(SHARDS, &[&password]).body[..]).unwrap();
    assert_eq!(shards, index(SHARDS, &format!("../../{folder}")));
}

#[test]
fn an_index_is_confirmed_although_its_start_is_lost() {
    let channel = Origin::start();
    let body = random_bytes(1, 3_000_000);
    let index = Reply::ok(body.clone()).with("etag: \"1\"");
    channel.answers("/team/noarch/repodata_shards.msgpack.zst", [index, Reply::status(404)]);
    let mut mirror =
        Mirror::start(&route(&channel.url(), None), &["--size", "64MiB", "--verify-ahead", "0"]);
    mirror.check(SHARDS, &[], &body);
    mirror.wait_until_idle();
    mirror.restart_after(|cache| {
        drop(flip_on_disk(cache, offset_of(cache, &body[2_000_000..][..32])));
    });
    assert_eq!(mirror.get(SHARDS, &["if-none-match: \"1\""]).status, 304);
}
