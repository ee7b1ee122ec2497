//! A purge removes what it names in any case, but frees no own name.
use straightway_ledger::{Addition, Command, FileRole, Purge};

use crate::kit::{Options as _, Site, id, item, repository};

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
        site.run(Command::Purge(vec![purge.clone()]));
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
    site.run(Command::Purge(vec![key("#layer")]));
    assert!(site.protected().iter().all(|key| !key.contains("layer")));
}

#[test]
fn a_purge_of_a_tag_ends_it_and_leaves_its_versions() {
    let mut site = Site::with(1, [image("m@1"), image("m@2")]);
    assert!(site.run(Command::Purge(vec![key("m/main")])).unprotected.is_empty());
    assert!(site.main_of("m").is_empty());
}

#[test]
fn an_own_name_and_its_tags_outlast_any_purge() {
    let mut site = Site::with(1, [image("m@1").own(), image("n@1").imported()]);
    site.run(Command::Purge(vec![prefix("")]));
    assert!(site.is_own_name(&repository("m")) && site.protected().is_empty() && !site.has("n@1"));
    assert_eq!(site.main_of("m"), ["1"]);
}
