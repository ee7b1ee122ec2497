//! The examples run, and print their results.
use std::process::Command;

/// Runs an example, and returns its output.
fn run(name: &str) -> String {
    let example = straightway_testing::built_program(&format!("examples/{name}"));
    let output = Command::new(&example).output().expect("built beside the tests");
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.status.success(), "{text}{}", String::from_utf8_lossy(&output.stderr));
    text
}

#[test]
fn messages_shows_every_step() {
    let text = run("messages");
    for step in [
        "in place: models/7b",
        "against the dictionary",
        "read at offset 42",
        "version 9",
        "UsePool",
    ] {
        assert!(text.contains(step), "{step}: {text}");
    }
}

#[test]
fn a_price_reaches_every_subscriber() {
    assert_eq!(run("prices"), "tea: 320 cents\ntea: 320 cents\n");
}
