//! The assets in a list of addresses are kept, and travel to a site that has never seen GitHub.
use std::fs;
use std::path::Path;

use serde_json::{Value, json};
use straightway_testing::http::Client;
use straightway_testing::{Node, wait_until};

use super::{assert_refused, done, folder, run, start};
use crate::origins::{Origin, Reply};

const LATEST: &str = "/Team/tool/releases/latest/download/tool";

fn asset(tag: &str) -> String {
    format!("/Team/tool/releases/download/{tag}/tool")
}

/// Publishes or replaces the asset of `tag`, and lets `latest` lead there.
fn publish(service: &Origin, tag: &str, content: &'static str) {
    let etag = format!("etag: \"{content}\"");
    service.decides(&asset(tag), move |_| Reply::ok(content).with(etag.clone()));
    let location = format!("location: {}", asset(tag));
    service.decides(LATEST, move |_| Reply::status(302).with(location.clone()));
}

fn node(dir: &Path, name: &str, service: &Origin, flags: &[&str]) -> Node {
    let config = dir.join(format!("{name}.toml"));
    let url = service.url();
    let routes = format!(
        "[[route]]\nmirror = 'github'\norigin = '{url}'\nttl = '0s'\n[[route]]\npath = '/plain/'\norigin = '{url}/'\nttl = '1h'"
    );
    fs::write(&config, routes).unwrap();
    let flags = [&["--config", config.to_str().unwrap()], flags].concat();
    start(dir, name, "32MiB", &flags.into_iter().map(str::to_owned).collect::<Vec<_>>())
}

fn keep(node: &Node, dir: &Path, time: &str, list: &str) -> std::process::Output {
    run(node, dir, &["warm", "--keep", time, "--file", "-"], list.as_bytes())
}

fn deliver(near: &Node, far: &Node, dir: &Path) {
    let bundle = done(run(near, dir, &["export", "--kept", "-o", "-"], b""));
    done(run(far, dir, &["import", "-", "--keep", "forever"], &bundle));
}

fn get(node: &Node, path: &str) -> String {
    let answer = node.client().get(&format!("/github{path}")).unwrap();
    if answer.status == 200 { answer.text().to_owned() } else { answer.status.to_string() }
}

fn kept_names(node: &Node) -> Vec<String> {
    let list = Client::connect(node.admin).unwrap().get("/api/keeps").unwrap().json();
    let keeps = list["keeps"].as_array().unwrap().iter();
    keeps.map(|keep| keep["name"].as_str().unwrap().to_owned()).collect()
}

#[test]
fn latest_moves_with_a_delivery_and_goes_with_its_release() {
    let dir = folder();
    let dir = dir.path();
    let service = Origin::start();
    let near = node(dir, "near", &service, &[]);
    let far = node(dir, "far", &service, &["--offline"]);
    let list = format!("{}{LATEST}\n", service.url());
    for (tag, content) in [("v1", "first"), ("v2", "second")] {
        publish(&service, tag, content);
        done(keep(&near, dir, "forever", &list));
        deliver(&near, &far, dir);
        assert_eq!([get(&far, LATEST), get(&far, &asset(tag))], [content; 2]);
    }
    assert_eq!(get(&near, LATEST), "second");
    let rows = done(run(&near, dir, &["ls", "--json", "github:"], b""));
    let rows: Vec<Value> = serde_json::from_slice(&rows).unwrap();
    let versions: Vec<_> =
        rows.iter().map(|row| json!([row["revision"], row["pointers"]])).collect();
    assert_eq!(versions, [json!(["v1", []]), json!(["v2", ["latest"]])]);

    done(run(&far, dir, &["rm", "github:team/tool@v2"], b""));
    assert_eq!([get(&far, LATEST), get(&far, &asset("v1"))], ["504", "first"]);
    done(keep(&far, dir, "0", &list));
    done(keep(&near, dir, "0", &list));
    assert_eq!(kept_names(&near), [""; 0]);
}

#[test]
fn only_a_keep_replaces_a_kept_asset() {
    let dir = folder();
    let dir = dir.path();
    let service = Origin::start();
    let near = node(dir, "near", &service, &[]);
    let far = node(dir, "far", &service, &["--offline"]);
    let list = format!("/github{}\n", asset("nightly"));
    publish(&service, "nightly", "monday");
    done(keep(&near, dir, "forever", &list));
    publish(&service, "nightly", "friday");
    assert_eq!(get(&near, &asset("nightly")), "friday");
    done(run(&near, dir, &["warm", "--file", "-"], list.as_bytes()));
    service.decides(&asset("v9"), |_| Reply::status(404));
    assert_refused(&keep(&near, dir, "1h", &format!("{list}/github{}", asset("v9"))), "404");
    deliver(&near, &far, dir);
    assert_eq!(get(&far, &asset("nightly")), "monday");
    done(keep(&near, dir, "forever", &list));
    deliver(&near, &far, dir);
    assert_eq!(get(&far, &asset("nightly")), "friday");
}

#[test]
fn a_list_releases_kept_paths_and_leaves_those_of_other_routes_as_paths() {
    let dir = folder();
    let dir = dir.path();
    let service = Origin::start();
    publish(&service, "v1", "first");
    let near = node(dir, "near", &service, &[]);
    let [at_mirror, at_route] =
        ["/github", "/plain"].map(|route| format!("{route}{}", asset("v1")));
    let list = format!("{at_mirror}\r\n{at_route} # no mirror\r\n");
    done(run(&near, dir, &["warm", "--keep", "forever", &at_mirror], b""));
    let plan = done(run(&near, dir, &["prune", "--unused-for", "1ms", "--json"], b""));
    assert!(!String::from_utf8_lossy(&plan).replace(' ', "").contains("\"remove\":true"));
    done(keep(&near, dir, "forever", &list));
    assert_eq!(kept_names(&near), [&*at_mirror, &at_route, "github:team/tool@v1"]);
    done(keep(&near, dir, "0", &list));
    assert_eq!(kept_names(&near), [""; 0]);
}

#[test]
fn only_the_dashboard_keeps_a_stored_release_by_its_name() {
    let dir = folder();
    let dir = dir.path();
    let service = Origin::start();
    publish(&service, "v1", "first");
    let near = node(dir, "near", &service, &[]);
    assert_eq!(get(&near, &asset("v1")), "first");
    wait_until("it is stored", || {
        !done(run(&near, dir, &["ls", "--json", "github:"], b"")).starts_with(b"[]")
    });
    assert_refused(&run(&near, dir, &["warm", "github:team/tool@v1"], b""), "give --file");
    let job = json!({ "names": ["github:team/tool@v1"], "keep": "forever" }).to_string();
    let headers = [("content-type", "application/json")];
    let mut admin = Client::connect(near.admin).unwrap();
    let started = admin.request("POST", "/api/warm", &headers, Some(job.as_bytes())).unwrap();
    assert_eq!(started.status, 202, "{}", started.text());
    wait_until("the job has ended", || {
        admin.get("/api/warm").unwrap().json()["jobs"][0]["state"] != "running"
    });
    assert_eq!(kept_names(&near), ["github:team/tool@v1"]);
}

#[test]
fn latest_outlasts_its_repository_and_a_delivery_of_another_asset() {
    let dir = folder();
    let dir = dir.path();
    let service = Origin::start();
    let near = node(dir, "near", &service, &[]);
    let far = node(dir, "far", &service, &["--offline"]);
    publish(&service, "v1", "first");
    done(keep(&near, dir, "forever", &format!("/github{LATEST}")));
    deliver(&near, &far, dir);
    service.decides(LATEST, |_| Reply::status(404));
    assert_eq!(get(&near, LATEST), "first");

    let [other, other_asset] = [LATEST, &asset("v2")].map(|path| format!("{path}.exe"));
    service.decides(&other_asset, |_| Reply::ok("second"));
    service.decides(&other, move |_| Reply::status(302).with(format!("location: {other_asset}")));
    done(keep(&near, dir, "forever", &format!("/github{other}")));
    deliver(&near, &far, dir);
    assert_eq!([get(&far, LATEST), get(&far, &other)], ["first", "second"]);
}

#[test]
fn a_changed_or_imported_asset_is_downloaded_once_beside_the_kept_one() {
    let dir = folder();
    let dir = dir.path();
    let mut service = Origin::start();
    let near = node(dir, "near", &service, &[]);
    let other = node(dir, "other", &service, &[]);
    let far = node(dir, "far", &service, &["--offline"]);
    let nightly = asset("nightly");
    publish(&service, "nightly", "monday");
    done(keep(&near, dir, "forever", &format!("/github{nightly}")));
    deliver(&near, &other, dir);
    // This service ignores conditions.
    let unchanged = near.client().get(&format!("/github{nightly}")).unwrap();
    assert!(unchanged.header("cache-status").unwrap().contains("fwd-status=304"));
    let downloads = || service.count(|asked| asked.method == "GET");
    for (node, content) in [(&other, "monday"), (&other, "sunday"), (&near, "friday")] {
        publish(&service, "nightly", content);
        let before = downloads();
        assert_eq!([get(node, &nightly), get(node, &nightly), get(node, &nightly)], [content; 3]);
        assert_eq!(downloads() - before, 1, "{content}");
    }
    deliver(&near, &far, dir);
    assert_eq!(get(&far, &nightly), "monday");
    service.decides(&nightly, |_| Reply::status(404));
    assert_eq!(get(&near, &nightly), "monday");
    service.stop();
    assert_eq!([get(&near, &nightly), get(&other, &nightly)], ["monday"; 2]);
    done(run(&near, dir, &["verify", "github:"], b""));
}

#[test]
fn a_list_is_exported_after_another_list_has_moved_latest() {
    let dir = folder();
    let dir = dir.path();
    let service = Origin::start();
    let near = node(dir, "near", &service, &[]);
    let far = node(dir, "far", &service, &["--offline"]);
    let list = format!("/github{LATEST}\n");
    for (tag, content) in [("v2", "withdrawn"), ("v1", "first")] {
        publish(&service, tag, content);
        done(keep(&near, dir, "forever", &list));
    }
    let [other, other_asset] = [LATEST, &asset("v3")].map(|path| format!("{path}.exe"));
    service.decides(&other_asset, |_| Reply::ok("second"));
    service.decides(&other, move |_| Reply::status(302).with(format!("location: {other_asset}")));
    done(keep(&near, dir, "forever", &format!("/github{other}")));

    for (list, expected) in [(list.clone(), "504"), (format!("{list}/github{other}"), "second")] {
        let export = run(&near, dir, &["export", "--file", "-", "-o", "-"], list.as_bytes());
        let is_untagged = String::from_utf8_lossy(&export.stderr).contains("@v1 travels without");
        assert_eq!(is_untagged, expected == "second");
        done(run(&far, dir, &["import", "-", "--keep", "forever"], &done(export)));
        assert_eq!([get(&far, LATEST), get(&far, &other)], ["first", expected]);
        assert_eq!(get(&far, &asset("v2")), "504");
    }
}

#[test]
fn only_the_owner_and_the_repository_may_be_in_another_case() {
    let dir = folder();
    let dir = dir.path();
    let service = Origin::start();
    let near = node(dir, "near", &service, &[]);
    let far = node(dir, "far", &service, &["--offline"]);
    publish(&service, "v1", "first");
    done(keep(&near, dir, "forever", &format!("/github{LATEST}")));
    deliver(&near, &far, dir);
    for (path, expected) in [
        ("/team/TOOL/releases/download/v1/tool", "first"),
        ("/team/TOOL/releases/latest/download/tool", "first"),
        ("/team/tool/releases/download/V1/tool", "504"),
        ("/team/tool/releases/download/v1/Tool", "504"),
    ] {
        assert_eq!(get(&far, path), expected, "{path}");
    }
}
