//! A bundle that one member imports is served and exported by all.
#[path = "../program/bundles/sample.rs"]
mod sample;

use straightway_testing::skips_long_test;

use self::sample::{NAMES, SAMPLE, UPDATE, assert_served, assert_updated, exported, offline};
use crate::nodes::Nodes;
use crate::scripted::Origin;

#[test]
fn a_bundle_that_one_member_imports_is_served_and_exported_by_all() {
    let origin = Origin::start();
    let nodes = Nodes::start_with(3, &offline(&origin.url()).each_ref().map(String::as_str));
    nodes.wait_until_all_hear_each_other();
    nodes.wait_for("all are ready", |nodes| (0..3).all(|at| nodes.ready(at) == Some(200)));
    let run = |at, args: &[&str]| {
        let output = nodes.cli(at, args);
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        output.stdout
    };
    run(0, &["import", SAMPLE, "--keep", "forever"]);
    assert!(run(1, &[&["export", "-o", "-"], &NAMES[..]].concat()) == exported());
    for at in 0..3 {
        assert_served(|path, fields| nodes.get(at, path, fields));
    }
    run(2, &["import", UPDATE, "--keep", "forever"]);
    let update = run(1, &["export", "-o", "-", "huggingface:org/model", "--since", SAMPLE]);
    assert!(update == std::fs::read(UPDATE).unwrap());
    for at in 0..3 {
        assert_updated(|path| nodes.get(at, path, &[]));
    }
}

#[test]
fn an_export_without_the_answer_of_a_member_needs_partial() {
    if skips_long_test() {
        return;
    }
    let origin = Origin::start();
    let mut nodes = Nodes::start_with(3, &offline(&origin.url()).each_ref().map(String::as_str));
    nodes.wait_until_all_hear_each_other();
    nodes.kill(2);
    // The others then have all of it, but cannot know that.
    let export = [&["export", "-o", "-"], &NAMES[..]].concat();
    nodes.wait_for("the others import and export it", |nodes| {
        nodes.cli(0, &["import", SAMPLE]).status.success() && {
            let partial = nodes.cli(0, &[&export[..], &["--partial"]].concat());
            partial.stdout == exported()
                && String::from_utf8_lossy(&partial.stderr).contains("not all members")
        }
    });
    for args in [&export[..], &["export", "-o", "-", "pypi:other"]] {
        let output = nodes.cli(0, args);
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && output.stdout.is_empty(), "{error}");
        assert!(error.contains("503") && error.contains("does not answer"), "{error}");
    }
}
