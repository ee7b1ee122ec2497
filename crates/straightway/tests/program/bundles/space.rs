//! Imports into a cache whose space is claimed by keeps.
use std::fs;

use straightway_testing::Node;

use super::sample::offline;
use super::{assert_refused, done, folder, model_bundle, run, start};
use crate::origins::Origin;
use crate::support::pattern;

const FILE_BYTES: usize = 500_000;

/// A model that takes this share of the limit on keeps, and the number of its files.
fn model(node: &Node, name: &str, percent: u64) -> (Vec<u8>, u64) {
    let limit = node.stats()["cache"]["keep_limit_bytes"].as_u64().unwrap();
    let count = (limit * percent / 100).div_ceil(FILE_BYTES as u64);
    let files: Vec<_> = (0..count).map(|at| pattern(percent * 1000 + at, FILE_BYTES)).collect();
    (model_bundle(name, &files), count)
}

#[test]
fn an_import_must_fit_beside_the_kept_files_that_are_not_its_own() {
    let dir = folder();
    let origin = Origin::start();
    let node = start(dir.path(), "cache", "32MiB", &offline(&origin.url()));
    let import = |bundle| run(&node, dir.path(), &["import", "-", "--keep", "forever"], bundle);
    let [(kept, _), (other, _)] =
        [("org/kept", 70), ("org/other", 60)].map(|(name, percent)| model(&node, name, percent));
    done(import(&kept));
    let objects = node.stats()["cache"]["objects"].take();
    assert_refused(&import(&other), "MiB that are kept; --size");
    assert_eq!(node.stats()["cache"]["objects"], objects);
    done(import(&kept));
}

#[test]
fn a_bundle_beyond_the_share_of_keeps_is_imported_but_not_kept() {
    let dir = folder();
    let origin = Origin::start();
    let node = start(dir.path(), "cache", "32MiB", &offline(&origin.url()));
    let (bundle, count) = model(&node, "org/m", 101);
    let output = run(&node, dir.path(), &["import", "-", "--keep", "forever"], &bundle);
    assert_refused(&output, "imported, but not kept");
    assert_refused(&output, "--size");
    assert!(
        node.stats()["cache"]["kept_bytes"].as_u64() < Some(FILE_BYTES as u64),
        "only its record is kept"
    );
    for name in 0..count {
        let path = format!("/huggingface/org/m/resolve/main/{name}");
        assert_eq!(node.client().get(&path).unwrap().body.len(), FILE_BYTES);
    }
}

#[test]
fn an_import_without_room_leaves_main_with_the_kept_version() {
    let dir = folder();
    let dir = dir.path();
    let origin = Origin::start();
    let node = start(dir, "cache", "32MiB", &offline(&origin.url()));
    let import = |words: &[&str], bundle: &[u8]| {
        run(&node, dir, &[&["import", "--keep", "forever"], words].concat(), bundle)
    };
    let is_kept = |name| {
        let path = format!("/huggingface/org/{name}/resolve/main/0");
        node.client().get(&path).unwrap().body == b"kept"
    };
    fs::create_dir(dir.join("own")).unwrap();
    fs::write(dir.join("own/0"), "kept").unwrap();
    done(import(&["own", "--as", "huggingface:org/own"], b""));
    done(import(&["-"], &model_bundle("org/m", &["kept"])));
    let (bundle, count) = model(&node, "org/m", 101);
    assert_refused(&import(&["-"], &bundle), "imported, but not kept");
    assert!(is_kept("m"));
    for at in 0..count {
        fs::write(dir.join(format!("own/{at}")), pattern(101_000 + at, FILE_BYTES)).unwrap();
    }
    assert_refused(&import(&["own", "--as", "huggingface:org/own"], b""), "but not kept");
    assert_refused(&import(&["own", "--as", "huggingface:org/m"], b""), "nothing is imported");
    assert!(is_kept("own") && is_kept("m"));
}

#[test]
fn an_import_without_room_takes_main_from_no_version_and_its_dry_run_fails() {
    let dir = folder();
    let origin = Origin::start();
    let node = start(dir.path(), "cache", "32MiB", &offline(&origin.url()));
    let import = |flags: &[&str], bundle: &[u8]| {
        run(&node, dir.path(), &[&["import", "-"], flags].concat(), bundle)
    };
    let main = || node.client().get("/huggingface/api/models/org/m").unwrap().json()["sha"].take();
    done(import(&[], &model_bundle("org/m", &["not kept"])));
    let before = main();
    let (bundle, _) = model(&node, "org/m", 101);
    assert_refused(&import(&["--keep", "forever"], &bundle), "but not kept");
    assert_eq!(main(), before);
    assert_refused(&import(&["--keep", "forever", "--dry-run"], &bundle), "--size");
}
