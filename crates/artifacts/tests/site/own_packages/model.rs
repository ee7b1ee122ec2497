//! What is published according to the commands, without I/O.
use std::collections::{BTreeMap, BTreeSet};

use crate::world::releases::{Build, Delivery, Kind, Release};

/// One state that the commands allow.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Published {
    pub(super) builds: BTreeMap<Release, Build>,
    /// The releases that have had npm's [`TAG`]. It leads to the last one.
    pub(super) tagged: Vec<Release>,
}

pub(super) const TAG: &str = "next";

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Action {
    /// An import without `--keep`.
    Publish(Release, Build),
    /// The import of a backup or an update.
    Deliver(Delivery),
    Remove(Release),
    /// The command `tag`, for a release of npm.
    Tag(Release),
    /// `npm dist-tag rm`.
    Untag,
    /// `prune --keep-last 1 --yes`, with or without a name.
    Prune(Option<Kind>),
    ExportKept,
    Slip(Release, Slip),
    /// A client of the open route asks for a release. Until the name has an own version, it gets the stranger's.
    PullOpenly(Release),
    /// Asks the open route for the tags of the image. The site must never have got any from the stranger.
    ListOpenly,
}

/// A command that would take any other kept version.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Slip {
    PurgeAll,
    PurgeFolder,
    PurgeKey,
    /// `purge --prefix` with the name.
    PurgeNames,
    /// `warm --keep` of the exact version, for a second.
    KeepBriefly,
    ReleaseVersion,
    ReleaseName,
}

impl Slip {
    pub(super) const ALL: [Self; 7] = [
        Self::PurgeAll,
        Self::PurgeFolder,
        Self::PurgeKey,
        Self::PurgeNames,
        Self::KeepBriefly,
        Self::ReleaseVersion,
        Self::ReleaseName,
    ];
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Answer {
    Done,
    /// The file is published with other bytes.
    OtherBytes,
    NoRoom,
    NeedsUpgrade,
    /// The open route has shown an own build.
    Leaked,
    /// It has failed, or its end is unknown.
    Failed(String),
}

/// The states after commands that have overlapped, and so take effect in either order. None is left if their answers are impossible.
pub(super) fn after_all(
    states: &BTreeSet<Published>,
    ended: &[(Action, Answer)],
) -> BTreeSet<Published> {
    let follow = |states: BTreeSet<Published>, (action, answer): &(Action, Answer)| {
        states.iter().flat_map(|state| after(state, *action, answer)).collect::<BTreeSet<_>>()
    };
    &ended.iter().fold(states.clone(), follow) | &ended.iter().rfold(states.clone(), follow)
}

fn after(state: &Published, action: Action, answer: &Answer) -> Vec<Published> {
    let without = |release: Release| {
        let mut state = state.clone();
        state.builds.remove(&release);
        state.tagged.retain(|other| *other != release);
        state
    };
    let effects = match action {
        Action::Publish(release, build) => {
            let mut state = state.clone();
            if *state.builds.entry(release).or_insert(build) == build {
                vec![state]
            } else {
                Vec::new()
            }
        }
        Action::Deliver(delivery) => {
            let is_taken = |(release, build): &(Release, Build)| {
                state.builds.get(release).is_none_or(|present| {
                    present == build
                        || *release == delivery.release && Some(*present) == delivery.base
                })
            };
            let taken: Vec<_> = delivery.builds().into_iter().filter(is_taken).collect();
            let mut next = state.clone();
            next.builds.extend(taken.iter().copied());
            if taken.is_empty() { Vec::new() } else { vec![next] }
        }
        Action::Remove(release) => vec![without(release)],
        Action::Tag(release) if state.builds.contains_key(&release) => {
            let tagged = [without(release).tagged, vec![release]].concat();
            vec![Published { tagged, ..state.clone() }]
        }
        Action::Tag(_) => Vec::new(),
        Action::Untag => vec![Published { tagged: Vec::new(), ..state.clone() }],
        Action::Prune(Some(kind))
            if kind.releases().iter().all(|it| state.builds.contains_key(it)) =>
        {
            let untagged = kind.releases().into_iter().filter(|it| state.tagged.last() != Some(it));
            untagged.map(without).chain([state.clone()]).collect()
        }
        Action::Prune(_)
        | Action::ExportKept
        | Action::Slip(..)
        | Action::PullOpenly(_)
        | Action::ListOpenly => {
            vec![state.clone()]
        }
    };
    match answer {
        Answer::Done => effects,
        Answer::OtherBytes if !effects.is_empty() => Vec::new(),
        Answer::OtherBytes | Answer::NoRoom | Answer::NeedsUpgrade | Answer::Leaked => {
            vec![state.clone()]
        }
        Answer::Failed(_) => [effects, vec![state.clone()]].concat(),
    }
}
