//! The ledger outlasts new addresses of a mirror and damage, and its leases protect files while a client fetches them.
use std::fs;

use serde_json::{Value, json};
use straightway_testing::wait_until;

use super::{KEEP, assert_all_served, rows, start, warm_each};
use crate::origins::releases::{Services, Source};
use crate::origins::site::Site;
use crate::process::Client;

pub(super) const OWN_FILE: &str = "/huggingface/org/own/resolve/main/config.json";

pub(super) fn admin(site: &Site, method: &str, path: &str, body: &Value) -> (u16, Value) {
    let body = (!body.is_null()).then(|| body.to_string());
    let mut client = Client::connect(site.node.admin).unwrap();
    let answer = client.request(method, path, &[], body.as_deref().map(str::as_bytes)).unwrap();
    (answer.status, answer.json())
}

fn stats(site: &Site) -> Value {
    admin(site, "GET", "/api/stats", &Value::Null).1
}

/// The reasons of the node's health that are about keeps.
pub(super) fn troubled_keeps(site: &Site) -> Vec<Value> {
    let reasons = stats(site)["health"]["reasons"].as_array().unwrap().clone();
    let of_keeps = reasons.into_iter().filter(|reason| reason["kind"] == "keep");
    of_keeps.map(|reason| reason["subject"].clone()).collect()
}

pub(super) fn import_own_model(site: &Site) {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("config.json"), "own").unwrap();
    let folder = folder.path().to_str().unwrap();
    site.run(&[&["import", folder, "--as", "huggingface:org/own"], KEEP].concat());
}

/// Flips a bit in each copy of a text.
pub(super) fn damage(cache_file: &mut [u8], text: &str) {
    let places: Vec<_> = memchr::memmem::find_iter(cache_file, text).collect();
    assert!(!places.is_empty(), "the cache file lacks {text}");
    for place in places {
        cache_file[place + text.len() - 1] ^= 1;
    }
}

#[test]
fn a_new_url_of_a_mirror_loses_nothing_and_frees_no_own_name() {
    let (services, mut site) = start();
    let releases = warm_each(&services, &site, KEEP);
    import_own_model(&site);
    let successors = Services::start();
    successors.publish(Source::Hub, "own");
    let later = Source::KINDS.map(|source| successors.publish(source, "later"));
    site.edit_settings(|settings| settings.replace(&services.routes(), &successors.routes()));
    site.run(&["reload"]);
    assert_eq!((site.get(OWN_FILE).body, successors.requests()), (b"own".to_vec(), 0));
    for release in &later {
        site.warm(&release.artifact(), KEEP);
    }
    site.go_offline();
    assert_all_served(&site, &later);
    assert_all_served(&site, &releases[..2]);
    assert_eq!(troubled_keeps(&site), Vec::<Value>::new());
}

#[test]
fn an_own_name_stays_closed_after_both_ends_of_its_route_have_changed() {
    let (services, site) = start();
    import_own_model(&site);
    let successors = Services::start();
    successors.publish(Source::Hub, "own");
    let routes = successors.routes().replacen("origin", "path = '/models/'\norigin", 1);
    site.edit_settings(|settings| settings.replace(&services.routes(), &routes));
    site.run(&["reload"]);
    let path = OWN_FILE.replace("huggingface", "models");
    assert_eq!((site.get(&path).status >= 400, successors.requests()), (true, 0));
    wait_until("health names the model", || troubled_keeps(&site).len() == 1);
    site.run(&["rm", "huggingface:org/own"]);
    assert_eq!(site.get(&path).status, 200);
}

#[test]
fn an_own_name_stays_closed_at_a_path_that_is_given_to_another_hub() {
    let (services, mut site) = start();
    import_own_model(&site);
    let other = Services::start();
    other.publish(Source::Hub, "own");
    let moved = services.routes().replacen("origin", "path = '/old/'\norigin", 1);
    let hub = other.routes().split_inclusive("ttl = '0s'\n").next().unwrap().to_owned();
    site.edit_settings(|settings| settings.replace(&services.routes(), &(hub + &moved)));
    for _ in 0..2 {
        site.restart();
        assert_eq!((site.get(OWN_FILE).status >= 400, other.requests()), (true, 0));
        assert_eq!(site.get(&OWN_FILE.replace("huggingface", "old")).body, b"own");
    }
}

#[test]
fn new_paths_of_a_mirror_lose_no_kept_file() {
    let (services, mut site) = start();
    let page = |site: &Site, path: &str, name: &str| {
        String::from_utf8(site.get(&format!("{path}simple/{name}/")).body).unwrap()
    };
    site.edit_settings(|settings| {
        settings.replacen("mirror = 'pypi'", "mirror = 'pypi'\npath = '/first/'", 1)
    });
    let mut kept = Vec::new();
    for (name, next_path) in [("first", "/second/"), ("second", "/last/")] {
        site.restart();
        let release = services.publish(Source::PyPi, name);
        site.warm(&release.artifact(), KEEP);
        let path = format!("/{name}/");
        let links = page(&site, &path, name);
        let link = links.split("href=\"").nth(1).and_then(|rest| rest.split(['"', '#']).next());
        kept.push((release, link.unwrap().replacen(&path, "/last/", 1)));
        site.edit_settings(|settings| settings.replacen(&path, next_path, 1));
    }
    site.go_offline();
    for (release, link) in kept {
        assert!(page(&site, "/last/", &release.name).contains(&link), "{link}");
        assert_eq!(site.get(&link).body, release.payload());
    }
    assert_eq!(troubled_keeps(&site), Vec::<Value>::new());
}

#[test]
fn one_damaged_copy_of_the_ledger_is_written_again() {
    let (services, mut site) = start();
    let releases = warm_each(&services, &site, KEEP);
    site.go_offline();
    for copy in ["ledger/head/a", "ledger/head/b"] {
        site.restart_with_cache(|file| damage(file, copy));
        assert_all_served(&site, &releases);
        assert_eq!(troubled_keeps(&site), Vec::<Value>::new());
    }
}

#[test]
fn without_any_copy_of_the_ledger_files_stay_protected_and_names_closed() {
    let (services, mut site) = start();
    services.publish(Source::Hub, "own");
    import_own_model(&site);
    site.restart_with_cache(|file| damage(file, "ledger/head/"));
    for _ in 0..2 {
        assert_eq!(troubled_keeps(&site), ["damaged-ledger"]);
        assert!(stats(&site)["cache"]["kept_bytes"].as_u64() > Some(0));
        let answer = site.get(OWN_FILE);
        assert!(answer.status >= 400 || answer.body == b"own", "{answer:?}");
        site.restart();
    }
    import_own_model(&site);
    assert_eq!(admin(&site, "DELETE", "/api/keeps?name=damaged-ledger", &Value::Null).0, 200);
    site.kill_and_start();
    assert_eq!((site.get(OWN_FILE).body, services.requests()), (b"own".to_vec(), 0));
    assert_eq!(troubled_keeps(&site), Vec::<Value>::new());
}

#[test]
fn a_lease_protects_files_and_a_purge_refuses_its_keep() {
    let (services, site) = start();
    let release = services.publish(Source::Npm, "demo");
    let files = json!([{ "path": release.path }]);
    let begin =
        || admin(&site, "POST", "/api/leases", &json!({ "files": files })).1["lease"].clone();
    let is_protected = || stats(&site)["cache"]["kept_bytes"] != 0;
    let keep = |lease: &Value| {
        let keeps = json!([{ "name": release.path, "forever": true, "files": files }]);
        admin(&site, "POST", "/api/keeps", &json!({ "keeps": keeps, "lease": lease })).0
    };
    let ended = begin();
    assert!(is_protected());
    assert_eq!(admin(&site, "DELETE", &format!("/api/leases?lease={ended}"), &Value::Null).0, 200);
    assert_eq!((is_protected(), keep(&ended)), (false, 409));
    assert_eq!(admin(&site, "POST", "/api/leases", &json!({ "lease": ended })).0, 409);
    assert_eq!(admin(&site, "DELETE", "/api/leases?lease=soon", &Value::Null).0, 400);
    let purged = begin();
    admin(&site, "POST", "/api/purge", &json!({ "all": true }));
    site.serves(&release);
    assert_eq!((keep(&purged), is_protected()), (409, false));
    assert_eq!((keep(&begin()), is_protected()), (200, true));
}

#[test]
fn rm_leaves_a_leased_file_until_the_lease_ends() {
    let (services, site) = start();
    let release = services.publish(Source::Npm, "demo");
    site.warm(&release.artifact(), KEEP);
    services.fail(503);
    let (_, lease) =
        admin(&site, "POST", "/api/leases", &json!({ "files": [{ "path": release.path }] }));
    let stderr = String::from_utf8(site.try_run(&["rm", &release.artifact()]).stderr).unwrap();
    assert!(stderr.contains("a running command"), "{stderr}");
    assert_eq!(site.get(&release.path).status, 200);
    admin(&site, "DELETE", &format!("/api/leases?lease={}", lease["lease"]), &Value::Null);
    assert!(site.get(&release.path).status >= 400);
}

#[test]
fn an_import_that_moves_a_tag_keeps_nothing_of_its_earlier_image() {
    let (services, mut site) = start();
    let earlier = services.publish(Source::Registry, "demo");
    site.warm(&earlier.artifact(), &[]);
    let digest = rows(&site, "docker:")[0]["revision"].as_str().unwrap().to_owned();
    let later = services.publish(Source::Registry, "demo");
    let exporter = Site::connected(&services.routes());
    exporter.warm(&later.artifact(), &[]);
    site.go_offline();
    site.run(&[&["import", &exporter.export(&[&later.artifact()])], KEEP].concat());
    let manifest = format!("/v2/{}/manifests/{digest}", earlier.name);
    assert_eq!(site.get(&manifest).status, 200);
    site.run(&["rm", &format!("{}@{digest}", earlier.artifact())]);
    assert_eq!(site.get(&manifest).status, 504);
    site.serves_as_newest(&later);
}

#[test]
fn a_keep_is_refused_if_rm_has_taken_the_record_of_its_version_during_its_lease() {
    let (_services, site) = start();
    import_own_model(&site);
    let commit = rows(&site, "huggingface:")[0]["revision"].as_str().unwrap().to_owned();
    let files = json!([{ "path": OWN_FILE.replace("main", &commit) }]);
    let lease = admin(&site, "POST", "/api/leases", &json!({ "files": files })).1["lease"].clone();
    site.run(&["rm", "huggingface:org/own"]);
    let name = format!("huggingface:org/own@{commit}");
    let keeps = json!([{ "name": name, "forever": true, "files": files }]);
    let (status, problem) =
        admin(&site, "POST", "/api/keeps", &json!({ "keeps": keeps, "lease": lease }));
    assert_eq!(status, 409, "{problem}");
    assert_eq!(rows(&site, "huggingface:"), Vec::<Value>::new());
}
