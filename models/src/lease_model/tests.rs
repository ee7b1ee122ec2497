//! The protocol is sound, and none of its rules can be left out.
use super::{Action, ExplorationOutcome, ExplorationSetup, LEARNER, LeaseRules, explore};

/// Limit of visited states. None of these setups reaches it.
const LIMIT: usize = 3_000_000;

/// One change of leader and one restart of the subject. For the learner, everything that a removal needs.
fn setup(subject: usize, rules: LeaseRules) -> ExplorationSetup {
    let learner = subject == LEARNER;
    ExplorationSetup {
        rules,
        subject,
        chain: learner,
        elections: 1,
        asks: 1,
        subject_restarts: u8::from(!learner),
        other_restarts: 0,
    }
}

fn sound(setup: &ExplorationSetup) {
    match explore(setup, LIMIT) {
        ExplorationOutcome::Sound { states } => println!("{states} states"),
        ExplorationOutcome::Broken { trace } => panic!("broken by {trace:#?}"),
        ExplorationOutcome::TooMany => panic!("more than {LIMIT} states"),
    }
}

/// The events that break the property if a rule is left out.
fn broken(setup: &ExplorationSetup) -> Vec<Action> {
    match explore(setup, LIMIT) {
        ExplorationOutcome::Broken { trace } => {
            println!("{} events: {trace:?}", trace.len());
            trace
        }
        other => panic!("nothing is wrong without the rule: {other:?}"),
    }
}

#[test]
fn sound_for_the_first_leader() {
    sound(&setup(0, LeaseRules::ALL));
}

#[test]
fn sound_for_another_voter() {
    sound(&setup(1, LeaseRules::ALL));
}

#[test]
fn sound_for_a_learner_that_is_removed() {
    sound(&setup(LEARNER, LeaseRules::ALL));
}

#[test]
fn leadership_must_be_confirmed_after_the_ask() {
    broken(&setup(1, LeaseRules { confirm: false, ..LeaseRules::ALL }));
}

#[test]
fn a_new_leader_must_wait() {
    broken(&setup(1, LeaseRules { wait: false, ..LeaseRules::ALL }));
}

#[test]
fn the_commit_index_at_sending_counts() {
    broken(&setup(1, LeaseRules { commit_at_sending: false, ..LeaseRules::ALL }));
}

#[test]
fn the_member_counts_from_its_ask() {
    broken(&setup(1, LeaseRules { from_ask: false, ..LeaseRules::ALL }));
}

#[test]
fn the_leader_allows_for_slow_clocks() {
    broken(&setup(1, LeaseRules { margin: false, ..LeaseRules::ALL }));
}

#[test]
fn a_leader_commits_in_its_own_term_before_it_grants() {
    broken(&setup(1, LeaseRules { own_term: false, ..LeaseRules::ALL }));
}

#[test]
fn request_numbers_are_never_reused() {
    broken(&ExplorationSetup {
        asks: 2,
        ..setup(1, LeaseRules { fresh_seq: false, ..LeaseRules::ALL })
    });
}

#[test]
fn removed_members_count() {
    broken(&setup(LEARNER, LeaseRules { wait_for_removed: false, ..LeaseRules::ALL }));
}

#[test]
fn a_start_counts_as_a_removal() {
    broken(&ExplorationSetup {
        other_restarts: 1,
        ..setup(LEARNER, LeaseRules { start_is_removal: false, ..LeaseRules::ALL })
    });
}

#[test]
fn a_leader_knows_the_members_up_to_the_confirmed_index() {
    broken(&setup(LEARNER, LeaseRules { scanned: false, ..LeaseRules::ALL }));
}
