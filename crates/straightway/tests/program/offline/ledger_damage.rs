//! Damage to the stored ledger is found and mended, and the loss of all copies still lets the files out.
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::{Value, json};
use straightway_testing::{Node, flip_on_disk, skips_long_test, wait_until};

use super::ledger::{OWN_FILE, admin, damage, import_own_model, troubled_keeps};
use super::{KEEP, export_each, rows, second_site, start, warm_each};
use crate::origins::releases::Source;
use crate::origins::site::Site;
use crate::origins::{Origin, Reply};
use crate::process::Client;
use crate::samples::Sample;

const WAY_OUT: &str = "export --kept --partial";

fn cache_of(site: &Site) -> PathBuf {
    site.command(&[]).get_current_dir().unwrap().join("cache")
}

/// Damages the records with this name while the node is stopped, and returns the output of `fsck`.
fn damage_and_check(site: &mut Site, name: &str) -> String {
    let mut fsck = site.command(&["fsck", "cache"]);
    let mut output = None;
    site.restart_with_cache_file(|path| {
        let mut bytes = fs::read(path).unwrap();
        damage(&mut bytes, name);
        fs::write(path, bytes).unwrap();
        output = fsck.output().ok();
    });
    let output = output.unwrap();
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn verify_mends_each_kind_of_record_from_memory() {
    let (_services, mut site) = start();
    import_own_model(&site);
    let path = cache_of(&site);
    let state = || {
        let report = site.run(&["verify", "huggingface:", "--json"]);
        serde_json::from_str::<Value>(&report).unwrap()["ledger"]["state"].clone()
    };
    for name in ["ledger/mark/b", "protected/0", "ledger/head/"] {
        let bytes = fs::read(&path).unwrap();
        let places = memchr::memmem::find_iter(&bytes, name);
        let _writers: Vec<_> = places.map(|place| flip_on_disk(&path, place as u64)).collect();
        assert_eq!([state(), state()], ["mended".into(), Value::Null], "{name}");
    }
    assert!(damage_and_check(&mut site, "ledger/head/a").contains("the ledger is readable"));
    assert_eq!(site.get(OWN_FILE).body, b"own");
}

#[test]
fn imported_and_own_artifacts_are_exported_without_a_ledger() {
    let (services, first) = start();
    let releases = warm_each(&services, &first, &[]);
    let mut site = second_site(&services, &export_each(&first), KEEP);
    import_own_model(&site);
    assert!(damage_and_check(&mut site, "ledger/head/").contains(WAY_OUT));
    for words in ["verify npm:", "export --kept -o all.tar", "export huggingface: -o all.tar"] {
        let output = site.try_run(&words.split(' ').collect::<Vec<_>>());
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && error.contains(WAY_OUT), "{words}: {error}");
    }
    let bundle = site.export(&["--kept", "--partial"]);
    services.publish(Source::Hub, "own");
    let mut successor = Site::connected(&services.routes());
    for site in [&site, &successor] {
        site.run(&[&["import", &bundle], KEEP].concat());
        assert_eq!(site.get(OWN_FILE).body, b"own");
    }
    assert_eq!(admin(&site, "DELETE", "/api/keeps?name=damaged-ledger", &Value::Null).0, 200);
    successor.go_offline();
    for site in [&site, &successor] {
        for release in &releases {
            if matches!(release.source, Source::Npm) {
                assert_eq!(site.get(&release.path).body, release.payload());
            } else {
                site.serves_as_newest(release);
            }
        }
    }
}

#[test]
fn files_stay_although_the_list_of_protected_keys_is_lost_with_the_ledger() {
    let (services, mut site) = start();
    import_own_model(&site);
    assert!(damage_and_check(&mut site, "SwKeeper").contains(WAY_OUT));
    site.kill_and_start();
    assert_eq!(troubled_keeps(&site), ["damaged-ledger"]);
    let mut client = Client::connect(site.node.data).unwrap();
    let body = vec![1; 1 << 20];
    for number in 0..2 * fs::metadata(cache_of(&site)).unwrap().len() / body.len() as u64 {
        let answer =
            client.request("PUT", &format!("/other/{number}"), &[], Some(&body[..])).unwrap();
        assert_eq!(answer.status, 201);
    }
    let successor = second_site(&services, &site.export(&["--kept", "--partial"]), KEEP);
    assert_eq!(successor.get(OWN_FILE).body, b"own");
}

#[test]
fn lost_tags_of_several_images_are_named_and_not_guessed() {
    let (services, first) = start();
    let releases = [(); 3].map(|()| services.publish(Source::Registry, "demo"));
    for release in releases.iter().step_by(2) {
        first.warm(&release.versioned(), KEEP);
    }
    let mut site = second_site(&services, &first.export(&["--kept"]), KEEP);
    let row = rows(&site, &releases[0].versioned()).remove(0);
    damage_and_check(&mut site, "ledger/head/");
    let report = site.run(&["export", "--kept", "--partial", "--json", "-o", "all.tar"]);
    assert!(report.contains("org/demo had the tags 1.0.0, 1.0.2;"), "{report}");
    let successor = second_site(&services, &site.export(&["--kept", "--partial"]), KEEP);
    assert!(releases.iter().all(|release| successor.client().pull(release).is_err()));
    successor.run(&[
        "tag",
        &format!("docker:org/demo@{}", row["revision"].as_str().unwrap()),
        "1.0.0",
    ]);
    successor.serves(&releases[0]);
}

#[test]
fn an_npm_version_gets_its_entry_from_its_tarball() {
    let folder = tempfile::tempdir().unwrap();
    let manifest = json!({ "dependencies": { "a": "^1" }, "scripts": { "install": "x" }, "dist": { "shasum": "0" } });
    fs::create_dir_all(folder.path().join("top/lib")).unwrap();
    fs::write(folder.path().join("top/lib/package.json"), "{}").unwrap();
    fs::write(folder.path().join("top/package.json"), format!("\u{feff}{manifest}")).unwrap();
    let mut tar = Command::new("tar");
    tar.args(["czf", "-", "top/lib", "top/package.json"]).current_dir(&folder);
    let registry = Origin::start();
    let routes = format!("[[route]]\nmirror = 'npm'\norigin = '{}'\n", registry.url());
    let first = Site::connected(&routes);
    for (name, tarball) in [("good", tar.output().unwrap().stdout), ("bad", b"no archive".into())] {
        let target = format!("/{name}/-/{name}-1.0.0.tgz");
        let entry = json!({ "name": name, "version": "1.0.0", "dist": { "tarball": registry.url() + &target } });
        let page = json!({ "name": name, "dist-tags": { "latest": "1.0.0" }, "versions": { "1.0.0": entry } });
        registry.decides(&format!("/{name}"), move |_| {
            Reply::ok(page.to_string()).with("content-type: application/json")
        });
        registry.decides(&target, move |_| Reply::ok(tarball.clone()));
        first.warm(&format!("npm:{name}"), KEEP);
    }
    let mut site = Site::offline(&routes);
    site.run(&[&["import", &first.export(&["--kept"])], KEEP].concat());
    damage_and_check(&mut site, "ledger/head/");
    let successor = Site::offline(&routes);
    successor.run(&["import", &site.export(&["--kept", "--partial"])]);
    let page = successor.get("/npm/good").json();
    let entry = &page["versions"]["1.0.0"];
    assert_eq!(entry["dependencies"], manifest["dependencies"], "{page}");
    assert!(entry["hasInstallScript"] == true && entry["dist"]["shasum"] != "0", "{page}");
    assert_eq!(page["dist-tags"]["latest"], "1.0.0");
    let report = site.run(&["export", "--kept", "--partial", "--json", "-o", "all.tar"]);
    assert!(report.contains("package.json of npm:bad@1.0.0 cannot be read"), "{report}");
}

/// The offset of the newest record of the ledger with this name. Its sequence number lies 20 bytes before the name.
fn newest_place(cache: &Path, name: &str) -> usize {
    let bytes = fs::read(cache).unwrap();
    let sequence = |place: &usize| u64::from_le_bytes(*bytes[place - 20..].first_chunk().unwrap());
    memchr::memmem::find_iter(&bytes, &format!("\u{1}ledger/{name}")).max_by_key(sequence).unwrap()
}

#[test]
fn a_start_separates_the_adjacent_copies_of_an_earlier_release() {
    let sample = Sample::unpack("adjacent-copies");
    let are_apart = |record| {
        let [first, second] =
            ["a", "b"].map(|copy| newest_place(&sample.cache(), &format!("{record}/{copy}")));
        first.abs_diff(second) > 4 << 20
    };
    assert_eq!(["head", "mark"].map(are_apart), [false; 2]);
    let flags =
        ["--size", sample.size(), "--offline", "--mirror", "huggingface=http://127.0.0.1:9"];
    Node::start(&sample.cache(), &flags).kill();
    assert_eq!(["head", "mark"].map(are_apart), [true; 2]);
    assert_eq!(Node::start(&sample.cache(), &flags).client().get(OWN_FILE).unwrap().body, b"own");
}

/// The first round begins 15 seconds after a start.
#[test]
fn the_scrubber_mends_both_copies_from_memory() {
    if skips_long_test() {
        return;
    }
    let (_services, mut site) = start();
    import_own_model(&site);
    site.restart();
    let path = cache_of(&site);
    let places = || ["head/a", "head/b"].map(|name| newest_place(&path, name));
    let damaged = places();
    let _writers = damaged.map(|place| flip_on_disk(&path, place as u64 + 40));
    wait_until("both are written again", || places().iter().all(|place| !damaged.contains(place)));
    site.restart();
    assert_eq!(site.get(OWN_FILE).body, b"own");
}
