//! The steps that today's keeps do not survive. A run leaves them out, unless `SITE_FAULTS` names them.
use super::{Command, HoldTime, Interruption, Scenario, Step, Target, Variety};
use crate::world::catalog::{Repository, Version};

pub(crate) struct KnownFault {
    /// Its name in `SITE_FAULTS`.
    pub(crate) name: &'static str,
    /// The rule that it breaks.
    pub(crate) rule: Rule,
    /// Whether a scenario has such a step.
    pub(crate) is_in: fn(&Scenario) -> bool,
}

/// What a design must do to hold the invariants.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Rule {
    OneCommandIsOneChange,
    BytesAreFreedByReference,
    OrderComesFromTheLog,
    CommandShortensOnlyItsOwnHold,
    WrongClockEndsNothing,
    EveryCopyKnowsItsAge,
    KeepsAreStoredTwice,
    OneFunctionSaysWhatIsWhole,
    ContentBelongsToMirrorNotUrl,
    ImportsFollowThePlacement,
}

pub(crate) const KNOWN_FAULTS: &[KnownFault] = &[
    KnownFault {
        name: "cut-off-command",
        rule: Rule::OneCommandIsOneChange,
        is_in: has_cut_off_command,
    },
    KnownFault {
        name: "rm-without-member",
        rule: Rule::OneCommandIsOneChange,
        is_in: removes_without_member,
    },
    KnownFault {
        name: "new-url",
        rule: Rule::ContentBelongsToMirrorNotUrl,
        is_in: |scenario| scenario.steps.contains(&Step::NewUrl),
    },
    KnownFault {
        name: "overlap",
        rule: Rule::BytesAreFreedByReference,
        is_in: has_overlapping_changes,
    },
    KnownFault {
        name: "merge",
        rule: Rule::OrderComesFromTheLog,
        is_in: |scenario| has(scenario, |step| matches!(step, Step::Join(Some(_)))),
    },
    KnownFault {
        name: "rescue",
        rule: Rule::OrderComesFromTheLog,
        is_in: rescues_after_missed_change,
    },
    KnownFault {
        name: "shared-hold",
        rule: Rule::CommandShortensOnlyItsOwnHold,
        is_in: shortens_other_hold,
    },
    KnownFault {
        name: "clock-ahead",
        rule: Rule::WrongClockEndsNothing,
        is_in: has_clock_beyond_hold,
    },
    KnownFault {
        name: "clocks-disagree",
        rule: Rule::WrongClockEndsNothing,
        is_in: has_command_while_clocks_disagree,
    },
    KnownFault {
        name: "restore",
        rule: Rule::EveryCopyKnowsItsAge,
        is_in: |scenario| scenario.steps.contains(&Step::Restore),
    },
    KnownFault {
        name: "revoke",
        rule: Rule::EveryCopyKnowsItsAge,
        is_in: |scenario| has(scenario, |step| matches!(step, Step::Revoke(_))),
    },
    KnownFault {
        name: "flipped-metadata",
        rule: Rule::KeepsAreStoredTwice,
        is_in: |scenario| has(scenario, |step| matches!(step, Step::FlipMetadata(..))),
    },
    KnownFault {
        name: "unheld-replica",
        rule: Rule::OneFunctionSaysWhatIsWhole,
        is_in: moves_files_without_hold,
    },
    KnownFault {
        name: "equal-names",
        rule: Rule::ImportsFollowThePlacement,
        is_in: imports_stripes_among_namesakes,
    },
];

fn has(scenario: &Scenario, is_such: impl Fn(Step) -> bool) -> bool {
    scenario.steps.iter().copied().any(is_such)
}

/// Whether a step of the second kind follows one of the first.
fn has_pair(scenario: &Scenario, is_such: impl Fn(Step, Step) -> bool) -> bool {
    let steps = &scenario.steps;
    (0..steps.len()).any(|at| steps[at + 1..].iter().any(|later| is_such(steps[at], *later)))
}

fn is_change(command: Command) -> bool {
    !matches!(command, Command::Export(_))
}

fn is_removal(command: Command) -> bool {
    matches!(command, Command::Remove(_) | Command::RemoveAll(_))
}

fn has_cut_off_command(scenario: &Scenario) -> bool {
    has(scenario, |step| match step {
        Step::Interrupt(_, _, _, Interruption::Run(..)) => false,
        Step::Interrupt(_, command, ..) => is_change(command),
        _ => false,
    })
}

fn has_overlapping_changes(scenario: &Scenario) -> bool {
    has(scenario, |step| step.commands().into_iter().filter(|one| is_change(*one)).count() == 2)
}

fn is_purge(command: Command) -> bool {
    matches!(command, Command::Purge(_) | Command::PurgeAll)
}

/// The index of the first step that has such a command while a member may be absent.
fn first_without_member(scenario: &Scenario, is_such: fn(Command) -> bool) -> Option<usize> {
    let mut lacks_member = false;
    scenario.steps.iter().position(|step| {
        match step {
            Step::Kill(_)
            | Step::CutOff(_)
            | Step::Interrupt(.., Interruption::Kill(_) | Interruption::CutOff(_)) => {
                lacks_member = true;
            }
            Step::Return(_) => lacks_member = false,
            _ => {}
        }
        lacks_member && step.commands().into_iter().any(is_such)
    })
}

fn removes_without_member(scenario: &Scenario) -> bool {
    first_without_member(scenario, is_removal).is_some()
}

fn rescues_after_missed_change(scenario: &Scenario) -> bool {
    first_without_member(scenario, is_change)
        .is_some_and(|at| scenario.steps[at..].iter().any(|step| matches!(step, Step::Rescue(..))))
}

/// The hold that a command sets or ends.
fn hold_of(command: Command) -> Option<(Vec<Version>, Option<HoldTime>)> {
    match command {
        Command::Import(version, time) | Command::Update(version, time) => {
            time.map(|time| (vec![version], Some(time)))
        }
        Command::Warm(target, time) => Some((target.versions(), Some(time))),
        Command::Release(target) => Some((target.versions(), None)),
        _ => None,
    }
}

fn shortens_other_hold(scenario: &Scenario) -> bool {
    let commands: Vec<_> = scenario.steps.iter().flat_map(|step| step.commands()).collect();
    let shortens = |earlier: Command, later: Command| {
        let names_version = matches!(
            later,
            Command::Warm(Target::Exact(_), _) | Command::Release(Target::Exact(_))
        );
        hold_of(earlier).zip(hold_of(later)).is_some_and(|((held, time), (named, new_time))| {
            !names_version && new_time < time && held.iter().any(|version| named.contains(version))
        })
    };
    (0..commands.len())
        .any(|at| commands[at + 1..].iter().any(|later| shortens(commands[at], *later)))
}

fn has_clock_beyond_hold(scenario: &Scenario) -> bool {
    let holds_for_months =
        |command| hold_of(command).is_some_and(|(_, time)| time == Some(HoldTime::NinetyDays));
    let hold_seconds = HoldTime::NinetyDays.millis().unwrap_or_default().cast_signed() / 1000;
    has_pair(scenario, |earlier, later| {
        earlier.commands().into_iter().any(holds_for_months)
            && matches!(later, Step::WrongClock(_, error, _) if error > hold_seconds)
    })
}

fn holds_for_minute(step: Step) -> bool {
    step.commands().into_iter().filter_map(hold_of).any(|(_, time)| time == Some(HoldTime::Minute))
}

fn has_cluster(scenario: &Scenario) -> bool {
    scenario.setup.members > 1 || has(scenario, |step| matches!(step, Step::Join(_)))
}

/// A member cannot change a keep that has ended by only one of its clock and the leader's.
fn has_command_while_clocks_disagree(scenario: &Scenario) -> bool {
    has_cluster(scenario)
        && has_pair(scenario, |earlier, later| {
            holds_for_minute(earlier) && matches!(later, Step::WrongClock(_, _, Some(_)))
        })
}

/// `ls` counts a file on any member, but a `GET` of one that is not kept asks only the member that ranks highest.
fn moves_files_without_hold(scenario: &Scenario) -> bool {
    let has_purge = has(scenario, |step| step.commands().into_iter().any(is_purge));
    let may_lack_hold = |step: Step| {
        let only_stores = matches!(step, Step::Pull(..) | Step::Run(_, Command::Import(_, None)));
        holds_for_minute(step) || has_purge && only_stores
    };
    let moves_files = |step| {
        matches!(
            step,
            Step::Kill(_)
                | Step::CutOff(_)
                | Step::Join(_)
                | Step::RemoveMember(_)
                | Step::Rescue(..)
                | Step::LoseDisk(_)
                | Step::FlipBody(..)
                | Step::Flood
        )
    };
    has_cluster(scenario) && has(scenario, may_lack_hold) && has(scenario, moves_files)
}

fn imports_stripes_among_namesakes(scenario: &Scenario) -> bool {
    let is_striped_import = |command| matches!(command, Command::Import(version, _) | Command::Update(version, _) if version.repository == Repository::Large);
    scenario.setup.variety == Variety::EqualNames
        && has_cluster(scenario)
        && has(scenario, |step| step.commands().into_iter().any(is_striped_import))
}
