//! Decides at startup which disks are up to date, and which keeps (records that protect objects from eviction) are valid. Writes nothing to
//! the disks.
use std::cmp::Reverse;
use std::path::Path;

use super::found::FoundDisk;
use super::returning::read_keeps;
use super::roster::Roster;
use crate::error::CacheError;
use crate::format::FormatError;
use crate::format::keep::Keep;

/// The disk membership lists found at startup, used to decide which disks are outdated.
pub(super) struct RosterEvidence<'a> {
    /// The union of all copies of the disk membership list.
    pub(super) known: &'a Roster,
    pub(super) witnessed: &'a Roster,
    pub(super) witness: &'a Path,
}

impl RosterEvidence<'_> {
    pub(super) fn has_left(&self, disk: &FoundDisk) -> bool {
        self.known.departed.contains(&disk.slot.id)
    }

    /// Whether the disks in `found` belong to the same cache as the previous run's disks. True if a found disk was used in that run. Also
    /// true if a found disk is up to date and its membership list names a disk of that run. The second case covers a disk that got a new ID
    /// while the node used another data directory.
    pub(super) fn has_successor(&self, found: &[FoundDisk]) -> bool {
        let continues = |disk: &FoundDisk, id: u64| {
            disk.slot.id == id || !self.has_left(disk) && disk.has_in_roster(id)
        };
        found.iter().any(|disk| self.witnessed.members.iter().any(|id| continues(disk, *id)))
    }

    /// Chooses the reference disk, whose membership list decides which other disks belong to the cache. Prefers a member from the previous
    /// run, then a disk with objects protected from eviction, then the disk that lists the most other disks in `found`. Empty and departed
    /// disks are never chosen.
    pub(super) fn choose_anchor<'a>(&self, found: &'a [FoundDisk]) -> Option<&'a FoundDisk> {
        let used = found
            .iter()
            .filter(|disk| (disk.has_objects() || disk.has_keeps()) && !self.has_left(disk));
        used.min_by_key(|disk| {
            let others = found.iter().filter(|other| other.slot.id != disk.slot.id);
            let related = others.filter(|other| disk.has_in_roster(other.slot.id)).count();
            let is_witnessed = self.witnessed.members.contains(&disk.slot.id);
            Reverse((is_witnessed, disk.has_keeps(), related, disk.has_objects()))
        })
    }

    /// Returns one flag per disk in `found`, which is true if that disk may have missed purges.
    pub(super) fn outdated_flags(&self, found: &[FoundDisk]) -> Result<Vec<bool>, CacheError> {
        let anchor = self.choose_anchor(found);
        let judge = |(at, disk): (usize, &FoundDisk)| {
            let is_copy = found[..at].iter().any(|other| other.slot.id == disk.slot.id);
            let is_related = anchor.is_some_and(|anchor| is_in_same_set(disk, anchor));
            if !self.has_left(disk) && (is_copy || disk.has_objects() && !is_related) {
                return disk.check_erasable().map(|()| true);
            }
            Ok(self.has_left(disk))
        };
        found.iter().enumerate().map(judge).collect()
    }

    /// Reads the valid [`Keep`] records (protections from eviction) from the disks in `found`. Fails if the disks were used separately and
    /// their records differ. Also fails if a disk has returned after an absence, and the previous run's disks, which are needed to check
    /// its records, are missing.
    pub(super) async fn resolve_keeps(&self, found: &[FoundDisk]) -> Result<Vec<Keep>, CacheError> {
        let anchor = self.choose_anchor(found);
        let (mut returned, mut current): (Vec<_>, Vec<_>) =
            found.iter().partition(|disk| self.has_left(disk));
        current.retain(|disk| anchor.is_none_or(|anchor| is_in_same_set(disk, anchor)));
        let is_judged = |disk: &&FoundDisk| {
            !disk.has_keeps() || current.iter().any(|survivor| has_all_changes_of(survivor, disk))
        };
        if returned.iter().all(is_judged) {
            return read_keeps(current.iter().map(|disk| &disk.slot).collect()).await;
        }
        let is_found = |id: &u64| found.iter().any(|disk| disk.slot.id == *id);
        if !self.witnessed.members.is_empty() && !self.witnessed.members.iter().any(is_found) {
            return Err(missing_disks_error(self.witness));
        }
        returned.extend(anchor);
        // These disks were used separately, so compare their `Keep` records. Purging a protected object changes its record, so equal
        // records mean that no disk has missed such a purge.
        let keeps = read_keeps(returned.pop().iter().map(|disk| &disk.slot).collect()).await?;
        for disk in returned {
            let disk_keeps = read_keeps(vec![&disk.slot]).await?;
            if disk_keeps.len() != keeps.len()
                || disk_keeps.iter().zip(&keeps).any(|(keep, other)| !keep.is_same(other))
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

/// Whether `disk` has every change that is on `left`, a disk that has left the cache. This requires that `disk` lists `left` as a current
/// or former member. If `left` records the departure of another disk that `disk` still lists as a member, then `left` and `disk` were used
/// separately, and the result is `false`.
fn has_all_changes_of(disk: &FoundDisk, left: &FoundDisk) -> bool {
    let mut missed = left.roster.iter().flat_map(|roster| &roster.departed);
    disk.roster.as_ref().is_some_and(|roster| {
        roster.has_or_had_member(left.slot.id)
            && !missed.any(|id| *id != left.slot.id && roster.members.contains(id))
    })
}

fn is_in_same_set(disk: &FoundDisk, anchor: &FoundDisk) -> bool {
    disk.slot.id == anchor.slot.id || anchor.has_in_roster(disk.slot.id)
}

pub(super) fn missing_disks_error(witness: &Path) -> CacheError {
    let reason = format!(
        "the disks of the node's last run are missing, and only they know what is kept. Mount them, and name them with --cache. If they are \
         gone for good, delete {}: the node then goes on without their kept files, and an older disk may serve what was purged since",
        witness.display()
    );
    CacheError::KeepsAtStake { reason }
}

pub(super) fn damaged_roster_error(witness: &Path, error: &FormatError) -> CacheError {
    let reason = format!(
        "{} is damaged ({error}), so the node cannot tell whether a disk is missing or outdated. Check that all disks of its last run \
         are mounted and named with --cache. Then delete that file and start again, which loses nothing",
        witness.display()
    );
    CacheError::KeepsAtStake { reason }
}
