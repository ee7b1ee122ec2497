//! The lists without their refused versions, and the one spelling of equal versions.
use std::collections::BTreeSet;

use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use straightway_mirrors::FilteredList;

use crate::table::preset;

const METADATA: &str = "g/a/maven-metadata.xml";

/// Returns the text that takes the place of the document at `path`, or the name of another outcome.
fn filtered(kind: &str, path: &str, text: &str, is_refused: impl FnMut(&str) -> bool) -> String {
    let list = preset(kind).family().release_rules().unwrap().version_list(path).unwrap();
    match list.filter(path, text.as_bytes(), is_refused) {
        FilteredList::Changed(response) => response.into_body(),
        other => format!("{other:?}"),
    }
}

#[test]
fn only_the_refused_versions_leave_the_metadata_of_maven() {
    let metadata = |latest: &str, release: &str, versions: &str| {
        format!(
            "<?xml version='1.0'?>\r\n<!-- <version>2</version> für --><metadata xmlns='m'><version>{latest}</version><versioning>\
             <latest>{latest}</latest>{release}<versions>{versions}</versions></versioning><plugins><version>2</version></plugins></metadata>"
        )
    };
    let [low, high, refused, snapshot] =
        ["1.9", "1.10", "\n 2 ", "1.11-SNAPSHOT"].map(|it| format!("<version>{it}</version>"));
    for (before, after, latest, release) in [
        ([&*high, &refused, &low], [&*high, &low], "1.10", "<release>1.10</release>"),
        (
            [&*low, &snapshot, &refused],
            [&*low, &snapshot],
            "1.11-SNAPSHOT",
            "<release>1.9</release>",
        ),
        ([&*refused, &snapshot, ""], [&*snapshot, ""], "1.11-SNAPSHOT", ""),
    ] {
        let text = "\u{feff}".to_owned() + &metadata("2", "<release>2</release>", &before.concat());
        assert_eq!(
            filtered("maven", METADATA, &text, |it| it == "2"),
            metadata(latest, release, &after.concat())
        );
        assert_eq!(filtered("maven", METADATA, &text, |it| it == "3"), "Unchanged");
        assert_eq!(filtered("maven", METADATA, &text, |_| true), "Exhausted");
    }
}

#[test]
fn the_latest_module_is_the_highest_release_that_is_left() {
    let list = "v1.10.0\r\nv1.9.0 2020-01-01T00:00:00Z\n\nv2.0.0-rc.1\nv1.11.0";
    let without = |path, refused| filtered("go", path, list, |it| it == refused);
    assert_eq!(
        without("a.example/m/@v/list", "v1.10.0"),
        "v1.9.0 2020-01-01T00:00:00Z\nv2.0.0-rc.1\nv1.11.0\n"
    );
    assert_eq!(without("a.example/m/%40latest", "v1.11.0"), r#"{"Version":"v1.10.0"}"#);
    assert_eq!(without("a.example/m/@latest", "v1.10.0"), "Unchanged");
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 2000, rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn a_filtered_list_has_nothing_left_to_refuse(
        text in "(\u{feff}|<metadata>|</?versions>|</?version>|<version>v?[12]</version>|<(latest>2</latest|release>2</release)>|<a/>|<!--|-->|é|2|\n){0,12}",
    ) {
        for (kind, path) in [("maven", METADATA), ("go", "a.example/m/@v/list")] {
            let once = filtered(kind, path, &text, |it| it == "2");
            prop_assert_eq!(filtered(kind, path, &once, |it| it == "2"), "Unchanged", "{}", once);
        }
    }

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
