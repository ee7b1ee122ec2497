//! Hashes and platforms in the locks of npm and Yarn.
use serde_json::json;

use crate::lock::tests::formats::YARN;
use crate::lock::tests::read;

#[test]
fn the_hash_in_a_url_of_yarn_counts() {
    let lock = read(YARN, "/").unwrap();
    assert_eq!(lock.packages[1].hashes, [format!("sha1:{}", "0123456789".repeat(4))]);
}

#[test]
fn a_lock_of_npm_from_another_platform_causes_a_warning() {
    for (children, platform, count) in [
        (json!({ "mac": "1", "absent": "1" }), "linux/amd64", 1),
        (json!({ "mac": "1", "stub": "1" }), "linux/amd64", 1),
        (json!({ "mac": "1", "absent": "1" }), "darwin/arm64", 0),
        (json!({ "mac": "1", "linux": "1", "absent": "1" }), "linux/amd64", 0),
        (json!({ "mac": "1" }), "linux/amd64", 0),
        (json!({ "absent": "1" }), "linux/amd64", 0),
    ] {
        let text = json!({ "lockfileVersion": 3, "packages": {
            "node_modules/a": { "version": "1", "optionalDependencies": children },
            "node_modules/a/node_modules/linux": { "version": "1", "optional": true, "os": ["linux"] },
            "node_modules/mac": { "version": "1", "optional": true, "os": ["darwin"] },
            "node_modules/stub": { "optional": true },
        } });
        assert_eq!(read(&text.to_string(), platform).unwrap().warnings.len(), count, "{children}");
    }
}
