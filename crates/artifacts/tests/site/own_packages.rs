//! A team reserves names and publishes packages and an image, while a stranger has the same names at the service.
//!
//! These have steps and a model of their own, because one name and version can have several builds.
mod generate;
mod leaks;
mod model;
mod run;

use straightway_testing::rounds;

use self::model::{Action, Answer, Slip};
use self::run::{Step, Trouble, run};
use crate::scenario::transfer::Medium;
use crate::scenario::{Activation, CatchUp, Setup};
use crate::world::releases::{Build, Delivery, Kind, Release};
use crate::{ONE_TEST, offline_site, search_with};

const RESERVE: Step = Step::Reserve(Activation::Reload);
const TARBALL: Release = Release { kind: Kind::Npm, number: 0 };
const WHEEL: Release = Release { kind: Kind::Wheel, number: 0 };

#[test]
fn published_files_outlast_the_scenarios_of_seeds() {
    search_with(rounds(2, 60), |seed| {
        let (setup, steps) = generate::generate(seed);
        run(setup, &steps).map(drop)
    });
}

#[test]
fn no_member_serves_its_hot_copy_of_a_strangers_tarball() {
    // With four members, one holds no replica.
    for reads_page in [false, true].into_iter().take(rounds(1, 2)) {
        let mut steps: Vec<_> = (0..4).map(|pick| Step::Pull(pick, TARBALL, reads_page)).collect();
        steps.extend([RESERVE, publish(0, TARBALL, Build::First)]);
        passes(4, &steps);
    }
}

#[test]
fn a_member_that_has_missed_a_publication_drops_the_strangers_file() {
    for catch_up in [CatchUp::BySnapshot, CatchUp::ByLog].into_iter().take(rounds(1, 2)) {
        let steps = [
            Step::Pull(2, WHEEL, false),
            Step::Kill(2),
            RESERVE,
            publish(0, WHEEL, Build::First),
            Step::Return(catch_up),
        ];
        passes(3, &steps);
    }
}

#[test]
fn of_two_builds_that_two_members_publish_at_once_one_is_refused() {
    let [first, second] = [Build::First, Build::Second].map(|it| Action::Publish(TARBALL, it));
    for events in (2..40).step_by(rounds(20, 2)) {
        let race = Step::Interrupt(0, first, events, Trouble::Run(1, second));
        let mut answers = passes(3, &[RESERVE, race]);
        answers.sort();
        assert_eq!(answers, [Answer::Done, Answer::OtherBytes], "after {events} events");
    }
}

#[test]
fn a_name_takes_other_bytes_only_after_its_removal() {
    let again = publish(1, WHEEL, Build::Second);
    let remove = Step::Run(2, Action::Remove(WHEEL));
    let answers =
        passes(rounds(2, 4), &[RESERVE, publish(0, WHEEL, Build::First), again, remove, again]);
    assert_eq!(answers, [Answer::Done, Answer::OtherBytes, Answer::Done, Answer::Done]);
}

#[test]
fn a_backup_leaves_other_bytes_alone() {
    let backup = Delivery { release: WHEEL, build: Build::Second, base: None };
    let steps = [RESERVE, publish(0, WHEEL, Build::First), Step::Run(0, Action::Deliver(backup))];
    assert_eq!(passes(1, &steps), [Answer::Done, Answer::Done]);
}

#[test]
fn no_member_serves_the_bytes_that_an_update_has_replaced() {
    for (release, catch_up) in [(WHEEL, CatchUp::BySnapshot), (TARBALL, CatchUp::ByLog)] {
        // The replica of the absent member looks newer than its successor.
        let steps = [
            RESERVE,
            Step::SetClocks(3600),
            publish(0, release, Build::First),
            Step::SetClocks(0),
            Step::Kill(2),
            Step::Run(0, update(release, Build::First, Build::Second)),
            Step::Return(catch_up),
            Step::TryBackup(2),
        ];
        assert_eq!(passes(3, &steps), [Answer::Done, Answer::Done]);
    }
}

#[test]
fn an_update_without_room_for_both_builds_replaces_nothing() {
    let [forth, back] = [[Build::First, Build::Second], [Build::Second, Build::First]]
        .map(|[base, build]| Step::Run(0, update(TARBALL, base, build)));
    assert_eq!(passes(1, &[RESERVE, back, Step::Fill, forth]), [Answer::Done, Answer::NoRoom]);
}

#[test]
fn an_update_replaces_nothing_beside_a_member_that_would_not_find_the_new_bytes() {
    let forth = Step::Run(0, update(TARBALL, Build::First, Build::Second));
    let steps = [
        RESERVE,
        publish(0, TARBALL, Build::First),
        Step::PlayOlderRelease(true),
        publish(0, TARBALL, Build::Second),
        forth,
        Step::PlayOlderRelease(false),
        forth,
    ];
    assert_eq!(
        passes(2, &steps),
        [Answer::Done, Answer::OtherBytes, Answer::NeedsUpgrade, Answer::Done]
    );
}

#[test]
fn a_member_serves_own_files_while_the_others_lag_behind_a_command() {
    let mut steps = vec![RESERVE, publish(0, WHEEL, Build::First)];
    for pick in 0..4 {
        steps.push(Step::Interrupt(pick, Action::Slip(WHEEL, Slip::PurgeKey), 1, Trouble::Lag));
    }
    passes(4, &steps);
}

#[test]
fn a_removal_takes_what_an_interrupted_update_has_left() {
    let forth = update(WHEEL, Build::First, Build::Second);
    let mut steps = vec![RESERVE];
    for events in (1..30).step_by(rounds(3, 1)) {
        steps.extend([
            publish(0, WHEEL, Build::First),
            Step::Interrupt(0, forth, events, Trouble::Kill(0)),
            Step::Run(0, Action::Remove(WHEEL)),
            Step::ExpectNoSuccessor,
        ]);
    }
    passes(1, &steps);
}

#[test]
fn an_update_stores_nothing_under_keys_that_it_has_not_leased() {
    let forth = update(TARBALL, Build::First, Build::Second);
    let remove = Action::Remove(TARBALL);
    let mut steps = vec![RESERVE];
    for events in 1..8 {
        steps.extend([
            publish(0, TARBALL, Build::First),
            Step::Interrupt(0, forth, events, Trouble::Run(1, remove)),
            Step::Run(0, remove),
            Step::ExpectNoSuccessor,
        ]);
    }
    let answers = passes(2, &steps);
    let is_overtaken =
        |answer: &Answer| matches!(answer, Answer::Failed(text) if text.contains("import again"));
    assert!(answers.iter().any(is_overtaken), "{answers:?}");
}

#[test]
fn an_interrupted_update_replaces_all_files_or_none() {
    for (members, trouble) in [(1, Trouble::Kill(0)), (3, Trouble::Leave)] {
        let forth = update(WHEEL, Build::First, Build::Second);
        let mut steps = vec![RESERVE, publish(0, WHEEL, Build::First)];
        for events in (1..60).step_by(rounds(7, 1)) {
            steps.extend([
                Step::Interrupt(0, forth, events, trouble),
                Step::TryBackup(0),
                Step::Run(0, update(WHEEL, Build::Second, Build::First)),
            ]);
        }
        passes(members, &steps);
    }
}

#[test]
fn no_command_beside_an_update_brings_the_replaced_bytes_back() {
    let forth = Trouble::Run(1, update(TARBALL, Build::First, Build::Second));
    let backup = Action::Deliver(Delivery { release: TARBALL, build: Build::First, base: None });
    for action in [Action::Tag(TARBALL), Action::Slip(TARBALL, Slip::KeepBriefly), backup] {
        let mut steps = vec![RESERVE, publish(0, TARBALL, Build::First)];
        for events in (1..30).step_by(rounds(6, 1)) {
            steps.extend([
                Step::Interrupt(0, action, events, forth),
                Step::Run(0, update(TARBALL, Build::Second, Build::First)),
                Step::Run(0, Action::Untag),
            ]);
        }
        passes(2, &steps);
    }
}

#[test]
fn the_removal_of_a_strangers_version_leaves_no_own_one_unkept() {
    let publication = Trouble::Run(0, Action::Publish(TARBALL, Build::First));
    // Around these, `rm` stands between its look at the caches and that at the ledger.
    for events in [4, 3, 5].into_iter().take(rounds(1, 3)) {
        let race = Step::Interrupt(0, Action::Remove(TARBALL), events, publication);
        passes(2, &[Step::Pull(1, TARBALL, true), RESERVE, race, Step::TryBackup(0)]);
    }
}

#[test]
fn a_tag_returns_to_its_last_release_and_stays_removed() {
    let [first, second] = Kind::Npm.releases();
    let mut steps =
        vec![RESERVE, publish(0, first, Build::First), publish(1, second, Build::First)];
    steps.extend([Action::Tag(second), Action::Tag(first)].map(|it| Step::Run(1, it)));
    steps.extend([Step::Kill(2), Step::Run(0, Action::Prune(Some(Kind::Npm))), Step::TryBackup(0)]);
    steps.extend([Step::Run(0, Action::Remove(first)), publish(0, first, Build::Second)]);
    steps.extend(
        [Action::Tag(first), Action::Untag, Action::Remove(first)].map(|it| Step::Run(0, it)),
    );
    steps.extend([Step::Return(CatchUp::BySnapshot), Step::TryBackup(2)]);
    assert!(passes(3, &steps).iter().all(|answer| *answer == Answer::Done));
}

#[test]
fn a_tag_brings_back_no_version_that_is_removed_beside_it() {
    for events in (1..8).step_by(rounds(2, 1)) {
        let race = Step::Interrupt(
            0,
            Action::Tag(TARBALL),
            events,
            Trouble::Run(1, Action::Remove(TARBALL)),
        );
        passes(
            2,
            &[RESERVE, publish(0, TARBALL, Build::First), race, publish(0, TARBALL, Build::Second)],
        );
    }
}

#[test]
fn no_purge_or_keep_takes_an_own_version() {
    for (members, kind) in [(1, Kind::Image), (2, Kind::Npm), (3, Kind::Wheel), (3, Kind::Image)]
        .into_iter()
        .take(rounds(2, 4))
    {
        let [release, _] = kind.releases();
        let mut steps = vec![RESERVE, publish(0, release, Build::First)];
        steps.extend(Slip::ALL.map(|slip| Step::Run(1, Action::Slip(release, slip))));
        steps.extend([Step::Flood, Step::TryBackup(0)]);
        passes(members, &steps);
    }
}

#[test]
fn a_purge_spares_a_version_that_is_published_while_it_runs() {
    let purge = Action::Slip(TARBALL, Slip::PurgeAll);
    let publication = Action::Publish(TARBALL, Build::First);
    for events in (1..8).step_by(rounds(4, 1)) {
        passes(2, &[RESERVE, Step::Interrupt(0, purge, events, Trouble::Run(1, publication))]);
    }
}

#[test]
fn a_purge_spares_a_version_that_is_being_published_again() {
    let purge = Trouble::Run(1, Action::Slip(TARBALL, Slip::PurgeAll));
    let publication = Action::Publish(TARBALL, Build::First);
    for members in [1, 3].into_iter().take(rounds(1, 2)) {
        let mut steps = vec![RESERVE, Step::Run(0, publication)];
        steps.extend(
            (1..30)
                .step_by(rounds(6, 1))
                .map(|events| Step::Interrupt(0, publication, events, purge)),
        );
        passes(members, &steps);
    }
}

#[test]
fn nothing_own_leaks_at_an_open_route_or_after_the_end_of_a_reservation() {
    for members in [1, 3].into_iter().take(rounds(1, 2)) {
        let mut steps = vec![Step::AddOpenRoutes, RESERVE];
        steps.extend(Kind::ALL.map(|kind| publish(0, kind.releases()[1], Build::First)));
        steps.extend([Step::Unreserve(Activation::Restart), Step::TryBackup(0)]);
        passes(members, &steps);
    }
}

#[test]
fn an_open_route_serves_no_file_of_an_unfinished_publication() {
    for kind in Kind::ALL {
        let [release, _] = kind.releases();
        let [publication, pull] =
            [Action::Publish(release, Build::First), Action::PullOpenly(release)];
        let mut steps = vec![Step::AddOpenRoutes, RESERVE];
        for events in (1..20).step_by(rounds(3, 1)) {
            steps.extend([
                Step::Interrupt(0, publication, events, Trouble::Run(0, pull)),
                Step::Run(0, Action::Remove(release)),
                Step::Interrupt(0, publication, events, Trouble::Leave),
                Step::Run(0, pull),
                Step::Run(0, Action::Remove(release)),
            ]);
        }
        passes(1, &steps);
    }
}

#[test]
fn an_open_route_tells_no_length_of_a_killed_publication() {
    let [_, wheel] = Kind::Wheel.releases();
    let mut steps = vec![Step::AddOpenRoutes, RESERVE];
    for events in (1..30).step_by(rounds(3, 1)) {
        steps.extend([
            Step::Interrupt(0, Action::Publish(wheel, Build::First), events, Trouble::Kill(0)),
            Step::Run(0, Action::PullOpenly(wheel)),
            Step::Run(0, Action::Remove(wheel)),
        ]);
    }
    passes(1, &steps);
}

#[test]
fn a_pull_at_an_open_route_lists_no_version_that_is_published_beside_it() {
    for kind in Kind::ALL {
        let [release, _] = kind.releases();
        let publication = Trouble::Run(1, Action::Publish(release, Build::First));
        let mut steps = vec![Step::AddOpenRoutes, Step::Pull(0, release, true), RESERVE];
        for events in 1..rounds(6, 20) {
            steps.extend([
                Step::Interrupt(2, Action::PullOpenly(release), events, publication),
                Step::Run(0, Action::Remove(release)),
            ]);
        }
        passes(rounds(2, 4), &steps);
    }
}

#[test]
fn an_open_route_without_its_registry_lists_no_tag_that_is_published_meanwhile() {
    let _alone = ONE_TEST.lock();
    let [image, _] = Kind::Image.releases();
    let publication = Trouble::Run(1, Action::Publish(image, Build::First));
    let mut steps = vec![Step::Use(Medium::File), Step::AddOpenRoutes, RESERVE];
    for events in 1..6 {
        steps.extend([
            Step::Interrupt(0, Action::ListOpenly, events, publication),
            Step::Run(0, Action::Remove(image)),
        ]);
    }
    run(offline_site(2), &steps).unwrap_or_else(|failure| panic!("{failure}"));
}

#[test]
fn nothing_is_published_without_the_room_to_keep_it() {
    let answers = passes(1, &[RESERVE, Step::Fill, publish(0, TARBALL, Build::First)]);
    assert_eq!(answers, [Answer::NoRoom]);
}

#[test]
fn own_versions_are_kept_by_default_and_stay_own_in_a_backup() {
    let releases = Kind::ALL.into_iter().flat_map(Kind::releases);
    let mut steps: Vec<_> = releases.clone().map(|release| Step::Pull(0, release, true)).collect();
    steps.push(RESERVE);
    steps.extend(releases.map(|release| publish(0, release, Build::First)));
    steps.extend([Step::Run(0, Action::Prune(None)), Step::Flood, Step::TryBackup(0)]);
    passes(1, &steps);
}

fn publish(pick: usize, release: Release, build: Build) -> Step {
    Step::Run(pick, Action::Publish(release, build))
}

fn update(release: Release, base: Build, build: Build) -> Action {
    Action::Deliver(Delivery { release, build, base: Some(base) })
}

/// Returns the answers to all commands.
fn passes(members: usize, steps: &[Step]) -> Vec<Answer> {
    let _alone = ONE_TEST.lock();
    let setup = Setup { is_offline: false, ..offline_site(members) };
    let steps = [&[Step::Use(Medium::File)][..], steps].concat();
    run(setup, &steps).unwrap_or_else(|failure| panic!("{failure}"))
}
