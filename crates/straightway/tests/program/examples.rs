//! The example runs and prints what it should.
#![allow(clippy::expect_used, reason = "a test that cannot go on says so")]
use std::process::Command;

#[test]
fn feed_shows_what_happens() {
    let example = straightway_testing::built_program("examples/feed");
    let output = Command::new(&example).output().expect("built beside the tests");
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{text}");
    assert!(text.contains("stored models/7b") && text.contains("purged project:7b"), "{text}");
    assert!(!text.contains("media/1"), "{text}");
}
