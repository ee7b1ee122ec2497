//! The tags that a command would move or remove, and their warnings.
use straightway_ledger::TagWarning::{self, GoesBack, LeadsNowhere, LeavesLocal};
use straightway_ledger::{Addition, Command, HoldSelector, Purge, Record, Removal, TagChanges};
use straightway_mirrors::record::{ArtifactRecord, RecordKind, RecordReason};

use crate::kit::{Options as _, Site, adding, id, item, purging, repository};

fn version(name: &str) -> Addition {
    item(name, &["a"]).kept().on_main()
}

fn made_here(name: &str) -> Addition {
    let model = ArtifactRecord::new(RecordKind::HuggingFace, String::new(), String::new());
    let model = ArtifactRecord { is_own: true, is_local: true, ..model };
    Addition { records: vec![Record::new(&model, RecordReason::Imported)], ..version(name) }
}

fn removing(name: &str) -> Command {
    Command::Remove(Removal { items: vec![id(name)], ..Removal::default() })
}

#[track_caller]
fn assert_change(site: &Site, command: &Command, to: Option<&str>, warnings: &[TagWarning]) {
    let changes = site.tag_changes(command).listed;
    let found: Vec<_> =
        changes.iter().map(|change| (change.to.as_deref(), &*change.warnings)).collect();
    assert_eq!(found, [(to, warnings)]);
}

#[test]
fn a_tag_that_goes_back_or_away_gets_a_warning() {
    let mut site = Site::with(1, [item("m@0", &["a"]).kept(), version("m@1"), version("m@2")]);
    for harmless in [adding([version("m@2"), version("new@1")]), removing("m@1")] {
        assert!(site.tag_changes(&harmless).is_empty());
    }
    assert_change(&site, &adding([version("m@1"), version("m@3")]), Some("3"), &[]);
    assert_change(&site, &adding([version("m@0")]), Some("0"), &[GoesBack]);
    assert_change(
        &site,
        &Command::Release(vec![HoldSelector::Item(id("m@2"))]),
        Some("1"),
        &[GoesBack],
    );
    assert_change(&site, &removing("m@2"), None, &[LeadsNowhere]);
    assert_change(&site, &purging(Purge::Key("m/main".into())), None, &[LeadsNowhere]);
    assert_change(&site, &adding([item("m@3", &["a"]).own()]), None, &[LeadsNowhere]);
    let whole = Removal { repositories: vec![repository("m")], ..Removal::default() };
    assert_change(&site, &Command::Remove(whole), None, &[]);
    site.run(adding([item("n@1", &["a"]).kept(), version("n@2")]));
    assert_change(&site, &adding([version("n@1")]), Some("1"), &[GoesBack]);
    site.remove("m@1");
    assert_change(&site, &adding([version("m@1")]), Some("1"), &[GoesBack]);
}

#[test]
fn only_a_version_from_elsewhere_displaces_the_work_of_this_site() {
    let mut site = Site::with(1, [version("m@1").own()]);
    assert_change(&site, &adding([version("m@3").own()]), Some("3"), &[]);
    site.add(made_here("m@2"));
    assert_change(&site, &adding([made_here("m@3")]), Some("3"), &[]);
    assert_change(&site, &adding([version("m@3").own()]), Some("3"), &[LeavesLocal]);
    assert_change(&site, &adding([version("m@1").own()]), Some("1"), &[GoesBack, LeavesLocal]);
    assert_change(&site, &purging(Purge::Prefix("".into())), None, &[LeadsNowhere]);
    assert!(site.tag_changes(&adding([version("m@4").imported()])).is_empty());
}

#[test]
fn a_long_report_is_cut_after_its_warnings() {
    let models = |number: u8| (0..150).map(move |model| version(&format!("m{model}@{number}")));
    let mut site = Site::with(1, [version("z@1"), version("z@2")]);
    site.run(adding(models(1)));
    let mut changes = TagChanges::default();
    assert_eq!(serde_json::json!(changes).to_string(), "{}");
    changes.merge(site.tag_changes(&adding(models(2).chain([version("z@1")]))));
    assert_eq!((changes.listed.len(), changes.total), (100, 151));
    let lines = changes.lines(true);
    assert_eq!(lines[0], "would move the tag main of huggingface:z from 2 to 1");
    assert_eq!(lines[100], "and 51 more of the tags");
    assert!(lines[101].starts_with("warning: main of huggingface:z goes back"));
}

#[test]
fn a_keep_yields_only_to_an_import_or_a_later_version_that_overtakes_it() {
    for (meanwhile, kept, expected) in [
        (version("m@2").imported(), "m@3", "2"),
        (version("m@2"), "m@1", "2"),
        (version("m@2"), "m@3", "3"),
        (version("other@1"), "m@0", "0"),
    ] {
        let mut site = Site::with(1, [version("m@0"), version("m@1").imported()]);
        let since = site.last_change_number();
        site.add(meanwhile);
        let mut keep = adding([version(kept)]);
        site.drop_stale_tags(&mut keep, since);
        site.run(keep);
        assert_eq!(site.main_of("m")[0], expected, "{kept}");
    }
}
