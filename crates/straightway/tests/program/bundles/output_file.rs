//! The temporary file through which `export` writes a bundle.
use std::fs::{self, File};

use super::sample::{NAMES, SAMPLE, exported, offline};
use super::{assert_refused, done, folder, run, start};
use crate::origins::Origin;

#[test]
fn an_export_leaves_the_file_of_a_running_one_alone_and_replaces_that_of_a_killed_one() {
    let dir = folder();
    let dir = dir.path();
    let origin = Origin::start();
    let node = start(dir, "cache", "32MiB", &offline(&origin.url()));
    done(run(&node, dir, &["import", SAMPLE], b""));
    let export = || run(&node, dir, &[&["export", "-o", "out/all.tar"], &NAMES[..]].concat(), b"");
    let bundle = dir.join("out/all.tar");
    let part = dir.join("out/all.tar.part");
    let unfinished = vec![7; 2 * exported().len()];
    fs::create_dir(dir.join("out")).unwrap();
    fs::write(&bundle, "earlier").unwrap();
    fs::write(&part, &unfinished).unwrap();
    let running = File::open(&part).unwrap();
    running.lock().unwrap();
    assert_refused(&export(), "another command is writing this file");
    assert!(fs::read(&part).unwrap() == unfinished && fs::read(&bundle).unwrap() == b"earlier");

    running.unlock().unwrap();
    done(export());
    assert!(fs::read(&bundle).unwrap() == exported());
    assert_eq!(fs::read_dir(dir.join("out")).unwrap().count(), 1);

    // A folder stands for a file that cannot be locked.
    fs::create_dir(&part).unwrap();
    fs::remove_file(&bundle).unwrap();
    done(export());
    assert!(fs::read(&bundle).unwrap() == exported());
}
