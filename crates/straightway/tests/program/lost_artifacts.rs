//! Kept artifacts that lack files or lists: what the commands show, and what `rm` removes and spares.
use serde_json::json;
use straightway_cache::{Purge, RawDiskCache};
use straightway_testing::skips_long_test;

use crate::artifacts::{code_and_output, json_of, rows};
use crate::mirrors::Setup;
use crate::origins::kinds::sha256;
use crate::origins::publisher::Publisher;
use crate::process::{Node, sh};
use crate::support::pattern;

const LEN: usize = 100_000;

#[track_caller]
fn done(setup: &Setup, words: &str) -> String {
    let (code, text) = code_and_output(setup, words);
    assert_eq!(code, 0, "{words}: {text}");
    text
}

/// Restarts the node offline, without the responses below these paths of the service. Its keeps still name them.
fn lose(setup: &mut Setup, service: &Publisher, paths: &[&str]) {
    sh(&format!("kill {}", setup.node.child.id())).unwrap();
    setup.node.child.wait().unwrap();
    let [file, config] = ["cache", "node.toml"].map(|name| setup.dir.path().join(name));
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let cache = RawDiskCache::builder(&file).size(64 << 20).open().await.unwrap();
        for path in paths {
            cache.purge(Purge::Prefix(format!("{}{path}", service.origin.url()))).await.unwrap();
        }
        cache.close().await.unwrap();
    });
    setup.node = Node::start(&file, &["--offline", "--config", config.to_str().unwrap()]);
}

fn blobs(setup: &Setup, hub: &Publisher) -> usize {
    json_of(setup, &["ls", &format!("{}/hub/#sha256:", hub.origin.url())]).as_array().unwrap().len()
}

#[test]
fn missing_kept_files_are_lost_and_their_artifact_stays_listed() {
    let hub = Publisher::start();
    let [one, two] = [1, 2].map(|seed| pattern(seed, LEN));
    for name in ["org/file", "org/lists", "org/some"] {
        hub.push_model(name, &[("one", &one), ("two", &two)]);
    }
    let mut setup = Setup::start(&hub.routes(), &[]);
    done(&setup, "warm --keep forever huggingface:org/file huggingface:org/lists");
    done(&setup, "warm --keep forever huggingface:org/some --include one");
    let blob = format!("/hub/#sha256:{}", sha256(&two));
    lose(&mut setup, &hub, &[&blob, "/hub/org/lists/", "/hub/api/models/org/lists"]);
    assert_eq!(
        rows(&setup, "huggingface:", "kept lost lost_files kept_files stored_bytes"),
        json!([[true, true, 1, 2, LEN], [true, true, 2, 2, 0], [true, false, 0, 1, LEN]])
    );
    for command in ["ls", "stat", "explain"] {
        for name in ["file", "lists@main"] {
            let text = code_and_output(&setup, &format!("{command} huggingface:org/{name}"))
                .1
                .to_lowercase();
            let misleads = text.contains("evicted") || text.contains("warm");
            assert!(text.contains("lost") && !misleads, "{text}");
        }
    }
    assert!(done(&setup, "ls huggingface:org/some").contains("forever (1 of 2 files)"));
}

#[test]
fn rm_goes_by_the_keeps_where_names_and_lists_are_missing() {
    let hub = Publisher::start();
    let base = pattern(1, LEN);
    for (name, seed) in [("org/a", 2), ("org/b", 3)] {
        hub.push_model(name, &[("base", &base), ("own", &pattern(seed, LEN))]);
    }
    let mut setup = Setup::start(&hub.routes(), &[]);
    done(&setup, "warm --keep forever huggingface:org/a huggingface:org/b");
    lose(&mut setup, &hub, &["/hub/org/b/", "/hub/api/models/org/b"]);
    done(&setup, "rm huggingface:org/a");
    assert_eq!(blobs(&setup, &hub), 2);
    assert_eq!(rows(&setup, "huggingface:", "kept_files"), json!([[2]]));
    done(&setup, "rm huggingface:org/b@main");
    assert_eq!((blobs(&setup, &hub), rows(&setup, "huggingface:", "name")), (0, json!([])));
}

#[test]
fn rm_of_a_tag_spares_the_layers_of_a_kept_one_whose_manifests_are_missing() {
    let registry = Publisher::start();
    let base = pattern(1, LEN);
    let [_, (digest, paths)] = [("1", 2), ("2", 3)]
        .map(|(tag, seed)| registry.push_image("team/app", tag, &[&base, &pattern(seed, LEN)]));
    let mut setup = Setup::start(&registry.routes(), &[]);
    done(&setup, "warm --keep forever --platform linux/amd64 docker:team/app:1 docker:team/app:2");
    let index = format!("/v2/team/app/manifests/{digest}");
    lose(&mut setup, &registry, &[&paths[0], &paths[3], &index]);
    done(&setup, "rm docker:team/app:1");
    let left = rows(&setup, "docker:", "name lost stored_bytes");
    assert_eq!(left, json!([["docker:team/app:2", true, 2 * LEN]]));
    done(&setup, "rm docker:team/app:2");
    assert_eq!(json_of(&setup, &["ls"]), json!([]));
}

#[test]
fn rm_knows_from_the_records_which_kept_version_a_lost_branch_has_named() {
    let hub = Publisher::start();
    let mut setup = Setup::start(&hub.routes().replacen("origin", "ttl = '0s'\norigin", 1), &[]);
    let commits = [1, 2].map(|seed| {
        let commit = hub.push_model("org/m", &[("w", &pattern(seed, LEN))]);
        done(&setup, "warm --keep forever huggingface:org/m");
        commit
    });
    lose(&mut setup, &hub, &["/hub/org/m/resolve/main/", "/hub/api/"]);
    done(&setup, "rm huggingface:org/m@main");
    assert_eq!(rows(&setup, "huggingface:", "revision kept"), json!([[commits[0], true]]));
}

#[test]
fn an_offline_import_names_what_it_has_evicted_and_warns_without_a_keep() {
    if skips_long_test() {
        return;
    }
    let hub = Publisher::start();
    let [source, site] = [&[][..], &["--offline"]].map(|flags| Setup::start(&hub.routes(), flags));
    let bundle = source.dir.path().join("bundle.tar").display().to_string();
    for number in 0..12 {
        hub.push_model(&format!("org/m{number}"), &[("w", &vec![number; 7 << 20])]);
        done(&source, &format!("warm huggingface:org/m{number}"));
        done(&source, &format!("export huggingface:org/m{number} -o {bundle}"));
        done(&source, &format!("rm huggingface:org/m{number}"));
        let text = done(&site, &format!("import {bundle}"));
        assert!(text.contains("--keep"), "{text}");
        if let Some((_, names)) = text.split_once("has evicted files of ") {
            let name = names.split([',', ';']).next().unwrap();
            assert_eq!(code_and_output(&site, &format!("stat {name}")).0, 1);
            assert!(!done(&site, &format!("import {bundle} --keep 1h")).contains("not kept"));
            return;
        }
        std::fs::remove_file(&bundle).unwrap();
    }
    panic!("no import has named an eviction");
}
