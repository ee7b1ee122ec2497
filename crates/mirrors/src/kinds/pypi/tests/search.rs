//! The search for a file in a page of any content.
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use serde_json::json;

use crate::tests::table::{SHA256, found};

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn pypi_finds_a_file_among_any_others_in_json(
        texts in prop::collection::vec(r#"[\[\]{}"\\a é]{0,8}"#, 0..5),
        step in 1..50usize,
    ) {
        let other = |text| json!({ "url": text, "yanked": text, "hashes": { "a": [text] } });
        let mut files: Vec<_> = texts.iter().map(other).collect();
        files.push(json!({ "url": "/a-1%2B2.zip?s=1", "core-metadata": { "sha256": SHA256 } }));
        let page = format!(" {}", json!({ "alternates": texts, "files": files }));
        let entry = found("pypi", "", "a-1+2.zip.metadata", page.as_bytes(), step).unwrap();
        prop_assert_eq!(entry.link.unwrap(), "/a-1%2B2.zip.metadata?s=1");
        prop_assert_eq!(entry.digest.unwrap().hex(), SHA256);
    }
}
