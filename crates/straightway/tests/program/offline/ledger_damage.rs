//! Damage to the stored ledger is found and mended, and the loss of all copies still lets the files out.
use std::fs;
use std::path::PathBuf;

use serde_json::Value;
use straightway_testing::flip_on_disk;

use super::ledger::{OWN_FILE, admin, damage, import_own_model, troubled_keeps};
use super::{KEEP, export_each, rows, second_site, start, warm_each};
use crate::origins::releases::Source;
use crate::origins::site::Site;
use crate::process::Client;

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
        let digest = rows(site, "docker:")[0]["revision"].as_str().unwrap().to_owned();
        site.run(&["tag", &format!("docker:org/demo@{digest}"), "1.0.0"]);
        for release in &releases {
            if matches!(release.source, Source::Npm) {
                assert_eq!(site.get(&release.path).body, release.payload());
            } else {
                site.serves(release);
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
