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
    pub(super) claimed_bytes: u64,
    capacity: u64,
    keep_limit: u64,
    /// How many more bytes this disk can reserve for objects protected from eviction.
    available_bytes: u64,
}

impl DiskCharge {
    /// Computes one disk's initial share of the space that a [`Keep`] reserves. `requested_bytes` maps each key prefix to the bytes to
    /// reserve. For each prefix, the share is the number of bytes that the disk already stores, up to the wanted amount.
    pub(super) async fn measure(
        slot: &DiskSlot,
        requested_bytes: &StemBytes,
    ) -> Result<Self, CacheError> {
        let mut stems = StemBytes::new();
        for (stem, bytes) in requested_bytes {
            stems.insert(stem.clone(), sum_stored_bytes(slot, stem, *bytes).await?);
        }
        let claimed_bytes = sum(requested_bytes.keys().map(|stem| slot.claim_for(stem)));
        let limit = slot.cache.keep_limit();
        let other_kept_bytes = slot.cache.kept_bytes().saturating_sub(claimed_bytes);
        let available_bytes =
            limit.saturating_sub(other_kept_bytes).saturating_sub(sum(stems.values().copied()));
        Ok(Self {
            stems,
            claimed_bytes,
            capacity: slot.capacity(),
            keep_limit: limit,
            available_bytes,
        })
    }

    pub(super) fn total(&self) -> u64 {
        sum(self.stems.values().copied())
    }

    /// Returns `keep` with the reserved bytes of each key prefix set to this disk's share.
    pub(super) fn applied_to(&self, mut keep: Keep) -> Keep {
        for entry in &mut keep.stems {
            entry.bytes = self.stems.get(&entry.stem).copied().unwrap_or(0);
        }
        keep
    }

    fn add(&mut self, stem: &str, bytes: u64) {
        self.stems
            .entry(stem.to_owned())
            .and_modify(|charged| *charged = charged.saturating_add(bytes));
        self.available_bytes = self.available_bytes.saturating_sub(bytes);
    }
}

/// Maps each key prefix of `keep` to its declared size. For a duplicate prefix, the largest size wins.
pub(super) fn stems_of(keep: &Keep) -> StemBytes {
    let mut stems = StemBytes::new();
    for entry in &keep.stems {
        let bytes = stems.entry(entry.stem.clone()).or_default();
        *bytes = entry.bytes.max(*bytes);
    }
    stems
}

/// Reserves space on `disks` for data that is not stored yet, and returns whether it all fits. `requested_bytes` gives the total bytes for
/// each key prefix. Bytes that do not fit are reserved anyway if `charges_excess` is true.
pub(super) fn distribute_unstored(
    disks: &mut [DiskCharge],
    requested_bytes: &StemBytes,
    charges_excess: bool,
) -> bool {
    let stored_bytes = |stem| sum(disks.iter().filter_map(|disk| disk.stems.get(stem).copied()));
    let unstored_bytes: Vec<_> = requested_bytes
        .iter()
        .map(|(stem, bytes)| (stem, bytes.saturating_sub(stored_bytes(stem))))
        .collect();
    let total = sum(unstored_bytes.iter().map(|(_, bytes)| *bytes));
    let fits = total <= sum(disks.iter().map(|disk| disk.available_bytes));
    // Spreading a body's slices over all disks makes reads faster. Their placement is random, so spread them only if every disk has ample
    // room for the whole amount.
    let has_ample_space =
        disks.iter().all(|disk| disk.available_bytes.saturating_sub(total) > disk.keep_limit / 4);
    for (stem, bytes) in unstored_bytes {
        let emptiest_disk = disks.iter_mut().max_by_key(|disk| disk.available_bytes);
        if has_ample_space {
            divide_by_weight(disks, stem, bytes, |disk| disk.capacity);
        } else if let Some(disk) = emptiest_disk.filter(|disk| bytes <= disk.available_bytes) {
            disk.add(stem, bytes);
        } else {
            let fitting_bytes = bytes.min(sum(disks.iter().map(|disk| disk.available_bytes)));
            divide_by_weight(disks, stem, fitting_bytes, |disk| disk.available_bytes);
            if charges_excess {
                divide_by_weight(disks, stem, bytes - fitting_bytes, |disk| disk.capacity);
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
    let total_weight = sum(disks.iter().map(weight)).max(1);
    for disk in disks {
        let share = u128::from(bytes) * u128::from(weight(disk)) / u128::from(total_weight);
        disk.add(stem, u64::try_from(share).unwrap_or(bytes));
    }
}

/// Sums the body lengths of the key `stem` and of all keys that begin with `{stem}#` on one disk. The result is capped at `max_bytes`.
async fn sum_stored_bytes(slot: &DiskSlot, stem: &str, max_bytes: u64) -> Result<u64, CacheError> {
    let prefix = format!("{stem}#");
    let mut keys = vec![stem.to_owned()];
    let mut bytes = 0;
    let mut after = None;
    while bytes < max_bytes && !keys.is_empty() {
        for key in &keys {
            bytes += slot
                .cache
                .find_including_expired(key, false)
                .await?
                .map_or(0, |object| object.len());
        }
        // The sorted key list is unavailable while it is rebuilt after a crash. In that case, use the disk's current reservation as an
        // estimate.
        let Some(next_page) =
            slot.cache.sorted_keys(&prefix, after.as_deref(), KEYS_PER_PAGE).await
        else {
            return Ok(slot.claim_for(stem).max(bytes).min(max_bytes));
        };
        after = next_page.last().cloned();
        keys = next_page;
    }
    Ok(bytes.min(max_bytes))
}

fn sum(bytes: impl Iterator<Item = u64>) -> u64 {
    bytes.fold(0, u64::saturating_add)
}
