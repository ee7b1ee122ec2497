//! Order comes from the ledger, also when copies meet.
use straightway_ledger::{
    Action, Addition, Command, HoldSelector, LedgerError, LedgerId, Purge, RepositoryId,
};

use crate::kit::{Options as _, Site, freed, id, item, lock, mirror, purging, repository};
use crate::mirrors::address;

fn import(name: &str) -> Addition {
    item(name, &[name]).imported().on_main().kept()
}

#[test]
fn a_rescue_ends_with_the_latest_copy_in_any_order_of_joining() {
    let early = Site::with(1, ["m@1", "removed@1", "purged@1"].map(import));
    let mut late = early.clone();
    late.add(import("m@2"));
    late.remove("removed@1");
    late.run(purging(Purge::Prefix("purged@".into())));
    for joiners in [[&early, &late], [&late, &early]] {
        let mut founder = Site::new(2);
        founder.merge(joiners[0]).expect("a merge");
        // The new cluster is at work before all members are back.
        founder.add(import("new@1"));
        let effects = founder.merge(joiners[1]).expect("a merge");
        assert_eq!(founder.main_of("m"), ["2", "1"]);
        assert!(founder.has("new@1") && !founder.has("removed@1") && !founder.has("purged@1"));
        assert_eq!(
            freed(&effects),
            ["#purged@1", "#removed@1", "purged@1/purged@1", "removed@1/removed@1"]
        );
    }
}

#[test]
fn an_unrelated_joiner_moves_no_tag_and_shortens_no_hold() {
    let mut cluster = Site::with(
        1,
        [
            import("m@january"),
            import("m@february"),
            item("base@1", &["b"]).held(lock("a"), None),
            item("other@1", &["o"]).held(lock("a"), Some(1)),
        ],
    );
    let mut joiner = Site::new(2);
    joiner.time_ms = 1;
    for addition in [
        import("m@december"),
        import("m@january"),
        import("new@1"),
        item("base@1", &["b"]).held(lock("a"), Some(1)),
        item("other@1", &["o"]).held(lock("a"), Some(9)),
    ] {
        joiner.add(addition);
    }
    assert!(cluster.merge(&joiner).expect("a merge").discards.is_empty());
    assert_eq!(cluster.main_of("m"), ["february", "january", "january", "december"]);
    assert_eq!(cluster.main_of("new"), ["1"]);
    assert_eq!(
        [cluster.held_until_day("base@1"), cluster.held_until_day("other@1")],
        [Some(u64::MAX), Some(9)]
    );
}

#[test]
fn a_joiner_that_comes_again_undoes_no_removal() {
    let joiner = Site::with(2, [import("m@1")]);
    let mut cluster = Site::new(1);
    cluster.merge(&joiner).expect("a merge");
    cluster.remove("m@1");
    let effects = cluster.merge(&joiner.branch(3)).expect("a merge");
    assert!(!cluster.has("m@1"));
    assert_eq!(freed(&effects), ["#m@1", "m@1/m@1"]);
}

#[test]
fn two_copies_of_one_cache_file_each_keep_what_they_have_added() {
    let image = Site::with(1, ["m@1", "old@1"].map(import));
    let mut cluster = image.branch(2);
    cluster.add(import("m@cluster"));
    let mut joiner = image.branch(3);
    for name in ["m@joiner", "new@1"] {
        joiner.add(import(name));
    }
    joiner.remove("old@1");
    cluster.merge(&joiner).expect("a merge");
    assert_eq!(cluster.main_of("m"), ["cluster", "joiner", "1"]);
    assert!(cluster.has("new@1") && !cluster.has("old@1"));
    assert_eq!(cluster.act(Action::Branch(LedgerId(3))), Err(LedgerError::DuplicateId));
}

#[test]
fn a_join_is_refused_if_an_own_name_would_hide_kept_versions() {
    let own_model = || item("m@own", &["a"]).own().on_main();
    let conflict = Some(LedgerError::OwnNameConflict(repository("m")));
    for (what, other_side, refusal) in [
        ("kept versions", vec![import("m@hub")], conflict),
        ("versions that are not kept", vec![item("m@hub", &["b"]).imported()], None),
        ("kept versions of another name", vec![import("n@hub")], None),
        ("an own name too", vec![import("m@hub"), item("m@own2", &["b"]).own().kept()], None),
    ] {
        let sides = [Site::with(1, [own_model()]), Site::with(2, other_side)];
        for (cluster, joiner) in [(&sides[0], &sides[1]), (&sides[1], &sides[0])] {
            assert_eq!(cluster.clone().merge(joiner).err(), refusal, "{what}");
        }
    }

    let mut early = Site::with(1, [import("m@hub")]);
    let mut late = early.clone();
    late.add(own_model());
    early.merge(&late).expect("the operator has taken the name knowingly");
}

#[test]
fn a_join_is_refused_if_one_route_would_have_files_under_two_roots() {
    let mut cluster = Site::with(1, [import("m@1")]);
    cluster.run(Command::SetAddresses(mirror("hub/"), vec![address("/hub", "new")]));
    let keep_under = |site: &mut Site, root: &str, address| {
        let repository = RepositoryId { mirror: mirror(root), name: "n".into() };
        site.add(Addition { item: repository.version("1"), ..import("n@1") });
        site.run(Command::SetAddresses(mirror(root), vec![address]));
    };
    for (what, root, address, is_refused) in [
        ("the same route", "new", address("/hub", "new"), true),
        ("the same path", "old", address("/hub", "old"), true),
        ("another route", "old", address("/other", "old"), false),
        ("the same root", "hub/", address("/hub", "hub/"), false),
    ] {
        let mut joiner = Site::new(2);
        keep_under(&mut joiner, root, address);
        let refusal = is_refused
            .then(|| LedgerError::MirrorConflict { cluster: mirror("hub/"), joiner: root.into() });
        assert_eq!(cluster.clone().merge(&joiner).err(), refusal, "{what}");
    }

    let mut later = cluster.clone();
    later.remove("m@1");
    keep_under(&mut later, "new", address("/hub", "new"));
    cluster.clone().merge(&later).expect("the files under the first root are removed");
    later.merge(&cluster).expect("the files under the first root stay removed");
}

#[test]
fn a_new_hold_keeps_all_files_of_a_version_that_another_copy_has_released() {
    let base = Site::with(1, [item("m@1", &["a", "b"]).held(lock("a"), Some(30))]);
    let mut cluster = base.branch(2);
    cluster.run(Command::Release(vec![HoldSelector::One(id("m@1"), lock("a"))]));
    let mut joiner = base.branch(3);
    joiner.add(item("m@1", &["a"]).kept());
    assert!(cluster.merge(&joiner).expect("a merge").discards.is_empty());
    assert_eq!(cluster.protected(), joiner.protected());
}

#[test]
fn a_copy_with_an_impossible_number_is_refused() {
    let json = format!(
        r#"{{"position":{{"2":{}}},"mirrors":[],"items":[],"tags":[],"revocations":[]}}"#,
        u64::MAX
    );
    let merge = Command::Merge(serde_json::from_str(&json).expect("a copy"));
    assert_eq!(Site::new(1).act(Action::Commit(None, merge)), Err(LedgerError::DamagedCopy));
}
