//! Bytes are freed by reference, in the ledger's order.
use straightway_ledger::{
    Action, Addition, Command, Discard, HoldOwner, HoldSelector, MirrorId, Removal, RepositoryId,
};
use straightway_mirrors::record::RecordReason;

use crate::kit::{Options as _, Site, freed, id, item, repository, texts};

#[test]
fn rm_frees_a_file_unless_something_else_uses_it() {
    type User = fn(&mut Site, &mut Removal);
    let table: [(&str, User, bool); 6] = [
        ("nothing", |_, _| {}, true),
        ("a held version", |site, _| drop(site.add(item("n@1", &["shared"]).kept())), false),
        (
            "an imported version",
            |site, _| drop(site.add(item("n@1", &["shared"]).imported())),
            false,
        ),
        ("a held path", |site, _| drop(site.add(item("/path", &["shared"]).kept())), false),
        ("a running command", |site, _| _ = site.lease(&item("n@1", &["shared"])), false),
        (
            "an artifact without a record",
            |_, removal| removal.spared_stems = ["#shared".into()].into(),
            false,
        ),
    ];
    for (user, arrange, is_freed) in table {
        let mut site = Site::with(1, [item("m@1", &["only", "shared"]).kept()]);
        let mut removal = Removal { items: vec![id("m@1")], ..Removal::default() };
        arrange(&mut site, &mut removal);
        let effects = site.run(Command::Remove(removal));
        let mut expected = vec!["#only", "#shared", "m@1/only", "m@1/shared"];
        expected.retain(|key| is_freed || *key != "#shared");
        assert_eq!(freed(&effects), expected, "{user}");
        assert_eq!(
            (effects.ended, effects.released),
            ([id("m@1")].into(), [id("m@1")].into()),
            "{user}"
        );
    }
}

#[test]
fn keys_from_an_earlier_plan_stay_if_a_version_has_come_to_use_them() {
    let removal = Removal {
        discards: ["#a", "#b", "m@1/a#name"].map(|key| Discard::Key(key.into())).into(),
        ..Removal::default()
    };
    let mut site = Site::with(1, [item("m@1", &["a"]).imported()]);
    assert_eq!(freed(&site.run(Command::Remove(removal))), ["#b"]);
}

#[test]
fn an_import_that_overlaps_the_removal_of_its_version_loses_nothing() {
    let model = item("m@1", &["a"]).imported().on_main().kept();
    let mut site = Site::with(1, [model.clone()]);
    let lease = site.lease(&model);
    assert_eq!(freed(&site.remove("m@1")), ["m/main"]);
    site.commit(lease, model).expect("a commit");
    assert_eq!((site.protected(), site.main_of("m")), (vec!["#a", "m@1/a"], vec!["1"]));
}

#[test]
fn a_removal_that_has_waited_for_leases_is_completed_when_the_last_one_fails() {
    let model = item("m@1", &["a"]).kept();
    let mut site = Site::with(1, [model.clone()]);
    let leases = [site.lease(&model), site.lease(&model)];
    site.remove("m@1");
    let effects = leases.map(|lease| site.act(Action::EndLease(lease)).expect("an end"));
    assert_eq!(effects.each_ref().map(freed), [vec![], vec!["#a", "m@1/a"]]);
}

#[test]
fn a_sample_or_a_package_leaves_its_tag_to_the_other_versions() {
    let mut site = three_versions();
    site.add(item("m@4", &["a"]).recorded(RecordReason::Chosen, false).on_main());
    site.remove("m@4");
    assert_eq!(site.main_of("m"), ["3", "2", "1"]);

    let package = RepositoryId { mirror: MirrorId::new("npm", "npm/"), name: "p".into() };
    for version in ["2.0", "1.0"] {
        site.add(
            Addition { item: package.version(version), ..item("p@", &[version]) }.kept().on_main(),
        );
    }
    site.run(Command::Remove(Removal {
        items: vec![package.version("1.0")],
        ..Removal::default()
    }));
    assert_eq!(texts(site.tag(&package, "main").map(|entry| &entry.version)), ["2.0"]);
}

fn three_versions() -> Site {
    Site::with(
        1,
        ["m@1", "m@2", "m@3", "m2@1"].map(|name| item(name, &["a"]).imported().on_main().kept()),
    )
}

#[test]
fn a_tag_goes_with_the_version_that_it_leads_to() {
    for (removed, main) in [("m@3", vec![]), ("m@2", vec!["3", "1"]), ("m@4", vec!["3", "2", "1"])]
    {
        let mut site = three_versions();
        site.remove(removed);
        assert_eq!(site.main_of("m"), main, "{removed}");
    }
}

#[test]
fn a_repository_goes_with_all_its_versions_and_no_other_one() {
    let mut site = three_versions();
    let effects = site.run(Command::Remove(Removal {
        repositories: vec![repository("m")],
        ..Removal::default()
    }));
    assert_eq!(freed(&effects), ["m/main", "m@1/a", "m@2/a", "m@3/a"]);
    assert_eq!(site.tags(&repository("m")).count(), 0);
    assert_eq!(
        (site.protected(), texts(site.tags(&repository("m2")))),
        (vec!["#a", "m2@1/a"], vec!["main"])
    );
}

#[test]
fn a_tag_and_its_hold_can_go_while_the_version_stays() {
    let by_tag = HoldOwner::Name("m:main".into());
    let mut site = Site::with(
        1,
        [item("m@1", &["a"]).kept(), item("m@1", &["a"]).on_main().held(by_tag.clone(), None)],
    );
    let removal = Removal {
        tags: vec![(repository("m"), "main".into())],
        as_of: site.position().clone(),
        holds: vec![HoldSelector::One(id("m@1"), by_tag)],
        ..Removal::default()
    };
    assert_eq!(freed(&site.run(Command::Remove(removal))), ["m/main"]);
    assert_eq!((site.protected(), site.main_of("m")), (vec!["#a", "m@1/a"], vec![]));
}

#[test]
fn a_removal_leaves_a_tag_that_has_moved_since_its_plan() {
    let mut site = Site::with(1, [item("m@1", &["a"]).on_main().kept()]);
    let tags = vec![(repository("m"), "main".into())];
    let removal = Removal {
        items: vec![id("m@1")],
        tags,
        as_of: site.position().clone(),
        ..Removal::default()
    };
    site.add(item("m@2", &["b"]).on_main().kept());
    site.run(Command::Remove(removal));
    assert_eq!(site.main_of("m"), ["2"]);
}

#[test]
fn an_own_name_hides_the_service_until_its_last_version_is_removed() {
    let mut site = Site::with(
        1,
        [
            item("m@own1", &["a"]).own().on_main(),
            item("m@own2", &["b"]).own().on_main(),
            item("m@hub", &["c"]).on_main().kept(),
        ],
    );
    assert_eq!(site.main_of("m"), ["own2"]);
    site.remove("m@own2");
    assert!(site.is_own_name(&repository("m")) && site.main_of("m").is_empty());
    site.remove("m@own1");
    assert!(!site.is_own_name(&repository("m")) && site.has("m@hub"));
}

#[test]
fn only_versions_that_nothing_needs_are_forgotten() {
    let mut site = Site::with(
        1,
        [
            item("m@evicted", &["a"]).imported(),
            item("m@held", &["a"]).imported().kept(),
            item("m@again", &["a"]).imported(),
            item("own@old", &["a"]).own().on_main(),
            item("own@main", &["a"]).own().on_main(),
            item("untagged@1", &["a"]).own(),
            item("untagged@2", &["a"]).own(),
        ],
    );
    let items = site.items().map(|(id, _)| id.clone()).collect();
    let as_of = site.position().clone();
    site.add(item("m@again", &["a"]).imported());
    let effects = site.run(Command::Forget { items, as_of });
    assert_eq!(effects.ended, ["m@evicted", "own@old", "untagged@1"].map(id).into());
    assert!(effects.discards.is_empty());
}
