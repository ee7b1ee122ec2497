//! The lists without their refused versions, and the one spelling of equal versions.
use std::collections::BTreeSet;

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use crate::table::preset;

proptest! {
    #![proptest_config(ProptestConfig { cases: 2000, rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default() })]


    #[test]
    fn two_versions_have_one_key_if_they_sort_as_equal(versions in prop::array::uniform2("[01](\\.0?[01]){0,2}(-?(a|rc|b)0?[01])?(-0?[01])?")) {
        for kind in ["apt", "conda", "maven"] {
            let kind = preset(kind).family().package().unwrap();
            let [one, other] = versions.each_ref().map(String::as_str);
            // The order is stable, so equal versions stay as they are either way.
            let is_equal = kind.version_order(&[one, other]) == kind.version_order(&[other, one]);
            let keys: BTreeSet<_> = [one, other].map(|it| kind.version_keys(it)).into();
            prop_assert_eq!(keys.len() == 1, is_equal, "{:?}: {:?}", kind, keys);
        }
    }
}
