//! A bundle that one member imports is served and exported by all.
#[path = "../program/bundles/sample.rs"]
mod sample;

use self::sample::{NAMES, SAMPLE, assert_served, offline};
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
    assert!(
        run(1, &[&["export", "-o", "-"], &NAMES[..]].concat()) == std::fs::read(SAMPLE).unwrap()
    );
    for at in 0..3 {
        assert_served(|path, fields| nodes.get(at, path, fields));
    }
}
