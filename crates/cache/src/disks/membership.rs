//! Opens a set of disks, adds one, and closes them.
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join, join_all};
use tokio::time::timeout;

use super::found::FoundDisk;
use super::opening::{FailedDisks, OpenedDisks, is_disk_failure, open_all};
use super::policy::DiskPolicy;
use super::purges::PendingPurges;
use super::returning::{JoinContext, read_keeps};
use super::roster::Roster;
use super::set::{DiskRankFn, DiskSlot, Disks, MAX_DISKS, run_concurrently};
use super::verdict::{RosterEvidence, damaged_roster_error, is_restored, missing_disks_error};
use crate::config::CacheBuilder;
use crate::error::CacheError;

/// The timeout for writing the roster (the list of member disks) to one disk.
const ROSTER_WRITE_TIMEOUT: Duration = Duration::from_secs(30);
/// The timeout for optional steps: writing the extra copy of the disk list, and closing a failed disk.
const OPTIONAL_STEP_TIMEOUT: Duration = Duration::from_secs(2);

impl Disks {
    /// Opens several disks as one cache, with the default [`DiskPolicy`]. See [`Self::open_with`] for the parameters and the result.
    pub async fn open(
        builders: Vec<CacheBuilder>,
        roster_path: PathBuf,
        rank: DiskRankFn,
    ) -> Result<(Self, bool), CacheError> {
        Self::open_with(builders, roster_path, rank, DiskPolicy::default()).await
    }

    /// Opens several disks as one cache. A disk that missed changes while it was absent loses all objects that are not protected from
    /// eviction. Missing or failing disks are skipped, as long as one disk works.
    ///
    /// Each disk stores the list of member disks, and the file at `roster_path` holds an extra copy. That copy reveals an outdated disk
    /// even if no other disk is present. The returned `bool` is true if the first disk is the same as in the previous run.
    ///
    /// # Errors
    /// [`CacheError::OtherCache`] if a disk belongs to another cache, and [`CacheError::KeepsAtStake`] if starting would put kept objects
    /// at risk. Errors from [`CacheBuilder::open`] are returned if they are not disk failures, or if no disk works.
    pub async fn open_with(
        builders: Vec<CacheBuilder>,
        roster_path: PathBuf,
        rank: DiskRankFn,
        policy: DiskPolicy,
    ) -> Result<(Self, bool), CacheError> {
        check_count(builders.len())?;
        let purges = Arc::<PendingPurges>::default();
        let has_several_disks = builders.len() > 1;
        let paths: Vec<PathBuf> = builders.iter().map(|builder| builder.path.clone()).collect();
        let path = roster_path.clone();
        let file_roster = tokio::task::spawn_blocking(move || Roster::read_file(&path)).await;
        let file_roster = file_roster.map_err(|_| CacheError::Closed)?;
        let file_roster = file_roster
            .map_err(|error| damaged_roster_error(&roster_path, &error))?
            .unwrap_or_default();
        let needs_successor = !policy.has_other_record
            && builders.iter().any(|builder| {
                !builder.format && builder.clock.now_ms() < file_roster.kept_until_ms
            });
        // Check for missing disks before opening them, because opening would create new cache files under an empty mount point.
        if needs_successor && !paths.iter().any(|path| path.exists()) {
            return Err(missing_disks_error(&roster_path));
        }
        let OpenedDisks { found_disks, mut faults, unmounted_disks, folders } =
            open_all(builders, &purges, policy).await?;
        let mut merged_roster = Roster { folders, ..Roster::default() };
        for roster in found_disks.iter().filter_map(|disk| disk.roster.as_ref()) {
            merged_roster.merge(roster);
        }
        // Ignore the external copy of the disk list if there has only ever been one disk. In that case, the file only records when eviction
        // protection ends.
        if has_several_disks || file_roster.members.len() + file_roster.departed.len() > 1 {
            merged_roster.merge(&file_roster);
        }
        let evidence = RosterEvidence {
            merged_roster: &merged_roster,
            file_roster: &file_roster,
            roster_path: &roster_path,
        };
        if needs_successor && !found_disks.is_empty() && !evidence.has_successor(&found_disks) {
            return Err(missing_disks_error(&roster_path));
        }
        let is_single_disk = !has_several_disks
            && merged_roster.members.is_empty()
            && merged_roster.departed.is_empty();
        let anchor = evidence.choose_anchor(&found_disks);
        let previous_first_id = anchor.and_then(|anchor| match &anchor.roster {
            Some(roster) => roster.members.first().copied(),
            None => Some(anchor.slot.id),
        });
        let secret =
            secret_of(anchor.or_else(|| found_disks.iter().find(|disk| disk.has_keeps())))?;
        let mut slots: Vec<DiskSlot> = if is_single_disk {
            found_disks.into_iter().map(|disk| disk.slot).collect()
        } else {
            let is_outdated = evidence.outdated_flags(&found_disks)?;
            let keeps = evidence.resolve_keeps(&found_disks).await?;
            write_roster_to_departed(&found_disks, &Roster { secret, ..merged_roster.clone() })
                .await;
            let join_context = JoinContext { keeps: &keeps, purges: &purges, policy };
            bring_up_to_date(found_disks, &is_outdated, &join_context, &mut faults).await?
        };
        merged_roster.secret = secret;
        let roster = if is_single_disk {
            let secret = slots.first().map_or(merged_roster.secret, |only| only.cache.secret());
            Roster { secret, members: slots.iter().map(|slot| slot.id).collect(), ..merged_roster }
        } else {
            write_roster_to_all(&mut slots, merged_roster, &mut faults).await
        };
        let mut slots = slots.into_iter();
        let Some(first) = slots.next() else {
            return Err(faults.into_iter().next().map_or(CacheError::Closed, |(_, error)| error));
        };
        let is_same_first = paths.first().is_some_and(|path| path == first.path())
            && previous_first_id.is_none_or(|id| id == first.id);
        let disks = Self::new(first, roster.clone(), purges, Some(roster_path), rank, policy);
        slots.for_each(|slot| disks.join(slot));
        for (path, error) in faults {
            disks.report_absent(path, &format_with_source(&error));
        }
        for builder in unmounted_disks {
            disks.report_unmounted(builder);
        }
        if !is_single_disk {
            disks.raise_stamp(&mut *disks.0.roster.lock().await).await;
        } else if file_roster.kept_until_ms.max(disks.kept_until_ms()) > 0 {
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
        if self.active_slots().any(|slot| slot.path() == path) {
            return Ok(());
        }
        let may_keep = self.0.policy.expects_keeps || self.protected_bytes() > 0;
        let was_unmounted = self.0.unmounted_disks.lock().iter().any(|disk| disk.path == path);
        if may_keep && (was_unmounted || !path.exists()) && roster.folders.has_changed(&path) {
            self.report_unmounted(builder);
            return Ok(());
        }
        let was_absent = self.0.absent_disks.lock().iter().any(|(absent, _)| *absent == path);
        match self.put_into_service(builder, &mut roster).await {
            Err(error) if was_absent => {
                tracing::warn!(path = %path.display(), why = format_with_source(&error), "a disk is still not usable");
                Ok(())
            }
            result => result,
        }
    }

    /// Takes the folders that look like empty mount points for new disks, and creates their cache files. Returns the paths of these.
    pub async fn accept_new_disks(&self) -> Result<Vec<PathBuf>, CacheError> {
        let mut roster = self.0.roster.lock().await;
        let builders = self.0.unmounted_disks.lock().clone();
        let mut paths = Vec::new();
        for builder in builders {
            paths.push(builder.path.clone());
            self.put_into_service(builder, &mut roster).await?;
        }
        Ok(paths)
    }

    /// Removes from the list of unavailable disks every path for which `is_wanted` returns `false`.
    pub fn retain_absent(&self, is_wanted: impl Fn(&Path) -> bool) {
        self.0.absent_disks.lock().retain(|(path, _)| is_wanted(path));
        self.0.unmounted_disks.lock().retain(|builder| is_wanted(&builder.path));
    }

    /// Closes all disks. Errors from disks that were already taken out of service are ignored.
    pub async fn close(&self) -> Result<(), CacheError> {
        let active_mask = self.active_mask();
        // A disk that hangs while it joins holds the lock, and must not hold up the stop.
        if active_mask.count_ones() > 1
            && let Ok(mut roster) = self.0.roster.try_lock()
        {
            self.raise_stamp(&mut roster).await;
        }
        let [close_active, close_retired]: [Vec<_>; 2] = [active_mask, !active_mask]
            .map(|mask| self.slots_in(mask).map(|slot| slot.cache.close()).collect());
        join(
            run_concurrently(close_active),
            timeout(OPTIONAL_STEP_TIMEOUT, join_all(close_retired)),
        )
        .await
        .0
        .map(drop)
    }

    /// Writes `roster`, the list of member disks, to the disks in `mask` and to the file that holds its extra copy.
    pub(super) async fn write_roster(&self, mask: u64, roster: &Roster) -> Result<(), CacheError> {
        self.write_roster_to_disks(mask, roster).await?;
        self.write_roster_file(roster).await;
        Ok(())
    }

    pub(super) fn report_absent(&self, path: PathBuf, why: &str) {
        tracing::error!(path = %path.display(), why, "the node goes on without a disk; its kept files are back when it returns, and its other objects are lost");
        self.0.absent_disks.lock().push((path, why.to_owned()));
    }

    fn report_unmounted(&self, builder: CacheBuilder) {
        let why = "its folder looks like an empty mount point; mount the disk and restart, or run straightway confirm if it is a new one";
        self.retain_absent(|absent| absent != builder.path);
        self.report_absent(builder.path.clone(), why);
        self.0.unmounted_disks.lock().push(builder);
    }

    async fn put_into_service(
        &self,
        builder: CacheBuilder,
        roster: &mut Roster,
    ) -> Result<(), CacheError> {
        let path = builder.path.clone();
        self.admit(builder, roster).await?;
        roster.folders.record(&path);
        self.raise_stamp(roster).await;
        self.retain_absent(|absent| absent != path);
        self.apply_memory_setting();
        tracing::info!(path = %path.display(), "a further disk is in use");
        Ok(())
    }

    async fn write_roster_to_disks(&self, mask: u64, roster: &Roster) -> Result<(), CacheError> {
        let work: Vec<_> = self.slots_in(mask).map(|slot| write_roster_to(slot, roster)).collect();
        run_concurrently(work).await.map(drop)
    }

    /// Makes all earlier copies of the disks recognisable. The stamp follows the clock, so that none repeats after all disks are restored.
    async fn raise_stamp(&self, roster: &mut Roster) {
        let now_ms = self.first().engine().catalog.clock.now_ms();
        roster.stamp.reached = now_ms.max(roster.stamp.reached.saturating_add(1));
        let both_rounds = async {
            self.write_roster_to_disks(self.active_mask(), roster).await?;
            roster.stamp.confirmed = roster.stamp.reached;
            self.write_roster_to_disks(self.active_mask(), roster).await
        };
        if let Err(error) = both_rounds.await {
            tracing::warn!(%error, "the next start may not notice a disk from a backup; check the disk");
        }
        self.write_roster_file(roster).await;
    }

    async fn admit(
        &self,
        mut builder: CacheBuilder,
        roster: &mut Roster,
    ) -> Result<(), CacheError> {
        check_count(self.opened_slots().count() + 1)?;
        let purges = &self.0.purges;
        let policy = self.0.policy;
        builder.memory_pools = Some(self.first().engine().disk.memory.clone());
        let mut disk = FoundDisk::open(builder, purges, policy, true).await?;
        let has_left = roster.departed.contains(&disk.slot.id);
        let is_foreign =
            !has_left && (disk.has_objects() || roster.has_or_had_member(disk.slot.id));
        if is_foreign {
            disk.check_erasable()?;
        }
        // Lock the `Keep` records until this disk has joined. Purging a protected object updates its record first, so the disk cannot miss
        // such a purge.
        let _keeps_guard = self.0.keeps_lock.lock().await;
        let keeps = read_keeps(self.active_slots().collect()).await?;
        let join_context = JoinContext { keeps: &keeps, purges, policy };
        let mut keys = Vec::new();
        if has_left || is_foreign {
            (disk, keys) =
                join_context.prepare_returning(disk, self.active_slots().collect()).await?;
        }
        let slot = disk.slot;
        join_context.copy_keeps(&slot).await?;
        let next_roster = roster
            .with_members(self.active_slots().map(|member| member.id).chain([slot.id]).collect());
        // Write the new membership list to the existing disks first. The new disk must not record itself as a member before they know of
        // it, because they would not notice its absence.
        self.write_roster(self.active_mask(), &next_roster).await?;
        slot.cache.zero_copy().set_config(self.zero_copy(None).config());
        if keys.is_empty() {
            write_roster_to(&slot, &next_roster).await?;
            self.join(slot);
            *roster = next_roster;
            return Ok(());
        }
        // Write the disk's new ID to it last. If the node crashes before that, the disk still counts as outdated, so startup checks it for
        // duplicate keys again.
        let previous_mask = self.active_mask();
        self.join_with_keys(slot, keys).await?;
        *roster = next_roster;
        self.write_roster(self.active_mask() & !previous_mask, roster).await
    }

    /// Puts a returning disk that holds `keys` into service. First removes from it each key that another disk stores or is uploading, so
    /// that no key has two versions.
    async fn join_with_keys(
        &self,
        slot: DiskSlot,
        mut keys: Vec<String>,
    ) -> Result<(), CacheError> {
        loop {
            let replaced_keys: Vec<String> = {
                let _placement_guard = self.0.placement_lock.lock();
                let replaced_keys: Vec<_> =
                    keys.extract_if(.., |key| self.may_contain_mask(key) != 0).collect();
                if replaced_keys.is_empty() {
                    self.join(slot);
                    return Ok(());
                }
                replaced_keys
            };
            slot.cache.discard(&replaced_keys).await?;
            slot.cache.sync().await?;
        }
    }

    pub(super) async fn write_roster_file(&self, roster: &Roster) {
        let Some(path) = self.0.roster_path.clone() else { return };
        let roster = Roster { kept_until_ms: self.kept_until_ms(), ..roster.clone() };
        let write_task = tokio::task::spawn_blocking(move || {
            if let Err(error) = roster.write_file(&path) {
                tracing::warn!(path = %path.display(), %error, "only the disks themselves record which of them were away; check --data-dir");
            }
        });
        drop(timeout(OPTIONAL_STEP_TIMEOUT, write_task).await);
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

/// Formats an error as `"{error}: {source}"`, or without the source if there is none.
pub(super) fn format_with_source(error: &CacheError) -> String {
    match std::error::Error::source(error) {
        Some(cause) => format!("{error}: {cause}"),
        None => error.to_string(),
    }
}

/// Writes the merged list of member disks to each returning disk, meaning a disk in `found_disks` that had left the set. Call this before
/// erasing any disk, because the disk to be erased may hold the only record that another disk had left.
async fn write_roster_to_departed(found_disks: &[FoundDisk], merged_roster: &Roster) {
    let departed = found_disks.iter().filter(|disk| merged_roster.departed.contains(&disk.slot.id));
    let next_roster =
        merged_roster.with_members(found_disks.iter().map(|disk| disk.slot.id).collect());
    let work: Vec<_> = departed.map(|disk| write_roster_to(&disk.slot, &next_roster)).collect();
    // Errors can be ignored, because the next step either gives the disk a new ID or fails on it again.
    drop(join_all(work).await);
}

/// Removes stale objects from restored disks and from those whose flag in `is_outdated` is set, and copies the current keeps to all
/// disks. Returns the usable disks in their original order, and adds failing disks to `faults`.
async fn bring_up_to_date(
    found_disks: Vec<FoundDisk>,
    is_outdated: &[bool],
    join_context: &JoinContext<'_>,
    faults: &mut FailedDisks,
) -> Result<Vec<DiskSlot>, CacheError> {
    let is_from_backup: Vec<_> =
        found_disks.iter().map(|disk| is_restored(disk, &found_disks)).collect();
    let mut found_disks: Vec<_> = found_disks.into_iter().enumerate().collect();
    found_disks.sort_by_key(|(index, _)| (is_outdated[*index], is_from_backup[*index]));
    let mut ready_slots = BTreeMap::new();
    for (index, mut disk) in found_disks {
        let path = disk.builder.path.clone();
        let update = async {
            if is_outdated[index] {
                (disk, _) =
                    join_context.prepare_returning(disk, ready_slots.values().collect()).await?;
            } else if is_from_backup[index] {
                join_context.prepare_restored(&disk.slot, ready_slots.values().collect()).await?;
            }
            join_context.copy_keeps(&disk.slot).await.map(|()| disk.slot)
        };
        match update.await {
            Ok(slot) => drop(ready_slots.insert(index, slot)),
            Err(error) if is_outdated[index] || is_disk_failure(&path, &error) => {
                faults.push((path, error));
            }
            Err(error) => return Err(error),
        }
    }
    Ok(ready_slots.into_values().collect())
}

/// Writes the same membership list to all `slots`, and returns the list. A disk whose write fails is moved to `faults` and recorded as
/// departed.
async fn write_roster_to_all(
    slots: &mut Vec<DiskSlot>,
    mut roster: Roster,
    faults: &mut FailedDisks,
) -> Roster {
    // Write to existing members first, then to disks that hold objects. A new disk must not record itself as a member before they know of
    // it, because they would not notice its absence.
    let members = roster.members.clone();
    let order = |slots: &[DiskSlot]| {
        let mut order: Vec<usize> = (0..slots.len()).collect();
        order.sort_by_key(|index| {
            (!members.contains(&slots[*index].id), slots[*index].cache.stats().objects == 0)
        });
        order
    };
    'again: loop {
        roster = roster.with_members(slots.iter().map(|slot| slot.id).collect());
        for index in order(slots) {
            if let Err(error) = write_roster_to(&slots[index], &roster).await {
                faults.push((slots.remove(index).path().to_owned(), error));
                continue 'again;
            }
        }
        return roster;
    }
}

async fn write_roster_to(slot: &DiskSlot, roster: &Roster) -> Result<(), CacheError> {
    let cache = slot.cache.clone();
    let roster = Roster { disk_id: Some(slot.id), ..roster.clone() };
    let locked_write = async {
        let guard = slot.roster_write_lock.clone().lock_owned().await;
        let write_task = tokio::task::spawn_blocking(move || {
            let _guard = guard;
            roster.write(&cache)
        });
        write_task.await.map_err(|_| CacheError::Closed)?
    };
    timeout(ROSTER_WRITE_TIMEOUT, locked_write).await.unwrap_or(Err(CacheError::Stalled))
}
