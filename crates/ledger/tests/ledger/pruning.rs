//! Arrivals, and what the ledger keeps from `prune`.
use straightway_ledger::{Action, Command, Item, Removal};

use crate::kit::{DAY_MS, Options as _, Site, adding, id, item, lock, repository};

#[test]
fn a_command_that_overtakes_a_prune_wins() {
    type Meanwhile = fn(&mut Site);
    let table: [(&str, Meanwhile, bool); 6] = [
        ("nothing", |_| {}, true),
        ("an update", |site| drop(site.add(item("m@4", &["a"]).kept().on_main())), true),
        ("a rollback", |site| drop(site.add(item("m@2", &[]).on_main())), false),
        ("a keep", |site| drop(site.add(item("m@2", &[]).kept())), false),
        ("a lock", |site| drop(site.add(item("m@2", &[]).held(lock("l"), None))), false),
        ("a lease", |site| _ = site.lease(&item("m@2", &["a"])), false),
    ];
    for (what, meanwhile, is_pruned) in table {
        let versions = ["m@1", "m@2", "m@3"].map(|name| item(name, &["a"]).kept().on_main());
        let mut site = Site::with(1, versions);
        let removal = Removal {
            items: vec![id("m@1"), id("m@2")],
            as_of: site.position().clone(),
            is_pruning: true,
            ..Removal::default()
        };
        meanwhile(&mut site);
        let outcome = site.act(Action::Commit(None, Command::Remove(removal)));
        assert_eq!([outcome.is_ok(), !site.has("m@1"), !site.has("m@2")], [is_pruned; 3], "{what}");
    }
}

#[test]
fn a_prune_with_tags_takes_both_or_nothing() {
    type Meanwhile = fn(&mut Site);
    let table: [(&str, Meanwhile, &[&str], bool); 5] = [
        ("nothing", |_| {}, &["main"], true),
        ("a tag that is not listed", |_| {}, &[], false),
        ("the tag again", |site| drop(site.add(item("m@2", &[]).on_main())), &["main"], false),
        ("a lock", |site| drop(site.add(item("m@1", &[]).held(lock("l"), None))), &["main"], false),
        ("a lease", |site| _ = site.lease(&item("m@2", &["a"])), &["main"], false),
    ];
    for (what, meanwhile, tags, is_pruned) in table {
        let mut site =
            Site::with(1, ["m@1", "m@2"].map(|name| item(name, &["a"]).kept().on_main()));
        let removal = Removal {
            items: vec![id("m@1"), id("m@2")],
            tags: tags.iter().map(|tag| (repository("m"), (*tag).into())).collect(),
            as_of: site.position().clone(),
            is_pruning: true,
            ..Removal::default()
        };
        meanwhile(&mut site);
        let outcome = site.act(Action::Commit(None, Command::PruneWithTags(removal)));
        let has_tag = site.tags_at(&id("m@2")).next().is_some();
        let effects = [outcome.is_ok(), !site.has("m@1"), !site.has("m@2"), !has_tag];
        assert_eq!(effects, [is_pruned; 4], "{what}");
    }
}

#[test]
fn a_rollback_makes_a_version_recent_and_leaves_its_arrival() {
    let mut site = Site::new(1);
    // The clock runs backwards.
    for (day, name) in [(9, "m@1"), (8, "m@2"), (7, "m@1"), (6, "m@3")] {
        site.time_ms = day * DAY_MS;
        site.add(item(name, &["a"]).kept().on_main());
    }
    site.add(item("m@2", &["a"]).kept());
    let arrival = site.item(&id("m@1")).and_then(Item::arrival).expect("an arrival");
    assert_eq!(arrival.time_ms, 9 * DAY_MS);
    let recency = site.recency(&repository("m"));
    assert!(["m@2", "m@1", "m@3"].map(|name| recency[&id(name)]).is_sorted());
}

#[test]
fn the_tagged_version_of_a_backup_is_its_newest() {
    let mut site = Site::new(1);
    let names = ["m@1", "m@2", "m@3"];
    let [first, second, third] = names.map(|name| item(name, &["a"]).kept());
    let mut signed = third.on_main();
    signed.tags[0].name = "sha256-3.sig".into();
    signed.tags[0].signature = Some("sha256:4".into());
    site.run(adding([first, second.on_main(), signed]));
    let recency = site.recency(&repository("m"));
    let [first, tagged, third] = names.map(|name| recency[&id(name)]);
    assert!(first == third && third < tagged, "{recency:?}");
}
