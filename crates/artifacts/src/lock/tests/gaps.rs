//! Machines that get no file of a package.
use serde_json::json;

use super::{UV, read};
use crate::lock::WheelGap;

const WHEEL: &str = "fast-2-cp310-abi3-manylinux1_x86_64.whl";
const SOURCE: &str = "fast-2.tar.gz";

#[test]
fn the_source_for_a_second_c_library_is_optional() {
    let hashed = format!("fast==2 --hash=sha256:{}", "1".repeat(64));
    for (text, platform, offered, expected) in [
        (UV, "linux/amd64", vec![WHEEL, SOURCE], Some(vec![true, true])),
        (UV, "linux/amd64", vec![WHEEL], Some(vec![true])),
        (UV, "linux/amd64", vec![SOURCE], None),
        (UV, "linux/amd64/musl", vec![WHEEL], None),
        (hashed.as_str(), "linux/amd64", vec![WHEEL, SOURCE], Some(vec![true, false])),
        (hashed.as_str(), "linux/amd64/musl", vec![WHEEL, SOURCE], Some(vec![false, true])),
    ] {
        let offered: Vec<_> = offered.into_iter().map(|name| (name, None)).collect();
        let chosen = read(text, platform).unwrap().packages[0].select_files(&offered);
        assert_eq!(chosen.ok(), expected, "{platform} {offered:?}");
    }
}

#[test]
fn musl_causes_one_warning_unless_it_is_named() {
    for (platform, count, words) in [
        ("linux/amd64", 1, "pypi:a@2, pypi:b@2 have no file for linux/amd64/musl"),
        ("linux/amd64", 1, "--platform linux/amd64/glibc"),
        ("linux/amd64/musl", 2, "pypi:a@2 has no file"),
    ] {
        let packages = read("a==2\nb==2", platform).unwrap().packages;
        let gaps: Vec<_> =
            packages.iter().filter_map(|package| package.find_wheel_gap(&[WHEEL])).collect();
        let warnings = WheelGap::warnings(&gaps);
        assert!(warnings.len() == count && warnings[0].contains(words), "{warnings:?}");
    }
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
