//! Divides the space reserved by a keep (an exemption from eviction) among the disks. Each disk reserves the bytes that it already stores,
//! and the rest is reserved on disks with room.
use std::collections::BTreeMap;

use super::set::DiskSlot;
use crate::error::CacheError;
use crate::format::keep::Keep;

/// The page size for listing keys.
const KEYS_PER_PAGE: usize = 1024;

/// Maps each key prefix ("stem") that is protected from eviction to the bytes reserved for it.
pub(super) type StemBytes = BTreeMap<String, u64>;

/// One disk's share of the space that a `Keep` reserves for objects protected from eviction.
#[derive(Debug)]
pub(super) struct DiskCharge {
    pub(super) stems: StemBytes,
    /// The bytes already reserved on this disk for the key prefixes of the [`Keep`] being stored.
    pub(super) claimed: u64,
    capacity: u64,
    limit: u64,
    /// How many more bytes this disk can reserve for objects protected from eviction.
    room: u64,
}

impl DiskCharge {
    /// Computes one disk's initial share of the space that a [`Keep`] reserves. `wanted` maps each key prefix to the bytes to reserve. For
    /// each prefix, the share is the number of bytes that the disk already stores, up to the wanted amount.
    pub(super) async fn measure(slot: &DiskSlot, wanted: &StemBytes) -> Result<Self, CacheError> {
        let mut stems = StemBytes::new();
        for (stem, bytes) in wanted {
            stems.insert(stem.clone(), sum_stored_bytes(slot, stem, *bytes).await?);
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

    /// Returns `keep` with the reserved bytes of each key prefix set to this disk's share.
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

/// Maps each key prefix of `keep` to its declared size. For a duplicate prefix, the largest size wins.
pub(super) fn stems_of(keep: &Keep) -> StemBytes {
    let mut stems = StemBytes::new();
    for declared in &keep.stems {
        let bytes = stems.entry(declared.stem.clone()).or_default();
        *bytes = declared.bytes.max(*bytes);
    }
    stems
}

/// Reserves space on `disks` for data that is not stored yet, and returns whether it all fits. `wanted` gives the total bytes for each key
/// prefix. Bytes that do not fit are reserved anyway if `charges_excess` is true.
pub(super) fn distribute_unstored(
    disks: &mut [DiskCharge],
    wanted: &StemBytes,
    charges_excess: bool,
) -> bool {
    let held = |stem| sum(disks.iter().filter_map(|disk| disk.stems.get(stem).copied()));
    let missing: Vec<_> =
        wanted.iter().map(|(stem, bytes)| (stem, bytes.saturating_sub(held(stem)))).collect();
    let total = sum(missing.iter().map(|(_, bytes)| *bytes));
    let fits = total <= sum(disks.iter().map(|disk| disk.room));
    // Spreading a body's slices over all disks makes reads faster. Their placement is random, so spread them only if every disk has ample
    // room for the whole amount.
    let is_ample = disks.iter().all(|disk| disk.room.saturating_sub(total) > disk.limit / 4);
    for (stem, bytes) in missing {
        let roomiest = disks.iter_mut().max_by_key(|disk| disk.room);
        if is_ample {
            divide_by_weight(disks, stem, bytes, |disk| disk.capacity);
        } else if let Some(disk) = roomiest.filter(|disk| bytes <= disk.room) {
            disk.add(stem, bytes);
        } else {
            let fitting = bytes.min(sum(disks.iter().map(|disk| disk.room)));
            divide_by_weight(disks, stem, fitting, |disk| disk.room);
            if charges_excess {
                divide_by_weight(disks, stem, bytes - fitting, |disk| disk.capacity);
            }
        }
    }
    fits
}

fn divide_by_weight(
    disks: &mut [DiskCharge],
    stem: &str,
    bytes: u64,
    weight: fn(&DiskCharge) -> u64,
) {
    let all = sum(disks.iter().map(weight)).max(1);
    for disk in disks {
        let share = u128::from(bytes) * u128::from(weight(disk)) / u128::from(all);
        disk.add(stem, u64::try_from(share).unwrap_or(bytes));
    }
}

/// Sums the body lengths of the key `stem` and of all keys that begin with `{stem}#` on one disk. The result is capped at `at_most`.
async fn sum_stored_bytes(slot: &DiskSlot, stem: &str, at_most: u64) -> Result<u64, CacheError> {
    let prefix = format!("{stem}#");
    let mut keys = vec![stem.to_owned()];
    let mut bytes = 0;
    let mut after = None;
    while bytes < at_most && !keys.is_empty() {
        for key in &keys {
            bytes += slot.cache.find_expired(key, false).await?.map_or(0, |object| object.len());
        }
        // The sorted key list is unavailable while it is rebuilt after a crash. In that case, use the disk's current reservation as an
        // estimate.
        let Some(next) = slot.cache.sorted_keys(&prefix, after.as_deref(), KEYS_PER_PAGE).await
        else {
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
