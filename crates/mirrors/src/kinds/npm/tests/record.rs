//! The integrity and the tags in a document that is made from records.
use serde_json::{Value, json};

use crate::tests::records::{npm_version, page_with, parsed};

#[test]
fn only_a_well_formed_integrity_stays() {
    let listed = |stated: Value| {
        let version = npm_version("1.0.0", &json!({ "dist": { "integrity": stated } }));
        parsed(&page_with(&[version], None, ""))["versions"]["1.0.0"]["dist"]["integrity"].take()
    };
    let sha1 = format!("sha1-{}=", "A".repeat(27));
    let actual = format!("sha512-{}==", "A".repeat(86));
    for right in [format!("{sha1} {actual}"), sha1] {
        assert_eq!(listed(json!(right)), right);
    }
    for wrong in [json!(null), json!(""), json!("sha1-AA=="), json!(format!("x{actual}"))] {
        assert_eq!(listed(wrong), actual);
    }
}

#[test]
fn tags_of_npm_move_in_the_order_of_semver() {
    let order = [
        "0.9",
        "1.0.0-2",
        "1.0.0-beta.2",
        "1.0.0-beta.11",
        "1.0.0-rc.1",
        "1.0.0",
        "1.9.0+a-b",
        "2.0.0-rc.1",
    ];
    let tags = |pair: [&str; 2]| {
        parsed(&page_with(&pair.map(|number| npm_version(number, &json!({}))), None, ""))["dist-tags"].take()
    };
    for pair in order.windows(2) {
        assert_eq!(
            [&tags([pair[0], pair[1]])["next"], &tags([pair[1], pair[0]])["next"]],
            [pair[1]; 2]
        );
    }
    assert_eq!(tags([order[6], order[7]])["latest"], order[6]);
}
