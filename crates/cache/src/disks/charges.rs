//! Divides the bytes of a keep among the disks. Each is charged what it holds, and the rest goes where there is room.
use std::collections::BTreeMap;

use super::set::DiskSlot;
use crate::error::CacheError;
use crate::format::keep::Keep;

/// Keys that are listed at a time.
const PAGE: usize = 1024;

/// The bytes of each stem on one disk.
pub(super) type StemBytes = BTreeMap<String, u64>;

/// One disk's part of a keep.
#[derive(Debug)]
pub(super) struct DiskCharge {
    pub(super) stems: StemBytes,
    /// The bytes that existing keeps claim on this disk for the same stems.
    pub(super) claimed: u64,
    capacity: u64,
    limit: u64,
    /// The further bytes that the disk can keep.
    room: u64,
}

impl DiskCharge {
    /// Charges a disk for the bytes that it already holds under the wanted stems.
    pub(super) async fn of(slot: &DiskSlot, wanted: &StemBytes) -> Result<Self, CacheError> {
        let mut stems = StemBytes::new();
        for (stem, bytes) in wanted {
            stems.insert(stem.clone(), held(slot, stem, *bytes).await?);
        }
        let claimed = sum(wanted.keys().map(|stem| slot.claim_for(stem)));
        let limit = slot.cache.keep_limit();
        let others = slot.cache.kept_bytes().saturating_sub(claimed);
        let room = limit.saturating_sub(others).saturating_sub(sum(stems.values().copied()));
        Ok(Self { stems, claimed, capacity: slot.capacity(), limit, room })
    }

    pub(super) fn total(&self) -> u64 {
        sum(self.stems.values().copied())
    }

    /// Returns the keep with each stem's bytes set to this disk's share.
    pub(super) fn applied_to(&self, mut keep: Keep) -> Keep {
        for declared in &mut keep.stems {
            declared.bytes = self.stems.get(&declared.stem).copied().unwrap_or(0);
        }
        keep
    }

    fn add(&mut self, stem: &str, bytes: u64) {
        self.stems
            .entry(stem.to_owned())
            .and_modify(|charged| *charged = charged.saturating_add(bytes));
        self.room = self.room.saturating_sub(bytes);
    }
}

/// The distinct stems of a keep.
pub(super) fn stems_of(keep: &Keep) -> StemBytes {
    let mut stems = StemBytes::new();
    for declared in &keep.stems {
        let bytes = stems.entry(declared.stem.clone()).or_default();
        *bytes = declared.bytes.max(*bytes);
    }
    stems
}

/// Divides the bytes that no disk holds yet among the disks, and returns whether they fit. Bytes that do not fit are
/// charged only with `charges_excess`.
pub(super) fn spread(disks: &mut [DiskCharge], wanted: &StemBytes, charges_excess: bool) -> bool {
    let held = |stem| sum(disks.iter().filter_map(|disk| disk.stems.get(stem).copied()));
    let missing: Vec<_> =
        wanted.iter().map(|(stem, bytes)| (stem, bytes.saturating_sub(held(stem)))).collect();
    let total = sum(missing.iter().map(|(_, bytes)| *bytes));
    let fits = total <= sum(disks.iter().map(|disk| disk.room));
    // Slices on all disks are read faster, but chance decides where each goes. So every disk must have room for all of them.
    let is_ample = disks.iter().all(|disk| disk.room.saturating_sub(total) > disk.limit / 4);
    for (stem, bytes) in missing {
        let roomiest = disks.iter_mut().max_by_key(|disk| disk.room);
        if is_ample {
            divide(disks, stem, bytes, |disk| disk.capacity);
        } else if let Some(disk) = roomiest.filter(|disk| bytes <= disk.room) {
            disk.add(stem, bytes);
        } else {
            let fitting = bytes.min(sum(disks.iter().map(|disk| disk.room)));
            divide(disks, stem, fitting, |disk| disk.room);
            if charges_excess {
                divide(disks, stem, bytes - fitting, |disk| disk.capacity);
            }
        }
    }
    fits
}

fn divide(disks: &mut [DiskCharge], stem: &str, bytes: u64, weight: fn(&DiskCharge) -> u64) {
    let all = sum(disks.iter().map(weight)).max(1);
    for disk in disks {
        let share = u128::from(bytes) * u128::from(weight(disk)) / u128::from(all);
        disk.add(stem, u64::try_from(share).unwrap_or(bytes));
    }
}

/// The bytes of the bodies under a stem, up to `at_most`.
async fn held(slot: &DiskSlot, stem: &str, at_most: u64) -> Result<u64, CacheError> {
    let prefix = format!("{stem}#");
    let mut keys = vec![stem.to_owned()];
    let mut bytes = 0;
    let mut after = None;
    while bytes < at_most && !keys.is_empty() {
        for key in &keys {
            bytes += slot.cache.find_expired(key, false).await?.map_or(0, |object| object.len());
        }
        // While the keys are being collected after a crash, the last charge is the best guess.
        let Some(next) = slot.cache.sorted_keys(&prefix, after.as_deref(), PAGE).await else {
            return Ok(slot.claim_for(stem).max(bytes).min(at_most));
        };
        after = next.last().cloned();
        keys = next;
    }
    Ok(bytes.min(at_most))
}

fn sum(bytes: impl Iterator<Item = u64>) -> u64 {
    bytes.fold(0, u64::saturating_add)
}
