//! `export --since`: an update leaves out the files of earlier bundles.
use std::fs;

use serde_json::Value;

use super::sample::{COMMIT, SAMPLE, UPDATE, assert_served, assert_updated, offline};
use super::{assert_refused, done, folder, model_bundle, run, start};
use crate::origins::Origin;

#[test]
fn an_update_needs_the_earlier_files_and_outlives_their_version() {
    let dir = folder();
    let origin = Origin::start();
    let node = start(dir.path(), "cache", "32MiB", &offline(&origin.url()));
    let command = |args: &[&str]| run(&node, dir.path(), args, b"");
    let earlier = format!("huggingface:Org/Model@{COMMIT}");
    assert_refused(&command(&["import", UPDATE, "--keep", "forever"]), &earlier);
    assert_eq!(node.stats()["cache"]["objects"], 0);

    done(command(&["import", SAMPLE]));
    let all = ["export", "huggingface:", "docker:", "pypi:", "npm:"];
    done(command(&[&all[..], &["--since", SAMPLE, "-o", "same"]].concat()));
    done(command(&["import", "same"]));
    assert_served(|path, fields| node.client().request("GET", path, fields, None).unwrap());

    done(command(&["import", UPDATE, "--keep", "forever"]));
    done(command(&["rm", &earlier]));
    assert_updated(|path| node.client().get(path).unwrap());
    done(command(&["import", UPDATE]));

    // This import would move the branch back.
    done(command(&["rm", "pypi:demo@1.0"]));
    assert_refused(&command(&["import", "same"]), "files of pypi:demo@1.0, which");
    assert_updated(|path| node.client().get(path).unwrap());
}

#[test]
fn an_update_may_follow_another_one_or_several_bundles() {
    let dir = folder();
    let origin = Origin::start();
    let dir = dir.path();
    let [first, second] =
        ["first", "second"].map(|name| start(dir, name, "32MiB", &offline(&origin.url())));
    let export = |flags: &[&str]| {
        run(&first, dir, &[&["export", "--json", "huggingface:org/m"], flags].concat(), b"")
    };
    let carry = |files: [&str; 3], output: &str, flags: &[&str]| {
        done(run(&first, dir, &["import", "-"], &model_bundle("org/m", &files)));
        let exported = done(export(&[&["-o", output], flags].concat()));
        let imported = done(run(&second, dir, &["import", "--json", output], b""));
        for (name, body) in files.into_iter().enumerate() {
            let path = format!("/huggingface/org/m/resolve/main/{name}");
            assert_eq!(second.client().get(&path).unwrap().text(), body);
        }
        [exported, imported].map(|stdout| {
            serde_json::from_slice::<Value>(&stdout).unwrap()["reused_files"].as_u64().unwrap()
        })
    };
    assert_eq!(carry(["a", "b", "c"], "1", &[]), [0; 2]);
    // Only its manifests are read.
    let whole = fs::read(dir.join("1")).unwrap();
    fs::write(dir.join("head"), &whole[..whole.len() - 3072]).unwrap();
    assert_eq!(carry(["a", "b", "d"], "2", &["--since", "head"]), [2; 2]);
    assert_eq!(carry(["d", "a", "e"], "3", &["--since", "2"]), [2; 2]);
    assert_eq!(carry(["a", "c", "e"], "4", &["--since", "3", "--since", "1"]), [3; 2]);

    assert_refused(&export(&["--since", "1", "-o", "./1"]), "would replace");
    assert!(fs::read(dir.join("1")).unwrap() == whole);
    fs::write(dir.join("head"), &whole[..2048]).unwrap();
    assert_refused(&export(&["--since", "head", "-o", "5"]), "--since cannot use head");
}
