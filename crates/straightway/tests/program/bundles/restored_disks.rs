//! Imported models on two disks, of which one is put back from a snapshot.
use std::fs;

use straightway_testing::http::Client;

use super::sample::offline;
use super::{done, folder, model_bundle, run, start};
use crate::origins::Origin;

/// No start or stop lies between the snapshot and the kill, so only the ledger shows which disk is older.
#[test]
fn a_snapshot_of_one_disk_undoes_no_import_and_no_removal() {
    for restored in ["a", "b"] {
        let dir = folder();
        let dir = dir.path();
        let origin = Origin::start();
        let mut flags = offline(&origin.url()).to_vec();
        flags.extend(["--cache".to_owned(), dir.join("b").display().to_string()]);
        let node = start(dir, "a", "32MiB", &flags);
        let import = |name: &str| {
            let bundle = model_bundle(name, &[name]);
            done(run(&node, dir, &["import", "-", "--keep", "forever"], &bundle));
        };
        import("org/stays");
        import("org/removed");
        fs::copy(dir.join(restored), dir.join("snapshot")).unwrap();
        import("org/later");
        done(run(&node, dir, &["rm", "huggingface:org/removed"], b""));
        node.kill();
        fs::rename(dir.join("snapshot"), dir.join(restored)).unwrap();

        let node = start(dir, "a", "32MiB", &flags);
        let keeps = Client::connect(node.admin).unwrap().get("/api/keeps").unwrap().json();
        let keeps = keeps["keeps"].to_string();
        assert!(keeps.contains("org/later") && !keeps.contains("org/removed"), "{keeps}");
        let pull =
            |name| node.client().get(&format!("/huggingface/{name}/resolve/main/0")).unwrap();
        assert_eq!(pull("org/stays").body, b"org/stays");
        assert_ne!(pull("org/removed").status, 200);
    }
}

#[test]
fn snapshots_that_are_taken_in_turn_lose_neither_unkept_files_nor_those_kept_in_between() {
    let dir = folder();
    let dir = dir.path();
    let origin = Origin::start();
    let mut flags = offline(&origin.url()).to_vec();
    flags.extend(["--cache".to_owned(), dir.join("b").display().to_string()]);
    let node = start(dir, "a", "32MiB", &flags);
    let names = ["org/unkept", "org/later"];
    let files = |name: &str| (0..12).map(|at| format!("{name} {at}")).collect::<Vec<_>>();
    let keep = |name: &str| {
        let bundle = model_bundle(name, &files(name));
        done(run(&node, dir, &["import", "-", "--keep", "forever"], &bundle));
    };
    keep("org/earlier");
    for name in names {
        done(run(&node, dir, &["import", "-"], &model_bundle(name, &files(name))));
    }
    fs::copy(dir.join("b"), dir.join("snapshot")).unwrap();
    keep("org/later");
    node.kill();
    fs::rename(dir.join("snapshot"), dir.join("b")).unwrap();

    let node = start(dir, "a", "32MiB", &flags);
    for name in names {
        for (at, body) in files(name).iter().enumerate() {
            let path = format!("/huggingface/{name}/resolve/main/{at}");
            assert_eq!(node.client().get(&path).unwrap().body, body.as_bytes(), "{path}");
        }
    }
}
