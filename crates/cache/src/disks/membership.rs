//! Opens a set of disks, adds one, and closes them.
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join, join_all};
use tokio::time::timeout;

use super::found::FoundDisk;
use super::policy::DiskPolicy;
use super::purges::PendingPurges;
use super::returning::{JoinContext, read_keeps};
use super::roster::Roster;
use super::set::{DiskRankFn, DiskSlot, Disks, MAX_DISKS, run_concurrently};
use super::verdict::{RosterEvidence, damaged_roster_error, missing_disks_error};
use crate::config::CacheBuilder;
use crate::error::CacheError;
use crate::frames::pools::MemoryPools;

/// The timeout for writing the roster (the list of member disks) to one disk.
const ROSTER_WRITE_TIMEOUT: Duration = Duration::from_secs(30);
/// The timeout for optional steps: writing the extra copy of the disk list, and closing a failed disk.
const OPTIONAL_STEP_TIMEOUT: Duration = Duration::from_secs(2);

/// The disks that cannot be used, with their errors.
type Faults = Vec<(PathBuf, CacheError)>;

impl Disks {
    /// Opens several disks as one cache, with the default [`DiskPolicy`]. See [`Self::open_with`] for the parameters and the result.
    pub async fn open(
        builders: Vec<CacheBuilder>,
        witness: PathBuf,
        rank: DiskRankFn,
    ) -> Result<(Self, bool), CacheError> {
        Self::open_with(builders, witness, rank, DiskPolicy::default()).await
    }

    /// Opens several disks as one cache. A disk that missed changes while it was absent loses all objects that are not protected from
    /// eviction. Missing or failing disks are skipped, as long as one disk works.
    ///
    /// Each disk stores the list of member disks, and the file at `witness` holds an extra copy. That copy reveals an outdated disk even if
    /// no other disk is present. The returned `bool` is true if the first disk is the same as in the previous run.
    ///
    /// # Errors
    /// [`CacheError::OtherCache`] if a disk belongs to another cache, and [`CacheError::KeepsAtStake`] if starting would put kept objects
    /// at risk. Errors from [`CacheBuilder::open`] are returned if they are not disk failures, or if no disk works.
    pub async fn open_with(
        builders: Vec<CacheBuilder>,
        witness: PathBuf,
        rank: DiskRankFn,
        policy: DiskPolicy,
    ) -> Result<(Self, bool), CacheError> {
        check_count(builders.len())?;
        let purges = Arc::<PendingPurges>::default();
        let is_several = builders.len() > 1;
        let paths: Vec<PathBuf> = builders.iter().map(|builder| builder.path.clone()).collect();
        let path = witness.clone();
        let witnessed = tokio::task::spawn_blocking(move || Roster::read_file(&path)).await;
        let witnessed = witnessed.map_err(|_| CacheError::Closed)?;
        let witnessed =
            witnessed.map_err(|error| damaged_roster_error(&witness, &error))?.unwrap_or_default();
        let needs_successor = !policy.has_other_record
            && builders
                .iter()
                .any(|builder| !builder.format && builder.clock.now_ms() < witnessed.kept_until_ms);
        // Check for missing disks before opening them, because opening would create new cache files under an empty mount point.
        if needs_successor && !paths.iter().any(|path| path.exists()) {
            return Err(missing_disks_error(&witness));
        }
        let (found, mut faults) = open_all(builders, &purges, policy).await?;
        let mut known = Roster::default();
        for roster in found.iter().filter_map(|disk| disk.roster.as_ref()) {
            known.merge(roster);
        }
        // Ignore the external copy of the disk list if there has only ever been one disk. In that case, the file only records when eviction
        // protection ends.
        if is_several || witnessed.members.len() + witnessed.departed.len() > 1 {
            known.merge(&witnessed);
        }
        let evidence = RosterEvidence { known: &known, witnessed: &witnessed, witness: &witness };
        if needs_successor && !found.is_empty() && !evidence.has_successor(&found) {
            return Err(missing_disks_error(&witness));
        }
        let is_alone = !is_several && known.members.is_empty() && known.departed.is_empty();
        let anchor = evidence.choose_anchor(&found);
        let first_before = anchor.and_then(|anchor| match &anchor.roster {
            Some(roster) => roster.members.first().copied(),
            None => Some(anchor.slot.id),
        });
        let secret = secret_of(anchor.or_else(|| found.iter().find(|disk| disk.has_keeps())))?;
        let mut slots: Vec<DiskSlot> = if is_alone {
            found.into_iter().map(|disk| disk.slot).collect()
        } else {
            let outdated = evidence.outdated_flags(&found)?;
            let keeps = evidence.resolve_keeps(&found).await?;
            write_roster_to_departed(&found, &Roster { secret, ..known.clone() }).await;
            let reception = JoinContext { keeps: &keeps, purges: &purges, policy };
            bring_up_to_date(found, &outdated, &reception, &mut faults).await?
        };
        known.secret = secret;
        let roster = if is_alone {
            let secret = slots.first().map_or(known.secret, |only| only.cache.secret());
            Roster { secret, members: slots.iter().map(|slot| slot.id).collect(), ..known }
        } else {
            write_roster_to_all(&mut slots, known, &mut faults).await
        };
        let mut slots = slots.into_iter();
        let Some(first) = slots.next() else {
            return Err(faults.into_iter().next().map_or(CacheError::Closed, |(_, error)| error));
        };
        let is_same_first = paths.first().is_some_and(|path| path == first.path())
            && first_before.is_none_or(|id| id == first.id);
        let disks = Self::new(first, roster.clone(), purges, Some(witness), rank, policy);
        slots.for_each(|slot| disks.join(slot));
        for (path, error) in faults {
            disks.report_absent(path, &format_with_source(&error));
        }
        if !is_alone || witnessed.kept_until_ms.max(disks.kept_until_ms()) > 0 {
            disks.write_roster_file(&roster).await;
        }
        Ok((disks, is_same_first))
    }

    /// Adds a disk to the running cache, unless it is already in use. A former member disk loses all objects that are not protected from
    /// eviction.
    ///
    /// # Errors
    /// Fails if the disk cannot be opened or cannot join the cache. If the disk is already listed as unavailable, the error is only logged.
    pub async fn add(&self, builder: CacheBuilder) -> Result<(), CacheError> {
        let mut roster = self.0.roster.lock().await;
        let path = builder.path.clone();
        if self.active().any(|slot| slot.path() == path) {
            return Ok(());
        }
        let was_absent = self.0.absent.lock().iter().any(|(absent, _)| *absent == path);
        match self.admit(builder, &mut roster).await {
            Ok(()) => {}
            Err(error) if was_absent => {
                tracing::warn!(path = %path.display(), why = format_with_source(&error), "a disk is still not usable");
                return Ok(());
            }
            Err(error) => return Err(error),
        }
        self.retain_absent(|absent| absent != path);
        self.apply_memory_setting();
        tracing::info!(path = %path.display(), "a further disk is in use");
        Ok(())
    }

    /// Removes from the list of unavailable disks every path for which `is_wanted` returns `false`.
    pub fn retain_absent(&self, is_wanted: impl Fn(&Path) -> bool) {
        self.0.absent.lock().retain(|(path, _)| is_wanted(path));
    }

    /// Closes all disks. Errors from disks that were already taken out of service are ignored.
    pub async fn close(&self) -> Result<(), CacheError> {
        let active = self.arrangement();
        let [in_use, given_up]: [Vec<_>; 2] = [active, !active]
            .map(|mask| self.slots_in(mask).map(|slot| slot.cache.close()).collect());
        join(run_concurrently(in_use), timeout(OPTIONAL_STEP_TIMEOUT, join_all(given_up)))
            .await
            .0
            .map(drop)
    }

    /// Writes `roster`, the list of member disks, to the disks in `mask` and to the file that holds its extra copy.
    pub(super) async fn write_roster(&self, mask: u64, roster: &Roster) -> Result<(), CacheError> {
        let work: Vec<_> = self.slots_in(mask).map(|slot| write_roster_to(slot, roster)).collect();
        run_concurrently(work).await?;
        self.write_roster_file(roster).await;
        Ok(())
    }

    pub(super) fn report_absent(&self, path: PathBuf, why: &str) {
        tracing::error!(path = %path.display(), why, "the node goes on without a disk; its kept files are back when it returns, and its other objects are lost");
        self.0.absent.lock().push((path, why.to_owned()));
    }

    async fn admit(
        &self,
        mut builder: CacheBuilder,
        roster: &mut Roster,
    ) -> Result<(), CacheError> {
        check_count(self.opened().count() + 1)?;
        let purges = &self.0.purges;
        let policy = self.0.policy;
        builder.memory = Some(self.first().engine().disk.memory.clone());
        let mut found = FoundDisk::open(builder, purges, policy, true).await?;
        let has_left = roster.departed.contains(&found.slot.id);
        let is_stranger =
            !has_left && (found.has_objects() || roster.has_or_had_member(found.slot.id));
        if is_stranger {
            found.check_erasable()?;
        }
        // Lock the `Keep` records until this disk has joined. Purging a protected object updates its record first, so the disk cannot miss
        // such a purge.
        let _keeping = self.0.keeping.lock().await;
        let keeps = read_keeps(self.active().collect()).await?;
        let reception = JoinContext { keeps: &keeps, purges, policy };
        let mut keys = Vec::new();
        if has_left || is_stranger {
            (found, keys) = reception.prepare_returning(found, self.active().collect()).await?;
        }
        let slot = found.slot;
        reception.copy_keeps(&slot).await?;
        let next =
            roster.with_members(self.active().map(|member| member.id).chain([slot.id]).collect());
        // Write the new membership list to the existing disks first. The new disk must not record itself as a member before they know of
        // it, because they would not notice its absence.
        self.write_roster(self.arrangement(), &next).await?;
        slot.cache.zero_copy().set_config(self.zero_copy(None).config());
        if keys.is_empty() {
            write_roster_to(&slot, &next).await?;
            self.join(slot);
            *roster = next;
            return Ok(());
        }
        // Write the disk's new ID to it last. If the node crashes before that, the disk still counts as outdated, so startup checks it for
        // duplicate keys again.
        let before = self.arrangement();
        self.join_with_keys(slot, keys).await?;
        *roster = next;
        self.write_roster(self.arrangement() & !before, roster).await
    }

    /// Puts a returning disk that holds `keys` into service. First removes from it each key that another disk stores or is uploading, so
    /// that no key has two versions.
    async fn join_with_keys(
        &self,
        slot: DiskSlot,
        mut keys: Vec<String>,
    ) -> Result<(), CacheError> {
        loop {
            let replaced: Vec<String> = {
                let _placing = self.0.placing.lock();
                let replaced: Vec<_> =
                    keys.extract_if(.., |key| self.claimant_mask(key) != 0).collect();
                if replaced.is_empty() {
                    self.join(slot);
                    return Ok(());
                }
                replaced
            };
            slot.cache.discard(&replaced).await?;
            slot.cache.sync().await?;
        }
    }

    pub(super) async fn write_roster_file(&self, roster: &Roster) {
        let Some(path) = self.0.witness.clone() else { return };
        let roster = Roster { kept_until_ms: self.kept_until_ms(), ..roster.clone() };
        let writing = tokio::task::spawn_blocking(move || {
            if let Err(error) = roster.write_file(&path) {
                tracing::warn!(path = %path.display(), %error, "only the disks themselves record which of them were away; check --data-dir");
            }
        });
        drop(timeout(OPTIONAL_STEP_TIMEOUT, writing).await);
    }
}

fn check_count(count: usize) -> Result<(), CacheError> {
    if count <= MAX_DISKS {
        return Ok(());
    }
    let reason = format!(
        "a node opens at most {MAX_DISKS}; name fewer, or restart it to forget those that have failed"
    );
    Err(CacheError::Geometry { what: "the number of disks", value: count as u64, reason })
}

async fn open_all(
    builders: Vec<CacheBuilder>,
    purges: &Arc<PendingPurges>,
    policy: DiskPolicy,
) -> Result<(Vec<FoundDisk>, Faults), CacheError> {
    let paths: Vec<PathBuf> = builders.iter().map(|builder| builder.path.clone()).collect();
    // Open the disks one at a time if any is sized as a percentage. Files opened concurrently on one file system would all count the same
    // free space.
    let is_in_turn = builders.iter().any(|builder| builder.size_share.is_some());
    let memory = MemoryPools::new()?;
    let work: Vec<_> = builders
        .into_iter()
        .map(|builder| CacheBuilder { memory: Some(memory.clone()), ..builder })
        .map(|builder| FoundDisk::open(builder, purges, policy, paths.len() > 1))
        .collect();
    let mut results = Vec::new();
    if is_in_turn {
        for opening in work {
            results.push(opening.await);
        }
    } else {
        results = join_all(work).await;
    }
    let mut found = Vec::new();
    let mut faults = Faults::new();
    for (path, opened) in paths.iter().zip(results) {
        match opened {
            Ok(disk) => found.push(disk),
            Err(error) if is_disk_failure(path, &error) => faults.push((path.clone(), error)),
            Err(error) => return Err(error),
        }
    }
    Ok((found, faults))
}

/// Returns the [`Disks::secret`] recorded on `disk`, or new random bytes if `disk` is `None`.
fn secret_of(disk: Option<&FoundDisk>) -> Result<[u8; 16], CacheError> {
    let mut secret = [0; 16];
    match disk {
        Some(disk) => {
            Ok(disk.roster.as_ref().map_or(disk.slot.cache.secret(), |roster| roster.secret))
        }
        None => getrandom::fill(&mut secret).map(|()| secret).map_err(|_| CacheError::Closed),
    }
}

/// Whether `error` means that the disk itself has failed, so that startup may continue without it. Other errors abort startup, because
/// skipping a healthy disk would lose its objects.
fn is_disk_failure(path: &Path, error: &CacheError) -> bool {
    match error {
        CacheError::Io { source, .. } => {
            use io::ErrorKind::{OutOfMemory, PermissionDenied, WouldBlock};
            // Missing permissions and exhausted resources are problems of this process, not of the disk.
            !matches!(source.kind(), PermissionDenied | WouldBlock | OutOfMemory)
                && !crate::sys::file::is_out_of_descriptors(source)
        }
        CacheError::Damaged { .. } => true,
        // Lack of space for a new file suggests that its disk is not mounted, so the path leads to a smaller file system.
        CacheError::DiskFull { .. } => !path.exists(),
        _ => false,
    }
}

/// Formats an error as `"{error}: {source}"`, or without the source if there is none.
pub(super) fn format_with_source(error: &CacheError) -> String {
    match std::error::Error::source(error) {
        Some(cause) => format!("{error}: {cause}"),
        None => error.to_string(),
    }
}

/// Writes the merged list of member disks to each returning disk, meaning a disk in `found` that had left the set. Call this before erasing
/// any disk, because the disk to be erased may hold the only record that another disk had left.
async fn write_roster_to_departed(found: &[FoundDisk], known: &Roster) {
    let departed = found.iter().filter(|disk| known.departed.contains(&disk.slot.id));
    let next_roster = known.with_members(found.iter().map(|disk| disk.slot.id).collect());
    let work: Vec<_> = departed.map(|disk| write_roster_to(&disk.slot, &next_roster)).collect();
    // Errors can be ignored, because the next step either gives the disk a new ID or fails on it again.
    drop(join_all(work).await);
}

/// Removes stale objects from each disk whose flag in `outdated` is set, and copies the current eviction protection records to all disks.
/// Returns the usable disks in their original order, and adds failing disks to `faults`.
async fn bring_up_to_date(
    found: Vec<FoundDisk>,
    outdated: &[bool],
    reception: &JoinContext<'_>,
    faults: &mut Faults,
) -> Result<Vec<DiskSlot>, CacheError> {
    let mut found: Vec<_> = found.into_iter().enumerate().collect();
    found.sort_by_key(|(at, _)| outdated[*at]);
    let mut ready = BTreeMap::new();
    for (at, mut disk) in found {
        let path = disk.builder.path.clone();
        let updated = async {
            if outdated[at] {
                (disk, _) = reception.prepare_returning(disk, ready.values().collect()).await?;
            }
            reception.copy_keeps(&disk.slot).await.map(|()| disk.slot)
        };
        match updated.await {
            Ok(slot) => drop(ready.insert(at, slot)),
            Err(error) if outdated[at] || is_disk_failure(&path, &error) => {
                faults.push((path, error));
            }
            Err(error) => return Err(error),
        }
    }
    Ok(ready.into_values().collect())
}

/// Writes the same membership list to all `slots`, and returns the list. A disk whose write fails is moved to `faults` and recorded as
/// departed.
async fn write_roster_to_all(
    slots: &mut Vec<DiskSlot>,
    mut roster: Roster,
    faults: &mut Faults,
) -> Roster {
    // Write to existing members first, then to disks that hold objects. A new disk must not record itself as a member before they know of
    // it, because they would not notice its absence.
    let members = roster.members.clone();
    let order = |slots: &[DiskSlot]| {
        let mut order: Vec<usize> = (0..slots.len()).collect();
        order.sort_by_key(|at| {
            (!members.contains(&slots[*at].id), slots[*at].cache.stats().objects == 0)
        });
        order
    };
    'again: loop {
        roster = roster.with_members(slots.iter().map(|slot| slot.id).collect());
        for at in order(slots) {
            if let Err(error) = write_roster_to(&slots[at], &roster).await {
                faults.push((slots.remove(at).path().to_owned(), error));
                continue 'again;
            }
        }
        return roster;
    }
}

async fn write_roster_to(slot: &DiskSlot, roster: &Roster) -> Result<(), CacheError> {
    let cache = slot.cache.clone();
    let roster = Roster { disk_id: Some(slot.id), ..roster.clone() };
    let recording = async {
        let turn = slot.recording.clone().lock_owned().await;
        let writing = tokio::task::spawn_blocking(move || {
            let _turn = turn;
            roster.write(&cache)
        });
        writing.await.map_err(|_| CacheError::Closed)?
    };
    timeout(ROSTER_WRITE_TIMEOUT, recording).await.unwrap_or(Err(CacheError::Stalled))
}
