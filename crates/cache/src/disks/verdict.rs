//! Decides at startup which of a cache's disks are up to date, and which keeps (records that protect objects from eviction) are valid.
//! Writes nothing to the disks.
//!
//! A disk that was absent while the node ran may have missed purges, and would then serve purged objects. To detect this, each disk stores
//! a *roster*: a membership list with the IDs of the disks in use (*members*) and of those that the node has run without (*departed*). A
//! file outside the cache holds another copy, which names the disks of the previous run even if all of them are missing.
use std::cmp::Reverse;
use std::path::{Path, PathBuf};

use super::folders::DiskFolders;
use super::found::FoundDisk;
use super::returning::read_keeps;
use super::roster::Roster;
use crate::error::CacheError;
use crate::format::FormatError;
use crate::format::keep::Keep;

/// The disk membership lists found at startup, used to decide which disks are outdated.
pub(super) struct RosterEvidence<'a> {
    /// The union of all copies of the disk membership list.
    pub(super) merged_roster: &'a Roster,
    /// The membership list from the file at `roster_path`. Its members are the disks of the previous run.
    pub(super) file_roster: &'a Roster,
    /// The file that holds the membership list outside the cache. Error messages name it.
    pub(super) roster_path: &'a Path,
}

impl RosterEvidence<'_> {
    /// Whether any membership list records that the node has run without `disk`.
    pub(super) fn has_left(&self, disk: &FoundDisk) -> bool {
        self.merged_roster.departed.contains(&disk.slot.id)
    }

    /// Whether `found_disks` hold the same cache as the previous run. True if one of them was used in that run. Also true if one of them
    /// lists a disk of that run as a current or former member, and is not itself recorded as a former member. The second case arises if a
    /// disk got a new ID while the node used another data directory. Restored disks count only if no disk of that run is missing,
    /// because a missing one may have newer keeps.
    pub(super) fn has_successor(&self, found_disks: &[FoundDisk]) -> bool {
        let is_found = |id: &u64| found_disks.iter().any(|disk| disk.slot.id == *id);
        let is_complete = self.file_roster.members.iter().all(is_found);
        let is_successor = |disk: &FoundDisk, id: u64| {
            disk.slot.id == id || !self.has_left(disk) && disk.has_in_roster(id)
        };
        found_disks
            .iter()
            .filter(|disk| is_complete || disk.stamp().reached >= self.file_roster.stamp.confirmed)
            .any(|disk| self.file_roster.members.iter().any(|id| is_successor(disk, *id)))
    }

    /// Chooses the reference disk (*anchor*), whose membership list decides which other disks belong to the cache. Prefers a disk of the
    /// previous run, then one that protects objects from eviction, then one that is not from a backup, then the one that lists the most
    /// other disks in `found_disks`, then one with objects. Skips empty disks and those that the node has run without, and returns `None`
    /// if no disk remains.
    pub(super) fn choose_anchor<'a>(&self, found_disks: &'a [FoundDisk]) -> Option<&'a FoundDisk> {
        let candidates = found_disks
            .iter()
            .filter(|disk| (disk.has_objects() || disk.has_keeps()) && !self.has_left(disk));
        candidates.min_by_key(|disk| {
            let others = found_disks.iter().filter(|other| other.slot.id != disk.slot.id);
            let related_count = others.filter(|other| disk.has_in_roster(other.slot.id)).count();
            let was_in_last_run = self.file_roster.members.contains(&disk.slot.id);
            let is_latest = !is_restored(disk, found_disks);
            Reverse((
                was_in_last_run,
                disk.has_keeps(),
                is_latest,
                related_count,
                disk.has_objects(),
            ))
        })
    }

    /// Returns one flag per disk in `found_disks`, which is true if that disk may have missed purges. That applies to a disk that the node
    /// has run without, to a copy of an earlier disk in `found_disks`, and to a disk with objects of another cache. In the last two cases,
    /// fails unless [`FoundDisk::check_erasable`] allows erasing the disk.
    pub(super) fn outdated_flags(
        &self,
        found_disks: &[FoundDisk],
    ) -> Result<Vec<bool>, CacheError> {
        let anchor = self.choose_anchor(found_disks);
        let is_outdated = |(index, disk): (usize, &FoundDisk)| {
            let is_copy = found_disks[..index].iter().any(|other| other.slot.id == disk.slot.id);
            let is_related = anchor.is_some_and(|anchor| is_in_same_set(disk, anchor));
            if !self.has_left(disk) && (is_copy || disk.has_objects() && !is_related) {
                return disk.check_erasable().map(|()| true);
            }
            Ok(self.has_left(disk))
        };
        found_disks.iter().enumerate().map(is_outdated).collect()
    }

    /// Reads the valid [`Keep`] records (protections from eviction) from the disks in `found_disks`. Fails if the disks were used
    /// separately and their records differ. Also fails if a disk has returned after an absence, and the previous run's disks, which are
    /// needed to check its records, are missing.
    pub(super) async fn resolve_keeps(
        &self,
        found_disks: &[FoundDisk],
    ) -> Result<Vec<Keep>, CacheError> {
        let anchor = self.choose_anchor(found_disks);
        let (mut returning_disks, mut current_disks): (Vec<_>, Vec<_>) = found_disks
            .iter()
            .partition(|disk| self.has_left(disk) || is_restored(disk, found_disks));
        current_disks.retain(|disk| anchor.is_none_or(|anchor| is_in_same_set(disk, anchor)));
        let is_covered = |disk: &&FoundDisk| {
            !disk.has_keeps()
                || current_disks.iter().any(|survivor| has_all_changes_of(survivor, disk))
        };
        if returning_disks.iter().all(is_covered) {
            return read_keeps(current_disks.iter().map(|disk| &disk.slot).collect()).await;
        }
        let is_found = |id: &u64| found_disks.iter().any(|disk| disk.slot.id == *id);
        if !self.file_roster.members.is_empty() && !self.file_roster.members.iter().any(is_found) {
            return Err(missing_disks_error(self.roster_path));
        }
        returning_disks.extend(anchor);
        // These disks were used separately, so compare their `Keep` records. Purging a protected object changes its record, so equal
        // records mean that no disk has missed such a purge.
        let keeps =
            read_keeps(returning_disks.pop().iter().map(|disk| &disk.slot).collect()).await?;
        for disk in returning_disks {
            let disk_keeps = read_keeps(vec![&disk.slot]).await?;
            if disk_keeps.len() != keeps.len()
                || disk_keeps.iter().zip(&keeps).any(|(keep, other)| !keep.eq_ignoring_stems(other))
            {
                let reason = format!(
                    "{} and another disk have run without each other, and their keeps differ. Start with only the disks whose keeps \
                     shall hold, add the others to `cache` in the settings file, and reload. That erases what only those keep",
                    disk.builder.path.display()
                );
                return Err(CacheError::KeepsAtStake { reason });
            }
        }
        Ok(keeps)
    }
}

/// Returns the newest roster, preferring those of disks with keeps.
pub(super) fn best_roster(found_disks: &[FoundDisk]) -> Roster {
    let rank = |disk: &&FoundDisk| {
        (disk.roster.is_some(), disk.has_keeps(), disk.has_objects(), disk.stamp().reached)
    };
    found_disks.iter().max_by_key(rank).and_then(|disk| disk.roster.clone()).unwrap_or_default()
}

/// Whether `disk` is an empty file that a start without any known disk has left under a mount point.
pub(super) fn is_under_mount_point(disk: &FoundDisk, roster: &Roster) -> bool {
    disk.roster.is_some()
        && !roster.has_or_had_member(disk.slot.id)
        && !disk.has_objects()
        && !disk.has_keeps()
        && roster.folders.has_changed(&disk.builder.path)
}

/// Returns the folders in which the cache files at `paths` are expected.
pub(super) fn known_folders(
    roster: &Roster,
    found_disks: &[FoundDisk],
    paths: &[PathBuf],
) -> DiskFolders {
    let is_found = |id: &u64| found_disks.iter().any(|disk| disk.slot.id == *id);
    if roster.folders.is_empty() && !roster.members.iter().all(is_found) {
        return DiskFolders::suspecting_empty(paths);
    }
    let mut folders = roster.folders.clone();
    folders.retain(paths);
    folders
}

/// Whether another disk proves that `disk` has been put back to an earlier state, as from a backup.
pub(super) fn is_restored(disk: &FoundDisk, found_disks: &[FoundDisk]) -> bool {
    let id = disk.slot.id;
    let is_ahead = |other: &FoundDisk| match (disk.sequence, other.sequence) {
        // The other disk has lost its keeps, so this one may have the only copy.
        (Some(_), None) => false,
        (Some(sequence), Some(later)) if sequence.reached < later.confirmed => true,
        _ => disk.stamp().reached < other.stamp().confirmed,
    };
    found_disks
        .iter()
        .filter(|other| other.roster.as_ref().is_some_and(|roster| roster.members.contains(&id)))
        .any(is_ahead)
}

/// Whether `disk` has every change that is on `departed_disk`, judging by their membership lists. `disk` must list `departed_disk` as a
/// current or former member. The result is `false` if the two were used separately, which shows when `departed_disk` has recorded the loss
/// of another disk that `disk` still lists as a member.
fn has_all_changes_of(disk: &FoundDisk, departed_disk: &FoundDisk) -> bool {
    let mut departed_ids = departed_disk.roster.iter().flat_map(|roster| &roster.departed);
    disk.roster.as_ref().is_some_and(|roster| {
        roster.has_or_had_member(departed_disk.slot.id)
            && !departed_ids.any(|id| *id != departed_disk.slot.id && roster.members.contains(id))
    })
}

/// Whether `disk` belongs to the same cache as the reference disk `anchor`. True if they have the same ID, or if `anchor` lists `disk` as a
/// current or former member.
fn is_in_same_set(disk: &FoundDisk, anchor: &FoundDisk) -> bool {
    disk.slot.id == anchor.slot.id || anchor.has_in_roster(disk.slot.id)
}

/// The startup error for when the disks of the previous run are missing. `roster_path` is the file that lists them.
pub(super) fn missing_disks_error(roster_path: &Path) -> CacheError {
    let reason = format!(
        "the disks of the node's last run are missing, and only they know what is kept. Mount them, and check each path \
         in --cache or `cache` for a typo. If they are gone for good, delete {}: the node then goes on without their kept files, \
         and an older disk may serve what was purged since",
        roster_path.display()
    );
    CacheError::KeepsAtStake { reason }
}

/// The startup error for when the file at `roster_path`, which lists the disks of the previous run, cannot be decoded.
pub(super) fn damaged_roster_error(roster_path: &Path, error: &FormatError) -> CacheError {
    let reason = format!(
        "{} is damaged ({error}), so the node cannot tell whether a disk is missing or outdated. Check that all disks of its last run \
         are mounted and named with --cache. Then delete that file and start again, which loses nothing",
        roster_path.display()
    );
    CacheError::KeepsAtStake { reason }
}
