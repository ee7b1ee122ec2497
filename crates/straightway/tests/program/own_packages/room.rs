//! Health says when publishing will stop.
use std::fs;

use serde_json::{Value, json};
use straightway_testing::http::Client;
use straightway_testing::{Disk, Node, wait_until};

use super::archives::wheel;
use super::packing::{FORM_TYPE, form_of};
use super::site::Site;
use crate::support::pattern;

const MIB: usize = 1 << 20;

/// Uploads a wheel of about `len` bytes, and returns the status.
fn upload(site: &Site, version: u64, len: usize) -> u16 {
    let content = pattern(version, len);
    let (name, archive) = wheel("acme-tools", &version.to_string(), "py3-none-any", &content);
    let form = form_of(&[(":action", "file_upload")], (&name, &archive), &[]);
    let headers = [("content-type", FORM_TYPE)];
    site.node.client().request("POST", "/pypi/", &headers, Some(&form)).unwrap().status
}

/// The status, the kinds of its reasons, and the gauges of the room for keeps and of the spool.
fn verdict(site: &Site) -> Value {
    let Value::Object(stats) = site.node.stats() else { panic!("no statistics") };
    let reasons = stats["health"]["reasons"].as_array().unwrap();
    let kinds: Vec<_> = reasons.iter().map(|reason| &reason["kind"]).collect();
    let gauges = ["keep_room_fullness", "spool_fullness"].map(|name| &stats["cache"][name]);
    json!([stats["health"]["status"], kinds, gauges])
}

fn wait_for_verdict(site: &Site, expected: &Value) {
    wait_until(&expected.to_string(), || verdict(site) == *expected);
}

fn restarted(Site { node, service, folder }: Site) -> Site {
    node.kill();
    let mut command = Node::command(&folder.path().join("cache"), &["--size", "64MiB"]);
    command.current_dir(&folder);
    Site { node: Node::spawn(command).unwrap(), service, folder }
}

/// Reloads the settings after replacing some of their text.
fn reload(site: &Site, old: &str, new: &str) {
    let path = site.folder.path().join("straightway.toml");
    fs::write(&path, fs::read_to_string(&path).unwrap().replace(old, new)).unwrap();
    site.run(&["reload"]).unwrap();
}

fn assert_stays_in_service(site: &Site, advice: &str) {
    assert_eq!(Client::connect(site.node.admin).unwrap().get("/health/ready").unwrap().status, 200);
    let printed = site.run(&["stat"]).unwrap();
    assert!(printed.contains("publishing fails") && printed.contains(advice), "{printed}");
    site.run(&["stat", "--quiet"]).unwrap();
}

#[test]
fn health_warns_before_the_room_for_keeps_refuses_an_upload() {
    let site = Site::start("");
    let [well, nearly_full, full] = [
        json!(["ok", [], [0, 0]]),
        json!(["degraded", ["room"], [1, 0]]),
        json!(["degraded", ["room"], [2, 0]]),
    ];
    let mut versions = 0..;
    while verdict(&site) == well {
        assert_eq!(upload(&site, versions.next().unwrap(), 2 * MIB), 200);
    }
    assert!(versions.start > 15, "{versions:?}");
    assert_eq!(verdict(&site), nearly_full);
    for len in [MIB, 100_000, 0] {
        while upload(&site, versions.next().unwrap(), len) == 200 {}
    }
    assert_eq!(verdict(&site), full);
    let site = restarted(site);
    assert_eq!(verdict(&site), full);
    assert_stays_in_service(&site, "prune");

    reload(&site, "own_names", "#own_names");
    assert_eq!(verdict(&site), full);
    reload(&site, "#own_names", "own_names");
    for version in 0..6 {
        site.run(&["rm", &format!("pypi:acme-tools@{version}")]).unwrap();
    }
    wait_for_verdict(&site, &well);
    assert_eq!(upload(&site, 0, MIB), 200);
}

#[test]
fn health_warns_before_the_disk_of_the_spool_refuses_an_upload() {
    let Some(disk) = Disk::new("the disk of the spool", 128) else { return };
    let site = Site::start(&format!("data_dir = {:?}", disk.path().join("new/data")));
    let well = json!(["ok", [], [0, 0]]);
    let full = json!(["degraded", ["spool"], [0, 2]]);
    let space = rustix::fs::statvfs(disk.path()).unwrap();
    let free_bytes = usize::try_from(space.f_bavail * space.f_frsize).unwrap();
    let other_file = disk.path().join("other");
    fs::write(&other_file, vec![0; free_bytes - 70 * MIB]).unwrap();
    wait_for_verdict(&site, &json!(["degraded", ["spool"], [0, 1]]));
    assert_eq!(upload(&site, 1, MIB), 200);

    fs::write(disk.path().join("more"), vec![0; 7 * MIB]).unwrap();
    let site = restarted(site);
    wait_for_verdict(&site, &full);
    assert_stays_in_service(&site, "make room on that disk");
    assert_eq!(upload(&site, 2, 0), 507);
    reload(&site, "own_names", "#own_names");
    assert_eq!(verdict(&site), well);
    reload(&site, "#own_names", "own_names");
    assert_eq!(verdict(&site), full);

    fs::remove_file(other_file).unwrap();
    wait_for_verdict(&site, &well);
    assert_eq!(upload(&site, 2, 0), 200);
}
