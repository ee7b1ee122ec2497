//! A purge removes what it names in any case, but frees no own name. One that spares own versions leaves them as they are.
use straightway_ledger::{Addition, Command, Discard, FileRole, Purge};

use crate::kit::{Options as _, Site, id, item, purging, repository};

fn image(name: &str) -> Addition {
    let mut image = item(name, &["manifest", "layer", "list"]);
    image.files[1].role = FileRole::Shared;
    image.files[2].role = FileRole::Document;
    image.on_main().kept()
}

fn key(key: &str) -> Purge {
    Purge::Key(key.into())
}

fn prefix(prefix: &str) -> Purge {
    Purge::Prefix(prefix.into())
}

#[test]
fn a_purge_takes_out_files_and_ends_the_holds_with_the_last_distinct_one() {
    for (purge, files_left) in [
        (key("m@1/la"), Some(3)),
        (prefix("m@1/x"), Some(3)),
        (key("m@1/list"), Some(2)),
        (key("#layer"), Some(2)),
        (Purge::Tag("tag-layer".into()), Some(2)),
        (prefix("m@1/l"), Some(1)),
        (key("#manifest"), None),
        (prefix(""), None),
    ] {
        let mut site = Site::with(1, [image("m@1")]);
        site.run(purging(purge.clone()));
        assert_eq!(
            site.item(&id("m@1")).map(|image| image.files().count()),
            files_left,
            "{purge:?}"
        );
        assert_eq!(site.protected().len(), 2 * files_left.unwrap_or(0), "{purge:?}");
        assert_eq!(site.main_of("m").is_empty(), files_left.is_none(), "{purge:?}");
    }
}

#[test]
fn a_purged_blob_leaves_every_version() {
    let mut site = Site::with(1, [image("m@1"), image("n@1")]);
    site.run(purging(key("#layer")));
    assert!(site.protected().iter().all(|key| !key.contains("layer")));
}

#[test]
fn a_purge_of_a_tag_ends_it_and_leaves_its_versions() {
    let mut site = Site::with(1, [image("m@1"), image("m@2")]);
    assert!(site.run(purging(key("m/main"))).unprotected.is_empty());
    assert!(site.main_of("m").is_empty());
}

#[test]
fn an_own_name_and_its_tags_outlast_any_purge() {
    let mut site = Site::with(1, [image("m@1").own(), image("n@1").imported()]);
    site.run(purging(prefix("")));
    assert!(site.is_own_name(&repository("m")) && site.protected().is_empty() && !site.has("n@1"));
    assert_eq!(site.main_of("m"), ["1"]);
}

#[test]
fn a_sparing_purge_takes_only_the_versions_of_the_service() {
    for purge in [prefix(""), key("#manifest"), Purge::Tag("tag-manifest".into())] {
        let mut site = Site::with(1, [image("m@1").own(), image("n@1")]);
        let before = site.item(&id("m@1")).cloned();
        assert!(site.has_own_file_in(&purge));
        let command = Command::PurgeSparingOwn {
            purges: vec![purge],
            tagged_keys: vec!["m@1/layer#name".into()],
        };
        assert!(site.tag_changes(&command).listed.iter().all(|change| change.name.ends_with(":n")));
        let effects = site.run(command);
        assert_eq!(site.item(&id("m@1")), before.as_ref());
        assert!(effects.reduced.into_keys().eq([id("n@1")]) && !site.has("n@1"));
        assert_eq!(site.main_of("m"), ["1"]);
    }
}

#[test]
fn the_page_of_an_own_version_is_not_named_as_one_of_its_files() {
    let site = Site::with(1, [image("m@1").own(), image("n@1")]);
    assert_eq!(site.items_covered_by([key("m@1/list"), key("n@1/list")]), [id("n@1")]);
    assert!(!site.has_own_file_in(&prefix("n@")) && !site.has_own_file_in(&key("m@1/layers")));
}

#[test]
fn a_purge_of_signed_links_leaves_the_file_without_a_signature() {
    let mut signed = item("n@1", &["a"]).kept();
    signed.files[0].url = "/n@1/a?signature=1".into();
    let mut site = Site::with(1, [item("m@1", &["a"]).kept(), signed]);
    let purges = vec![prefix("m@1/a#link-"), prefix("n@1/a#link-")];
    site.run(Command::Purge { purges, tagged_keys: Vec::new() });
    assert_eq!([site.has("m@1"), site.has("n@1")], [true, false]);
}

#[test]
fn a_purge_of_a_tag_finds_files_by_their_latest_tags_and_by_the_caches() {
    let mut site = Site::with(1, ["m@1", "m@2", "m@3"].map(|name| item(name, &["a"]).kept()));
    site.run(Command::Retag([("m@1/a".into(), ["new".into()].into())].into()));
    let purges = vec![Purge::Tag("new".into())];
    let effects =
        site.run(Command::Purge { purges: purges.clone(), tagged_keys: vec!["m@2/a#name".into()] });
    assert_eq!(["m@1", "m@2", "m@3"].map(|name| site.has(name)), [false, false, true]);
    assert!(effects.discards.into_iter().eq(purges.into_iter().map(Discard::Purge)));
}
