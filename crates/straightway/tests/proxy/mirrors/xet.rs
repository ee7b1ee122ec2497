//! Large files of the hub by Xet, from the plain file that the node stores.
use serde_json::Value;
use straightway_testing::wait_until;

use super::hub::{BODY, FILE, Hub, OID, READER, XET_HASH, at_node, private};
use super::node::{ALWAYS_ASKS, Mirror};
use crate::origins::{Reply, is_hit};
use crate::process::{Answer, Client};

const SIZE: [&str; 2] = ["--size", "64MiB"];
const STRANGER: &str = "authorization: Bearer hf_stranger";

/// The path at which the head of the file offers a token.
fn token_path(mirror: &Mirror, login: &str) -> String {
    let head = mirror.request("HEAD", FILE, &[login]);
    assert_eq!(head.header("x-xet-hash"), Some(XET_HASH));
    at_node(&head.header("link").unwrap().split_once('>').unwrap().0[1..]).to_owned()
}

fn list_terms(mirror: &Mirror, token: &Value, hash: &str, range: &str) -> Answer {
    let path = format!("{}/v1/reconstructions/{hash}", at_node(token["casUrl"].as_str().unwrap()));
    let token = format!("authorization: Bearer {}", token["accessToken"].as_str().unwrap());
    mirror.get(&path, &[&token, &format!("range: bytes={range}")])
}

/// The targets of all terms, by the token at this path.
fn terms_by(mirror: &Mirror, token_path: &str, login: &str) -> Vec<String> {
    let token = mirror.get(token_path, &[login]).json();
    let listed = list_terms(mirror, &token, XET_HASH, "0-255999999").json();
    let url = |term: &Value| &listed["fetch_info"][term["hash"].as_str().unwrap()][0]["url"];
    let terms = listed["terms"].as_array().unwrap_or_else(|| panic!("{listed}"));
    terms.iter().map(|term| at_node(url(term).as_str().unwrap()).to_owned()).collect()
}

fn terms(mirror: &Mirror, login: &str) -> Vec<String> {
    terms_by(mirror, &token_path(mirror, login), login)
}

/// The bytes of these terms. `None`: one of them is refused or cut.
fn download(mirror: &Mirror, terms: &[String]) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    for term in terms {
        let answer = mirror.try_get(term, &[]).ok().filter(|answer| answer.status == 200)?;
        let mut rest = &answer.body[..];
        while let Some((header, chunks)) = rest.split_first_chunk::<8>() {
            let len = u32::from_le_bytes([header[1], header[2], header[3], 0]) as usize;
            assert!(header[0] == 0 && header[..4] == header[4..] && len <= 128 << 10);
            bytes.extend_from_slice(&chunks[..len]);
            rest = &chunks[len..];
        }
    }
    Some(bytes)
}

#[track_caller]
fn check(mirror: &Mirror, terms: &[String]) {
    assert!(download(mirror, terms).is_some_and(|bytes| bytes == *BODY));
}

#[test]
fn a_file_is_served_from_its_stored_body_also_in_an_outage() {
    let mut hub = Hub::start();
    let mut mirror = Mirror::start(&hub.route(), &SIZE);
    let first = terms(&mirror, READER);
    assert_eq!(first.len(), 2);
    check(&mirror, &first);
    wait_until("a hit", || is_hit(&mirror.check(FILE, &[READER], &BODY)));
    let token = mirror.get(&token_path(&mirror, READER), &[READER]).json();
    let further_list = |mirror: &Mirror| list_terms(mirror, &token, XET_HASH, "2097152-").status;
    hub.origin.stop();
    hub.storage.stop();
    mirror.restart();
    assert_eq!(further_list(&mirror), 200);
    let second = terms(&mirror, READER);
    check(&mirror, &first);
    check(&mirror, &second);
    mirror.restart_after(|cache| {
        std::fs::remove_dir_all(cache.with_extension("data").join("xet")).unwrap();
    });
    assert_eq!(mirror.get(&first[1], &[]).status, 410, "its first term was never verified");
    terms(&mirror, READER);
    assert_eq!(further_list(&mirror), 410, "only another client has begun again");
    assert_eq!(list_terms(&mirror, &token, XET_HASH, "0-9").status, 200);
    assert_eq!(further_list(&mirror), 200);
}

/// Kills a node after the first of five terms. Afterwards the storage sends the right bytes.
fn interrupted(is_wrong: bool) -> (Hub, Mirror, Vec<String>) {
    let hub = Hub::with_body(BODY.repeat(4).into());
    let mut mirror = Mirror::start(&(hub.route() + "max_object = '1KiB'"), &SIZE);
    hub.set_wrong(is_wrong);
    let terms = terms(&mirror, READER);
    // Otherwise the node could read ahead to the digest while it saves the term's checksum.
    let held = hub.last_byte.lock();
    download(&mirror, &terms[..1]).expect("the first term");
    mirror.kill_and_start();
    drop(held);
    hub.set_wrong(false);
    (hub, mirror, terms)
}

#[test]
fn a_download_outlasts_a_crash() {
    let (_hub, mirror, terms) = interrupted(false);
    assert!(download(&mirror, &terms[1..]).is_some_and(|rest| rest == BODY.repeat(4)[2 << 20..]));
}

#[test]
fn a_wrong_term_from_before_a_crash_cannot_be_completed() {
    let (_hub, mirror, terms) = interrupted(true);
    assert_eq!(mirror.get(&terms[4], &[]).status, 410);
}

#[test]
fn a_wrong_checksum_that_was_saved_does_not_block_the_file() {
    let (_hub, mirror, _) = interrupted(true);
    wait_until("the right term", || {
        download(&mirror, &terms(&mirror, READER)[..1])
            .is_some_and(|bytes| BODY.starts_with(&bytes))
    });
}

#[test]
fn a_file_that_is_not_stored_is_verified_too() {
    let hub = Hub::start();
    let mirror = Mirror::start(&(hub.route() + "max_object = '1KiB'"), &SIZE);
    let terms = terms(&mirror, READER);
    check(&mirror, &terms);
    hub.set_wrong(true);
    assert!(mirror.try_get(&terms[0], &[]).is_err(), "a wrong range comes to its end");
}

#[test]
fn terms_of_a_wrong_file_cannot_be_completed() {
    let hub = Hub::start();
    let mirror = Mirror::start(&hub.route(), &SIZE);
    hub.set_wrong(true);
    let wrong = terms(&mirror, READER);
    assert!(download(&mirror, &wrong).is_none());
    wait_until("the verdict", || mirror.get(&wrong[1], &[]).status == 410);
    hub.set_wrong(false);
    wait_until("a download", || {
        download(&mirror, &terms(&mirror, READER)).is_some_and(|bytes| bytes == *BODY)
    });
    assert_eq!(mirror.get(&wrong[1], &[]).status, 410);
}

#[test]
fn a_token_opens_one_file_for_as_long_as_the_hub_agrees() {
    let hub = Hub::start();
    let mirror = Mirror::start(&(hub.route() + ALWAYS_ASKS), &SIZE);
    let path = token_path(&mirror, READER);
    let refusal = mirror.get(&path, &[STRANGER]);
    assert_eq!((refusal.status, refusal.header("x-error-code")), (401, Some("GatedRepo")));
    let mut token = mirror.get(&path, &[READER]).json();
    assert_eq!(list_terms(&mirror, &token, &"d".repeat(64), "0-9").status, 404);
    assert_eq!(list_terms(&mirror, &token, XET_HASH, "9999999-").status, 416);

    let terms = terms(&mirror, READER);
    let (first, in_url) = terms[0].split_once("?token=").unwrap();
    let of_list = token["accessToken"].as_str().unwrap();
    for wrong in [&in_url[1..], of_list, ""] {
        assert_eq!(mirror.get(&format!("{first}?token={wrong}"), &[]).status, 403);
    }
    assert_eq!(mirror.get(&terms[0].replace("/terms/0", "/terms/2"), &[]).status, 403);
    token["accessToken"] = in_url.into();
    assert_eq!(list_terms(&mirror, &token, XET_HASH, "0-9").status, 401);

    check(&mirror, &terms);
    hub.origin.otherwise(|_| Reply::status(401));
    assert_eq!(mirror.get(&terms[0], &[]).status, 401);
}

#[test]
fn a_purge_ends_the_urls_of_a_file() {
    let mut hub = Hub::start();
    let mirror = Mirror::start(&hub.route(), &SIZE);
    let terms = terms(&mirror, READER);
    check(&mirror, &terms);
    hub.origin.stop();
    assert!(mirror.request("PURGE", FILE, &[]).status < 300);
    assert_eq!(mirror.get(&terms[0], &[]).status, 502);
}

#[test]
fn a_hash_from_a_list_leads_to_its_file() {
    let hub = Hub::start();
    let mirror = Mirror::start(&hub.route(), &SIZE);
    let mut client = Client::connect(mirror.node.data).unwrap();
    let api = "/huggingface/api/models/org/m";
    let described =
        client.request("POST", &format!("{api}/paths-info/main"), &[], Some(b"paths=a"));
    for list in [mirror.get(&format!("{api}/tree/main"), &[]).json(), described.unwrap().json()] {
        assert!(list[0]["xetHash"].is_null() && list[1]["xetHash"] == XET_HASH, "{list}");
    }
    let path = format!("{api}/xet-read-token/main");
    assert_eq!(mirror.get(&path, &[STRANGER]).status, 401);
    check(&mirror, &terms_by(&mirror, &path, READER));
    let token = mirror.get(&path, &[READER]).json();
    assert_eq!(list_terms(&mirror, &token, &OID, "0-9").status, 200);
    assert_eq!(list_terms(&mirror, &token, &"d".repeat(64), "0-9").status, 404);
}

#[test]
fn a_token_has_the_rights_at_the_node_of_the_client_that_got_it() {
    let hub = Hub::start();
    let dir = tempfile::tempdir().unwrap();
    let (settings, login) = private(&hub, dir.path());
    let mut mirror = Mirror::start(&settings, &SIZE);
    assert_eq!(mirror.get(&token_path(&mirror, login), &[]).status, 401);
    let terms = terms(&mirror, login);
    check(&mirror, &terms);
    assert_eq!(mirror.get(&terms[0].replace("token=", "token=A"), &[]).status, 401);
    std::fs::write(dir.path().join("token"), "other-0123456789abcdef").unwrap();
    mirror.restart();
    assert_eq!(mirror.get(&terms[0], &[]).status, 401);
}

#[test]
fn a_client_that_may_copy_files_gets_all_their_hashes() {
    let hub = Hub::start();
    let mirror = Mirror::start(&hub.route(), &SIZE);
    let path = "/huggingface/api/models/org/m/paths-info/main";
    let login = READER.split_once(": ");
    let mut client = Client::connect(mirror.node.data).unwrap();
    let described = client.request("POST", path, login.as_slice(), Some(b"paths=small"));
    assert_eq!(described.unwrap().json()[0]["xetHash"], "small");
}

#[test]
fn the_links_of_a_download_have_the_public_prefix() {
    let hub = Hub::start();
    let mirror = Mirror::start(&format!("public_url = 'http://node/team'\n{}", hub.route()), &SIZE);
    let path = token_path(&mirror, READER);
    let token = mirror.get(&path, &[READER]).json();
    let terms = terms_by(&mirror, &path, READER);
    for link in [path.as_str(), at_node(token["casUrl"].as_str().unwrap()), terms[0].as_str()] {
        assert!(link.starts_with("/team/huggingface/"), "{link}");
    }
    check(&mirror, &terms);
}

#[test]
fn a_download_by_xet_is_a_pull() {
    let hub = Hub::start();
    let mirror = Mirror::start(&hub.route(), &SIZE);
    check(&mirror, &terms(&mirror, READER));
    mirror.wait_for_pull("huggingface:org/m");
}

#[test]
fn an_error_tells_the_hubs_refusal_from_an_outage_and_a_deny_rule() {
    let hub = Hub::start();
    let mirror = Mirror::start(&hub.route(), &SIZE);
    let path = token_path(&mirror, READER);
    let error = |mirror: &Mirror, login: &str| mirror.get(&path, &[login]).json()["error"].clone();
    assert_eq!(error(&mirror, STRANGER), "the hub refuses the file");
    let denying = Mirror::start(&(hub.route() + "deny = '*'"), &SIZE);
    assert_eq!(error(&denying, READER), "the node's allow or deny rules refuse the file");
    hub.origin.otherwise(|_| Reply::status(503));
    let newcomer = "authorization: Bearer hf_newcomer";
    assert_eq!(error(&mirror, newcomer), "the file cannot be fetched from the hub now");
}
