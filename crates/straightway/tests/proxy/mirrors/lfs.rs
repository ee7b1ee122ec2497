//! Git LFS downloads of a cloned model.
use serde_json::json;
use straightway_testing::wait_until;

use super::hub::{BODY, FILE, Hub, OID, READER, at_node, private};
use super::node::Mirror;
use crate::origins::{Reply, is_hit};
use crate::process::{Answer, Client};

const SIZE: [&str; 2] = ["--size", "64MiB"];

/// A batch for the file and for an object that the model lacks.
fn batch(mirror: &Mirror, operation: &str, login: &str) -> Answer {
    let objects = [&*OID, &"d".repeat(64)].map(|oid| json!({ "oid": oid, "size": BODY.len() }));
    let body = json!({ "operation": operation, "transfers": ["xet", "basic"], "objects": objects });
    let path = "/huggingface/org/m.git/info/lfs/objects/batch";
    let login = login.split_once(": ");
    let mut client = Client::connect(mirror.node.data).unwrap();
    client.request("POST", path, login.as_slice(), Some(body.to_string().as_bytes())).unwrap()
}

/// The target and the login with which git downloads the file.
fn link(mirror: &Mirror, login: &str) -> (String, String) {
    let answer = batch(mirror, "download", login).json();
    let action = &answer["objects"][0]["actions"]["download"];
    let login = format!("authorization: {}", action["header"]["Authorization"].as_str().unwrap());
    (at_node(action["href"].as_str().unwrap()).to_owned(), login)
}

#[test]
fn a_stored_file_is_revalidated_without_its_storage() {
    let hub = Hub::start();
    let mirror = Mirror::start(&format!("{}ttl = '0s'", hub.route()), &SIZE);
    mirror.check(FILE, &[READER], &BODY);
    mirror.wait_until_idle();
    let asked = || [&hub.origin, &hub.storage].map(|server| server.count(|_| true));
    let before = asked();
    mirror.check(FILE, &[READER], &BODY);
    mirror.wait_until_idle();
    assert!(asked()[0] > before[0] && asked()[1] == before[1], "{:?}", hub.storage.lines());
}

#[test]
fn an_object_is_the_stored_body_of_its_file_for_those_who_may_read_it() {
    let mut hub = Hub::start();
    let mirror = Mirror::start(&hub.route(), &SIZE);
    wait_until("a hit", || is_hit(&mirror.check(FILE, &[READER], &BODY)));
    let downloads =
        |hub: &Hub| hub.storage.count(|asked| asked.field("range") != Some("bytes=0-0"));
    let before = downloads(&hub);
    let (target, login) = link(&mirror, READER);
    wait_until("a hit", || is_hit(&mirror.check(&target, &[&login], &BODY)));
    assert_eq!(downloads(&hub), before);
    assert_eq!(batch(&mirror, "download", READER).json()["objects"][1]["error"]["code"], 404);
    assert_eq!(batch(&mirror, "download", "").status, 401);
    assert_eq!(mirror.get(&target, &[]).status, 401);
    assert_eq!(mirror.get(&target.replace("/org/m/", "/org/own/"), &[&login]).status, 404);
    assert!(batch(&mirror, "upload", READER).json()["objects"][0]["actions"]["upload"].is_object());

    hub.origin.stop();
    mirror.check(&link(&mirror, READER).0, &[&login], &BODY);
    assert_ne!(mirror.get(&target, &[]).status, 200);
}

#[test]
fn an_object_passes_two_tiers() {
    let hub = Hub::start();
    let centre = Mirror::start(&hub.route(), &SIZE);
    let origin = format!("http://{}/huggingface", centre.node.data);
    let route = format!("[[route]]\nmirror = 'huggingface'\norigin = '{origin}'");
    let office = Mirror::start(&route, &SIZE);
    let (target, login) = link(&office, READER);
    office.check(&target, &[&login], &BODY);
}

#[test]
fn a_login_page_opens_no_stored_object() {
    let hub = Hub::start();
    let mirror = Mirror::start(&hub.route(), &SIZE);
    wait_until("a hit", || is_hit(&mirror.check(FILE, &[READER], &BODY)));
    let page = || Reply::ok("<html>Sign in</html>").with("content-type: text/html");
    let actions = json!({ "download": { "href": format!("{}/login", hub.storage.url()) } });
    let links = json!({ "objects": [{ "oid": *OID, "actions": actions }] });
    hub.storage.otherwise(move |_| page());
    // The page stands in for the answer to the batch, or for the object behind its link.
    for (repository, answer) in [("a", page()), ("b", Reply::ok(links.to_string()))] {
        hub.origin.answers(&format!("/org/{repository}.git/info/lfs/objects/batch"), [answer]);
        let target =
            format!("/huggingface/org/{repository}/info/lfs/objects/{}/{}", *OID, BODY.len());
        let answer = mirror.try_get(&target, &["authorization: Bearer hf_stranger"]);
        assert!(!answer.is_ok_and(|answer| answer.status == 200), "{repository}");
    }
    assert_ne!(hub.storage.count(|asked| asked.target == "/login"), 0);
}

#[test]
fn a_batch_whose_answer_would_repeat_a_long_path_is_refused() {
    let hub = Hub::start();
    let mirror = Mirror::start(&hub.route(), &SIZE);
    let objects = vec![json!({ "oid": *OID, "size": 1 }); 2000];
    let body = json!({ "operation": "download", "objects": objects }).to_string();
    let path = format!("/huggingface/org/{}.git/info/lfs/objects/batch", "m".repeat(1000));
    let mut client = Client::connect(mirror.node.data).unwrap();
    assert_eq!(client.request("POST", &path, &[], Some(body.as_bytes())).unwrap().status, 413);
}

#[test]
fn the_paths_of_git_are_as_private_as_the_files() {
    let hub = Hub::start();
    let dir = tempfile::tempdir().unwrap();
    let (settings, token) = private(&hub, dir.path());
    let mirror =
        Mirror::start(&settings.replacen("/huggingface/", "/huggingface/org/m/", 1), &SIZE);
    assert_eq!(batch(&mirror, "download", "").status, 401);
    assert_eq!(batch(&mirror, "download", token).status, 200);
}

#[test]
fn an_object_is_verified() {
    let hub = Hub::start();
    let mirror = Mirror::start(&hub.route(), &SIZE);
    hub.set_wrong(true);
    let (target, login) = link(&mirror, READER);
    assert!(!mirror.try_get(&target, &[&login]).is_ok_and(|answer| answer.status == 200));
}

#[test]
fn a_token_that_may_read_downloads_with_the_credentials_of_the_route() {
    let hub = Hub::start();
    let dir = tempfile::tempdir().unwrap();
    let (settings, token) = private(&hub, dir.path());
    let mirror = Mirror::start(&settings, &SIZE);
    let (target, login) = link(&mirror, token);
    mirror.check(&target, &[&login], &BODY);
    assert_eq!(mirror.get(&target, &[]).status, 401);
    assert_eq!(batch(&mirror, "upload", token).status, 403);
}

#[test]
fn the_link_of_a_batch_serves_its_login_and_no_other() {
    let hub = Hub::start();
    let mirror = Mirror::start(&hub.route(), &SIZE);
    let (target, login) = link(&mirror, READER);
    mirror.check(&target, &[&login], &BODY);
    assert_eq!(hub.origin.count(|asked| asked.field("authorization").is_some()), 1);
    assert_eq!(mirror.get(&target, &[]).status, 401);
    assert_eq!(mirror.get(&target, &["authorization: Bearer hf_stranger"]).status, 401);
}

#[test]
fn a_link_ends_when_the_storage_or_the_hub_refuses() {
    let hub = Hub::start();
    let path = "/org/m.git/info/lfs/objects/batch";
    let mirror = Mirror::start(&hub.route(), &SIZE);
    let (target, login) = link(&mirror, READER);
    hub.origin.decides(path, |_| Reply::status(401));
    assert_eq!(batch(&mirror, "download", READER).status, 401);
    assert_eq!(mirror.get(&target, &[&login]).status, 401);

    let give = |name: &str| {
        let actions = json!({ "download": { "href": format!("{}/{name}", hub.storage.url()) } });
        let links = json!({ "objects": [{ "oid": *OID, "actions": actions }] });
        hub.origin.decides(path, move |_| Reply::ok(links.to_string()));
    };
    hub.storage.decides("/expired", |_| Reply::status(403));
    give("expired");
    let (target, login) = link(&mirror, "authorization: Bearer hf_other");
    give("signed");
    mirror.check(&target, &[&login], &BODY);
    assert!(!hub.storage.asked("/expired").is_empty());
}

#[test]
fn the_link_of_an_object_has_the_public_prefix() {
    let hub = Hub::start();
    let mirror = Mirror::start(&format!("public_url = 'http://node/team'\n{}", hub.route()), &SIZE);
    let (target, login) = link(&mirror, READER);
    assert!(target.starts_with("/team/huggingface/"), "{target}");
    mirror.check(&target, &[&login], &BODY);
}
