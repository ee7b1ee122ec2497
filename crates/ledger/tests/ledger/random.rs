//! Properties of merging, on ledgers with random histories. [`Site`] checks each change on the way.
use proptest::prelude::*;
use straightway_ledger::{
    Action, Addition, Command, File, HistoryEntry, Hold, HoldOwner, HoldSelector, Item, ItemId,
    Precondition, Purge, Removal, TagEntry, VersionVector,
};
use straightway_testing::rounds;

use crate::kit::{
    Options as _, Site, adding, freed, id, item, lock, purging, renewing, repository,
};

const MODELS: [&str; 2] = ["m", "n"];

fn version_name() -> impl Strategy<Value = String> {
    (prop::sample::select(&MODELS[..]), 0..3)
        .prop_map(|(model, number)| format!("{model}@{number}"))
}

fn owner() -> impl Strategy<Value = HoldOwner> {
    prop::sample::select(vec![HoldOwner::Exact, lock("a"), lock("b")])
}

/// Only the model `n` is an own one, so that no merge is refused.
fn addition() -> impl Strategy<Value = Addition> {
    let blobs = prop::sample::subsequence(&["a", "b", "c"][..], 1..=3);
    let hold = prop::option::weighted(0.7, (owner(), prop::option::of(1..4_u64)));
    (version_name(), blobs, hold, any::<[bool; 2]>()).prop_map(
        |(name, blobs, hold, [is_imported, is_main])| {
            let mut addition = item(&name, &blobs);
            if let Some((owner, days)) = hold {
                addition = addition.held(owner, days);
            }
            if name.starts_with('n') {
                addition = addition.own();
            } else if is_imported {
                addition = addition.imported();
            }
            if is_main { addition.on_main() } else { addition }
        },
    )
}

fn command() -> impl Strategy<Value = Command> {
    let purged_keys = prop::sample::select(&["#a", "m/main", "m@0/b", "n@1/c"][..]);
    prop_oneof![
        8 => prop::collection::vec(addition(), 1..3).prop_map(adding),
        1 => (version_name(), owner()).prop_map(|(name, owner)| Command::Release(vec![HoldSelector::One(id(&name), owner)])),
        2 => version_name().prop_map(|name| Command::Remove(Removal { items: vec![id(&name)], ..Removal::default() })),
        1 => purged_keys.clone().prop_map(|key| purging(Purge::Key(key.into()))),
        1 => purged_keys.prop_map(|key| Command::PurgeSparingOwn { purges: vec![Purge::Key(key.into())], tagged_keys: Vec::new() }),
        1 => version_name().prop_map(|name| Command::Forget { items: vec![id(&name)], as_of: VersionVector::default() }),
    ]
}

fn commands() -> impl Strategy<Value = Vec<Command>> {
    prop::collection::vec(command(), 0..7)
}

fn after(mut site: Site, commands: Vec<Command>) -> Site {
    for mut command in commands {
        if let Command::Add { as_of, .. } | Command::Forget { as_of, .. } = &mut command {
            as_of.clone_from(site.position());
        }
        site.run(command);
    }
    site
}

fn merged(mut cluster: Site, joiner: &Site) -> Site {
    cluster.merge(joiner).expect("a merge");
    cluster
}

/// All that a user can see.
#[derive(Debug, PartialEq)]
struct View {
    items: Vec<(ItemId, Item)>,
    tags: [Vec<TagEntry>; 2],
    history: Vec<HistoryEntry>,
}

fn view(site: &Site) -> View {
    View {
        items: site.items().map(|(id, item)| (id.clone(), item.clone())).collect(),
        tags: MODELS.map(|model| site.tag(&repository(model), "main").cloned().collect()),
        history: site.history().entries(),
    }
}

fn holdings(item: &Item) -> (Vec<&File>, Vec<&Hold>, bool) {
    (item.files().collect(), item.holds().collect(), item.is_own())
}

fn is_subsequence(part: &[&str], whole: &[&str]) -> bool {
    let mut rest = whole.iter();
    part.iter().all(|wanted| rest.any(|found| found == wanted))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(rounds(24, 128)))]

    #[test]
    fn the_latest_copy_of_a_ledger_wins_in_any_order_of_joining(
        histories in [commands(), commands(), commands()],
        unrelated in commands(),
        order in Just([0, 1, 2]).prop_shuffle(),
    ) {
        let [first, second, third] = histories;
        let early = after(Site::new(1), first);
        let middle = after(merged(early.clone(), &after(Site::new(2), unrelated)), second);
        let late = after(middle.branch(3), third);
        let copies = [&early, &middle, &late];
        let rescued = order.iter().fold(Site::new(4), |founder, copy: &usize| merged(founder, copies[*copy]));
        prop_assert_eq!(view(&rescued), view(&late));
        prop_assert!(rescued.position().covers(late.position()));
        prop_assert!(!late.position().covers(rescued.position()));
    }

    #[test]
    fn each_command_changes_the_tags_that_were_announced(commands in prop::collection::vec(command(), 30)) {
        let mut site = Site::new(1);
        for command in commands.into_iter().filter(|command| !matches!(command, Command::Forget { .. })) {
            // No command of an operator adds a version that the ledger drops at once.
            if matches!(&command, Command::Add { additions, .. } if additions.iter().any(|added| added.hold.is_none() && added.records.is_empty())) {
                continue;
            }
            let announced = site.tag_changes(&command).listed;
            let before = site.clone();
            site.run(command);
            for model in MODELS {
                let [from, to] = [&before, &site].map(|site| {
                    let has_files = |version: &&str| site.item(&repository(model).version(*version)).is_some_and(|item| item.files().count() > 0);
                    site.main_of(model).first().copied().filter(has_files)
                });
                let change = announced.iter().find(|change| change.name.ends_with(model));
                let change = change.map(|change| (Some(change.from.as_str()), change.to.as_deref()));
                prop_assert!(from.is_none() || change == (from != to).then_some((from, to)), "{change:?} {from:?} {to:?}");
            }
        }
    }

    #[test]
    fn unrelated_ledgers_lose_nothing_to_each_other(ours in commands(), theirs in commands()) {
        let cluster = after(Site::new(1), ours);
        let joiner = after(Site::new(2), theirs);
        let mut both = cluster.clone();
        let effects = both.merge(&joiner).expect("a merge");
        prop_assert!(effects.discards.is_empty() && effects.unprotected.is_empty() && effects.ended.is_empty());
        for (id, item) in cluster.items().chain(joiner.items()) {
            let found = both.item(id).expect("the item");
            prop_assert!(found.held_until() >= item.held_until() && found.reason() >= item.reason());
            prop_assert!(item.files().all(|file| found.files().any(|other| other.key == file.key)));
        }
        prop_assert_eq!(both.main_of("m"), [cluster.main_of("m"), joiner.main_of("m")].concat());
        prop_assert_eq!(both.main_of("n").first().copied(), cluster.main_of("n").first().or(joiner.main_of("n").first()).copied());
        prop_assert_eq!(view(&merged(both.clone(), &joiner)), view(&both));
    }

    #[test]
    fn copies_that_have_gone_separate_ways_agree_on_all_but_the_order_of_tags(histories in [commands(), commands(), commands()]) {
        let [common, ours, theirs] = histories;
        let base = after(Site::new(1), common);
        let cluster = after(base.branch(2), ours);
        let joiner = after(base.branch(3), theirs);
        let both = merged(cluster.clone(), &joiner);
        prop_assert_eq!(view(&both).items, view(&merged(joiner.clone(), &cluster)).items);
        prop_assert_eq!(view(&both).history, view(&merged(joiner.clone(), &cluster)).history);
        let entries = |site: &Site| site.history().entries().len();
        prop_assert_eq!(entries(&both) + entries(&base), entries(&cluster) + entries(&joiner));
        prop_assert_eq!(view(&merged(both.clone(), &base)), view(&both));
        for (side, other) in [(&cluster, &joiner), (&joiner, &cluster)] {
            for (id, item) in side.items() {
                let is_untouched = Some(item) == base.item(id);
                if is_untouched {
                    prop_assert_eq!(both.item(id).map(holdings), other.item(id).map(holdings), "a removal or change of one side holds");
                }
                let new_holds = item.holds().filter(|hold| base.item(id).is_none_or(|earlier| earlier.holds().all(|other| other != *hold)));
                prop_assert!(both.item(id).and_then(Item::held_until) >= new_holds.map(|hold| hold.end).max(), "{}", id);
            }
        }
        let ours = cluster.main_of("m");
        let new_ours: Vec<_> = ours.iter().copied().filter(|version| !base.main_of("m").contains(version) && both.has(&format!("m@{version}"))).collect();
        prop_assert!(is_subsequence(&new_ours, &both.main_of("m")));
        if let Some(head) = new_ours.first().filter(|head| ours.first() == Some(head)) {
            prop_assert_eq!(both.main_of("m")[0], *head);
        }
    }

    #[test]
    fn a_renewal_is_a_plain_addition_unless_it_would_restore_something(
        added in addition(),
        holder in owner(),
        needs_hold in any::<bool>(),
        meanwhile in commands(),
    ) {
        let added = added.held(holder.clone(), Some(1));
        let version = added.item.clone();
        let mut site = after(Site::with(1, [added.clone()]), meanwhile);
        let has_stayed = site.item(&version).is_some_and(|item| !needs_hold || item.holds().any(|hold| hold.owner == holder));
        let mut expected = site.clone();
        if has_stayed {
            expected.run(adding([added.clone()]));
        }
        let precondition = if needs_hold { Precondition::Hold(version, holder) } else { Precondition::Item(version) };
        let outcome = site.act(Action::Commit(None, renewing(added, vec![precondition])));
        prop_assert_eq!(outcome.is_ok(), has_stayed);
        prop_assert_eq!(view(&site), view(&expected));
    }

    #[test]
    fn no_command_but_a_purge_takes_a_file_from_a_running_one(before in commands(), added in addition(), meanwhile in commands()) {
        let mut site = after(Site::new(1), before);
        let keys: Vec<_> = added.files.iter().flat_map(File::keys).map(|(key, _)| key.clone()).collect();
        let lease = site.lease(&added);
        let mut is_purged = false;
        for command in meanwhile {
            is_purged |= matches!(&command, Command::Purge { purges, .. } | Command::PurgeSparingOwn { purges, .. } if keys.iter().any(|key| purges.contains(&Purge::Key(key.clone()))));
            let effects = site.run(command);
            prop_assert!(is_purged || keys.iter().all(|key| !freed(&effects).contains(&&**key) && !effects.unprotected.contains(key)));
        }
        prop_assert_eq!(site.act(Action::Commit(Some(lease), adding([added]))).is_err(), is_purged);
    }
}
