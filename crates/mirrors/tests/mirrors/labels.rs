//! Where the tags of an own package lead, at one site and at those that get its bundles.
use proptest::prelude::*;
use straightway_mirrors::record::{
    ArtifactRecord, LabelEdit, LabelError, PackageLabels, RecordKind,
};

fn version(number: &str, tags: &[&str]) -> ArtifactRecord {
    let tags = tags.iter().map(ToString::to_string).collect();
    ArtifactRecord {
        is_own: true,
        tags,
        ..ArtifactRecord::new(RecordKind::Npm, "a".into(), number.into())
    }
}

fn set(tag: &str, version: &str) -> LabelEdit {
    LabelEdit::SetTag { tag: tag.into(), version: version.into() }
}

fn imported(records: &[ArtifactRecord]) -> PackageLabels {
    let mut labels = PackageLabels::default();
    labels.import(&Vec::from_iter(records));
    labels
}

fn exported(labels: &PackageLabels, numbers: &[&str]) -> Vec<ArtifactRecord> {
    let mut records: Vec<_> = numbers.iter().map(|number| version(number, &[])).collect();
    labels.write_to(&mut records);
    serde_json::from_str(&serde_json::to_string(&records).unwrap()).unwrap()
}

#[test]
fn the_tag_of_a_tarball_moves_only_to_a_new_and_higher_version() {
    let mut labels = imported(&["10.0.0", "2.0.0", "9.0.0"].map(|it| version(it, &["latest"])));
    assert_eq!(labels.tags()["latest"], "10.0.0");
    labels.edit(&set("latest", "2.0.0"), 5).unwrap();
    labels.import(&[&version("11.0.0", &["latest"])]);
    assert_eq!(labels.tags()["latest"], "2.0.0", "an old backup has no say");
    for (number, expected) in [("10.0.0", "2.0.0"), ("1.0.0", "2.0.0"), ("3.0.0", "3.0.0")] {
        let before = labels.clone();
        let tarball = ArtifactRecord { is_local: true, ..version(number, &["latest"]) };
        labels.import(&[&tarball]);
        labels.advance_tags(&before, &[&tarball], 1);
        assert_eq!(labels.tags()["latest"], expected, "after {number}");
    }
}

#[test]
fn a_bundle_moves_no_tag_to_a_version_that_has_lost_it() {
    let mut labels = imported(&[version("1.0.0", &["latest"]), version("2.0.0", &[])]);
    let mut other_site = imported(&exported(&labels, &["1.0.0"]));
    for number in ["2.0.0", "1.0.0"] {
        labels.edit(&set("latest", number), 5).unwrap();
    }
    other_site.import(&[&exported(&labels, &["2.0.0"])[0]]);
    assert_eq!(other_site.tags()["latest"], "1.0.0");
}

#[test]
fn other_sites_follow_a_removal_and_its_restore() {
    let numbers = ["1.0.0", "2.0.0", "3.0.0"];
    for has_orders in [false, true] {
        let mut labels = imported(&numbers.map(|it| version(it, &["latest"])));
        labels.import(&[&version("3.0.0", &["next"])]);
        if has_orders {
            labels.assign("latest", "3.0.0", 5);
            labels.assign("next", "3.0.0", 5);
        }
        let backup = exported(&labels, &numbers);
        let mut other_site = imported(&backup);
        for left in [2, 1] {
            let before = labels.clone();
            labels.remove_version(numbers[left]);
            labels.hand_over(&before);
            other_site.import(&Vec::from_iter(&exported(&labels, &numbers[..left])));
            other_site.import(&Vec::from_iter(&backup));
            assert_eq!(other_site.tags(), [("latest", numbers[left - 1])].into());
        }
        labels.import(&Vec::from_iter(&backup));
        other_site.import(&Vec::from_iter(&exported(&labels, &numbers)));
        for site in [&labels, &other_site] {
            assert_eq!(site.tags(), [("latest", "3.0.0"), ("next", "3.0.0")].into());
        }
    }
}

#[test]
fn a_refused_edit_changes_nothing() {
    let mut labels = imported(&[version("1.0.0", &["latest"])]);
    for number in 1..64 {
        labels.edit(&set(&format!("t{number}"), "1.0.0"), 1).unwrap();
    }
    let before = labels.clone();
    let deprecate = |other: &str, message: String| {
        LabelEdit::Deprecate([("1.0.0".into(), "old".into()), (other.into(), message)].into())
    };
    for edit in [
        set("more", "1.0.0"),
        LabelEdit::RemoveTag("latest".into()),
        LabelEdit::RemoveTag("other".into()),
        deprecate("2.0.0", "old".into()),
        deprecate("1.0.0", "x".repeat(4097)),
    ] {
        assert!(labels.edit(&edit, 2).is_err(), "{edit:?}");
        assert!(!labels.differs_at(&before, "1.0.0"));
    }
    let mut labels = imported(&[version("1.0.0", &[])]);
    for tag in ["1.0.0", "v2", "1.x", "", "a/b", "a b", &"t".repeat(129)] {
        assert!(matches!(labels.edit(&set(tag, "1.0.0"), 2), Err(LabelError::Invalid(_))), "{tag}");
    }
}

proptest! {
    #[test]
    fn the_last_edit_holds_whatever_the_clock_and_the_order_of_the_bundles(
        edits in prop::collection::vec((0..4_usize, 0..5_u64), 1..12),
        order in Just((0..12_usize).collect::<Vec<_>>()).prop_shuffle(),
    ) {
        let numbers = ["1.0.0", "1.1.0", "2.0.0"];
        let mut labels = imported(&numbers.map(|it| version(it, &[])));
        let mut bundles = Vec::new();
        for (choice, time_ms) in edits {
            let target = numbers.get(choice).copied();
            let edit = target.map_or(LabelEdit::RemoveTag("next".into()), |it| set("next", it));
            let _ = labels.edit(&edit, time_ms);
            prop_assert_eq!(labels.tags().get("next").copied(), target);
            let message = "old".repeat(choice % 2);
            labels.edit(&LabelEdit::Deprecate([("1.0.0".into(), message)].into()), time_ms).unwrap();
            bundles.push(exported(&labels, &numbers));
        }
        let mut other_site = PackageLabels::default();
        for bundle in order.into_iter().filter_map(|index| bundles.get(index)) {
            other_site.import(&Vec::from_iter(bundle));
        }
        prop_assert_eq!(other_site.changes_since(&labels), []);
    }
}
