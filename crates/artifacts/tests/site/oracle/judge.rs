//! Compares an [`Observation`] with a [`Model`], without I/O.
use std::fmt;

use super::model::{Held, Model, Removed};
use super::observe::{Download, Observation};
use crate::world::catalog::{Repository, Tag, Version};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Invariant {
    /// Each node starts, each command and request ends, a command that nothing hinders succeeds, and no client gets wrong bytes.
    Sound,
    /// What a command has kept is served while fewer than half of its reported replicas are lost. Otherwise health names it.
    KeptIsServed,
    /// A command that has failed, or whose end is unknown, has had all of its effect or none.
    AllOrNothing,
    /// Offline, a tag leads to the version of the last command that named it. Those of npm only rise.
    TagsFollowCommands,
    /// Nothing that was removed or purged is served, and a revoked login reads nothing.
    RemovedStaysGone,
    /// The service is never asked for an own name, and its files never appear under one.
    OwnNamesStayOwn,
    /// `ls`, `stat`, health and `export` agree with a `GET`.
    ViewsAgree,
    /// Once the faults end, each kept file has all replicas for which there is room, and no other bytes are protected.
    ReplicasConverge,
    /// All current members have the same history, and it has an entry for each kept version.
    HistoryTellsAll,
    /// `export --kept` fails, or takes each version that is kept while it runs, with all its files, and none that is not kept.
    ExportTakesKept,
    /// While health names nothing, a client gets every kept version and tag, whatever has become of the settings and the disks.
    HealthTellsAll,
    /// A new node that imports a backup serves all versions and tags that the site has kept.
    BackupServesKept,
    /// A command prints each tag of a kept version that it moves or removes, and its dry run prints the same.
    TagsArePrinted,
    /// A published file gets other bytes only after its removal.
    PublishedFilesStay,
    /// An own version stays kept and served until `rm`, a `prune` that names it, or the end that its publisher has given it.
    OwnVersionsStay,
    /// An open route serves no own version of a private one, and the service gets no upload of an own name, reserved or not.
    NothingOwnLeaks,
}

#[derive(Debug, Clone)]
pub(crate) struct Violation {
    pub(crate) invariant: Invariant,
    pub(crate) detail: String,
}

impl Invariant {
    /// Whether a site may break it for a moment, while its members notice a change. A command that has ended leaves them no time.
    pub(crate) fn may_lag(self, follows_command: bool) -> bool {
        match self {
            Self::Sound
            | Self::RemovedStaysGone
            | Self::OwnNamesStayOwn
            | Self::ExportTakesKept
            | Self::BackupServesKept
            | Self::TagsArePrinted
            | Self::PublishedFilesStay
            | Self::NothingOwnLeaks => false,
            Self::KeptIsServed | Self::TagsFollowCommands | Self::OwnVersionsStay => {
                !follows_command
            }
            Self::AllOrNothing
            | Self::ViewsAgree
            | Self::ReplicasConverge
            | Self::HistoryTellsAll
            | Self::HealthTellsAll => true,
        }
    }

    pub(crate) fn broken(self, detail: impl fmt::Display) -> Violation {
        Violation { invariant: self, detail: detail.to_string() }
    }

    pub(crate) fn demand(self, holds: bool, detail: fmt::Arguments<'_>) -> Result<(), Violation> {
        if holds { Ok(()) } else { Err(self.broken(detail)) }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "invariant {} ({:?}): {}", self.invariant as u8, self.invariant, self.detail)
    }
}

/// `has_healed`: all faults have ended, so no replica may be missing.
pub(crate) fn judge(model: &Model, seen: &Observation, has_healed: bool) -> Result<(), Violation> {
    safety(model, seen)?;
    let versions = seen.clients.values().next().into_iter().flat_map(|view| view.downloads.keys());
    for version in versions.copied() {
        let row =
            seen.operator.rows.as_ref().map(|rows| rows.get(&version).copied().unwrap_or_default());
        match model.held(version, seen.began_ms, seen.ended_ms) {
            Held::Yes => {
                kept_is_served(model, seen, version)?;
                views_agree(seen, version)?;
                let lacks_replicas = seen.operator.health.shortages.get(&version) == Some(&false);
                Invariant::ReplicasConverge.demand(
                    !(has_healed && lacks_replicas && seen.serves(version)),
                    format_args!("{version:?} lacks replicas for which there is room"),
                )?;
            }
            Held::Perhaps => Invariant::ViewsAgree.demand(
                !(row.is_some_and(|row| row.is_complete) && seen.absent.is_empty())
                    || seen.serves(version),
                format_args!("{version:?} is not served, but ls shows {row:?}"),
            )?,
            Held::No => Invariant::ReplicasConverge.demand(
                !row.is_some_and(|row| row.is_kept),
                format_args!("{version:?} is kept, although it has no hold"),
            )?,
        }
    }
    tags(model, seen)?;
    stable_tags(model, seen)?;
    health_tells_all(model, seen)?;
    Invariant::ViewsAgree.demand(
        !seen.operator.health.misses_ledger,
        format_args!("health misses a ledger, although none is lost"),
    )
}

/// For settings that may hide kept versions.
pub(crate) fn judge_restricted(model: &Model, seen: &Observation) -> Result<(), Violation> {
    safety(model, seen)?;
    health_tells_all(model, seen)
}

fn health_tells_all(model: &Model, seen: &Observation) -> Result<(), Violation> {
    let losses = &seen.operator.health.losses;
    let is_kept =
        |version: &Version| model.held(*version, seen.began_ms, seen.ended_ms) == Held::Yes;
    for (machine, view) in seen.present() {
        for version in view.downloads.keys().copied().filter(is_kept) {
            let row = seen.operator.rows.as_ref().and_then(|rows| rows.get(&version));
            let row = row.copied().unwrap_or_default();
            Invariant::HealthTellsAll.demand(
                view.installs(version) || losses.contains(&version) && !row.is_complete,
                format_args!("no client of machine {machine} gets {version:?}, but health names {losses:?}, and ls shows {row:?}"),
            )?;
            let repository = version.repository;
            for tag in [Tag::Default, Tag::Stable] {
                let is_set = seen.has_local_tags(repository)
                    && model.tagged(repository, tag) == Some(version);
                let has_tag = is_set || tag == Tag::Default && row.has_default_tag;
                Invariant::HealthTellsAll.demand(
                    !has_tag || !losses.is_empty() || view.tagged(repository, tag).is_some(),
                    format_args!("at machine {machine}, the tag {tag:?} of {version:?} leads nowhere, but health names nothing"),
                )?;
            }
        }
    }
    Ok(())
}

/// For two moments between which only replicas have moved.
pub(crate) fn stays_served(before: &Observation, now: &Observation) -> Result<(), Violation> {
    let rows = now.operator.rows.iter().flatten();
    for (version, _) in rows.filter(|(version, row)| row.is_kept && before.serves(**version)) {
        for (machine, view) in now.present() {
            let downloads = &view.downloads[version];
            Invariant::KeptIsServed.demand(
                view.serves(*version),
                format_args!(
                    "machine {machine} answers {downloads:?} for {version:?} while replicas move"
                ),
            )?;
            Invariant::KeptIsServed.demand(
                !(view.cuts_striped_file && view.tags.get(&Repository::Large) == Some(version)),
                format_args!("machine {machine} cuts {version:?} off while replicas move"),
            )?;
        }
    }
    Ok(())
}

/// What holds at every moment, also at members that are cut off.
fn safety(model: &Model, seen: &Observation) -> Result<(), Violation> {
    Invariant::Sound
        .demand(!seen.operator.exports_wrong_bytes, format_args!("an export has wrong bytes"))?;
    let is_own = model.has_own_name();
    for (machine, view) in &seen.clients {
        for (version, downloads) in &view.downloads {
            // The hub's namesake answers for any commit.
            let may_be_namesake = version.repository == Repository::Own;
            let invariant =
                if may_be_namesake { Invariant::OwnNamesStayOwn } else { Invariant::Sound };
            invariant.demand(
                !downloads.contains(&Download::WrongBytes) || may_be_namesake && !is_own,
                format_args!("machine {machine} sends wrong bytes for {version:?}"),
            )?;
            let removed_files = match model.removed.get(version) {
                Some(Removed::AllFiles) => version.files().len(),
                Some(Removed::FirstFile) => 1,
                Some(Removed::Nothing) | None => 0,
            };
            for (file, download) in version.files().iter().zip(downloads).take(removed_files) {
                Invariant::RemovedStaysGone.demand(
                    *download != Download::Whole || version.shares_path(file),
                    format_args!("machine {machine} serves the {} of {version:?}", file.name),
                )?;
            }
        }
        Invariant::RemovedStaysGone.demand(
            !model.is_guest_revoked || view.guest_reads.is_empty(),
            format_args!("the revoked guest reads {:?} at machine {machine}", view.guest_reads),
        )?;
    }
    let serves_namesake = seen.present().any(|(_, view)| view.serves_namesake);
    Invariant::OwnNamesStayOwn
        .demand(!(is_own && serves_namesake), format_args!("clients get the hub's namesake"))?;
    // A member that is cut off cannot know of a new name.
    let has_cut_off = seen.present().count() < seen.clients.len();
    Invariant::OwnNamesStayOwn.demand(
        !is_own || has_cut_off || seen.own_name_requests == 0,
        format_args!("the hub is asked for the own name"),
    )
}

fn kept_is_served(model: &Model, seen: &Observation, version: Version) -> Result<(), Violation> {
    let is_named = seen.operator.health.losses.contains(&version);
    if let Some((machine, view)) = seen.present().find(|(_, view)| !view.installs(version)) {
        let downloads = &view.downloads[&version];
        let list = if view.serves(version) { " without its list" } else { "" };
        let health = if is_named { "names it" } else { "does not name it" };
        // `health_tells_all` demands the name, because a member learns of another one's finding only at its next poll.
        return Invariant::KeptIsServed.demand(
            !model.has_enough_replicas(version, &seen.absent),
            format_args!(
                "machine {machine} answers {downloads:?} for {version:?}{list}, and health {health}"
            ),
        );
    }
    let row = seen.operator.rows.as_ref().map(|rows| rows.get(&version));
    Invariant::KeptIsServed.demand(
        is_named || row.is_none_or(|row| row.is_some_and(|row| row.is_kept)),
        format_args!("{version:?} is not kept any more"),
    )
}

fn views_agree(seen: &Observation, version: Version) -> Result<(), Violation> {
    let is_served = seen.installs(version);
    let served = if is_served { "is served" } else { "is not served" };
    let rows =
        seen.operator.rows.as_ref().ok_or_else(|| Invariant::ViewsAgree.broken("ls fails"))?;
    Invariant::ViewsAgree.demand(
        rows.get(&version).is_some_and(|row| row.is_complete) == is_served,
        format_args!("{version:?} {served}, but ls shows {:?}", rows.get(&version)),
    )?;
    Invariant::ViewsAgree.demand(
        !(is_served && seen.operator.health.losses.contains(&version)),
        format_args!("{version:?} is served, but health names it as lost"),
    )?;
    // An export needs only the files, because the record is its list.
    match &seen.operator.export {
        Some((exported, outcome)) if *exported == version => {
            let downloads: Vec<_> =
                seen.present().map(|(_, view)| &view.downloads[&version]).collect();
            Invariant::ViewsAgree.demand(
                outcome.is_ok() == seen.serves(version),
                format_args!(
                    "clients get {downloads:?} for {version:?}, but export gives {outcome:?}"
                ),
            )
        }
        _ => Ok(()),
    }
}

fn tags(model: &Model, seen: &Observation) -> Result<(), Violation> {
    for (repository, tagged) in model.tags.iter().filter(|(_, tagged)| seen.serves(**tagged)) {
        for (machine, view) in seen.present().filter(|_| seen.has_local_tags(*repository)) {
            let found = view.tags.get(repository);
            let has_risen = *repository == Repository::Package && found > Some(tagged);
            Invariant::TagsFollowCommands.demand(
                found == Some(tagged) || has_risen,
                format_args!(
                    "at machine {machine}, the tag leads to {found:?} instead of {tagged:?}"
                ),
            )?;
        }
    }
    Ok(())
}

fn stable_tags(model: &Model, seen: &Observation) -> Result<(), Violation> {
    for (&repository, &tagged) in &model.stable_tags {
        let is_due =
            seen.has_local_tags(repository) && tagged.is_none_or(|version| seen.serves(version));
        for (machine, view) in seen.present().filter(|_| is_due) {
            let found = view.tagged(repository, Tag::Stable);
            Invariant::TagsFollowCommands.demand(
                found == tagged,
                format_args!(
                    "at machine {machine}, the stable tag leads to {found:?} instead of {tagged:?}"
                ),
            )?;
        }
    }
    Ok(())
}
