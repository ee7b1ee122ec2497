//! [`Placement`]: assigns the replicas of each kept file to voters. It depends only on the ledger and the voters, so all members compute
//! the same result.
//!
//! Every file gets its first replica before any file gets a second. Each replica goes to the highest-ranked voter with free space. As a
//! cluster fills up, it therefore reduces redundancy instead of refusing files.
use std::collections::HashMap;
use std::ops::Range;

use straightway_cache::Disks;
use straightway_cluster::node::weighted_rank;
use straightway_ledger::{File, FileRole, LeasePhase, Ledger, Text};

use crate::cluster::KeepCapacity;

/// The size of the byte ranges (extents) into which a large file is split for distribution over the voters. Equal to the usual length of a
/// cached slice.
const EXTENT_BYTES: u64 = 8 << 20;
/// Maximum size of a file that is assigned to voters whole, instead of being split into extents.
pub(crate) const MAX_UNSPLIT_BYTES: u64 = 4 * EXTENT_BYTES;
/// The size limit for small responses. They get all their replicas before larger files get a second one, and every member protects its
/// copies of them from eviction.
pub(super) const MAX_SMALL_BYTES: u64 = 16 << 10;
/// The fixed number of bytes reserved for the ledger on every member, in addition to the bytes per kept file.
const LEDGER_BASE_BYTES: u64 = 64 << 10;
/// The bytes reserved for the ledger on every member, per kept key prefix.
const LEDGER_BYTES_PER_STEM: u64 = 3 << 10;
/// Replicas beyond the first must leave `capacity / RESERVE_DIVISOR` bytes free on a member, as headroom for files that are being moved.
const RESERVE_DIVISOR: u64 = 16;

/// A member that may hold replicas.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Voter {
    pub(crate) id: u64,
    pub(crate) capacity: KeepCapacity,
    pub(crate) presence: VoterReachability,
}

/// The reachability of a voter. An unreachable voter stays assigned to its replicas, so that nothing moves when it returns. Other voters
/// store substitute replicas if they have room.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum VoterReachability {
    Reachable,
    /// The voter is unreachable, but not yet considered lost. A file gets substitute replicas on other voters only if less than a majority
    /// of its replicas is reachable.
    Unreachable,
    /// The voter has been unreachable for `--repair-after`. Other voters store substitutes for all its replicas.
    Lost,
}

#[derive(Debug, Default)]
pub(crate) struct Placement {
    /// The voters, at most 64.
    pub(crate) voters: Vec<Voter>,
    /// The target number of replicas per file.
    pub(crate) copies: usize,
    pub(crate) stems: HashMap<Text, PlacedStem>,
    /// The total size of the file data that could not be assigned to any voter, for lack of space.
    pub(crate) unplaced_bytes: u64,
    /// The room of all voters that is left once each file has one replica. Further replicas give way to new files.
    pub(crate) free_bytes: u64,
}

#[derive(Debug, Default)]
pub(crate) struct PlacedStem {
    pub(crate) bytes: u64,
    /// Whether the file should be replicated now. If `false`, a command is still storing the file, and its space is only reserved.
    pub(crate) is_replicated: bool,
    pub(super) is_document: bool,
    is_indivisible: bool,
    /// For each extent (byte range) of the file, a bitmask of the assigned voters. Bit `i` stands for `Placement::voters[i]`.
    extent_masks: Vec<u64>,
    /// A bitmask of the voters that may fetch the response from the origin. If the body cannot be split across members, the voter that
    /// fetches it has to store all of it.
    owner_mask: u64,
}

/// The files to assign to voters, each identified by its stem (cache key prefix). The files of one artifact are adjacent, so that if space
/// runs short, some artifacts are replicated completely instead of all partly.
#[derive(Debug, Default)]
pub(crate) struct WantedStems {
    stems: Vec<(Text, PlacedStem)>,
    index_by_stem: HashMap<Text, usize>,
}

impl WantedStems {
    /// Collects the stems (key prefixes) of all files that the ledger protects, whether kept or leased.
    pub(crate) fn from_ledger(ledger: &Ledger) -> Self {
        let mut stems = Self::default();
        for (_, item) in ledger.items().filter(|(_, item)| item.is_held()) {
            stems.add(item.all_files(), true);
        }
        for lease in
            ledger.leases().values().filter(|lease| lease.phase() != LeasePhase::Unprotected)
        {
            stems.add(lease.files(), lease.phase() == LeasePhase::Copying);
        }
        stems
    }

    pub(crate) fn add<'a>(
        &mut self,
        files: impl IntoIterator<Item = &'a File>,
        is_replicated: bool,
    ) {
        for file in files {
            for (stem, bytes) in file.keys() {
                let index = *self.index_by_stem.entry(stem.clone()).or_insert_with(|| {
                    self.stems.push((stem.clone(), PlacedStem::default()));
                    self.stems.len() - 1
                });
                let placed_stem = &mut self.stems[index].1;
                placed_stem.bytes = placed_stem.bytes.max(bytes);
                placed_stem.is_replicated |= is_replicated;
                placed_stem.is_document |= file.role == FileRole::Document;
                placed_stem.is_indivisible |= file.is_indivisible && bytes > 0;
            }
        }
    }
}

impl Placement {
    /// Assigns up to `copies` replicas of each wanted file to `voters`, which must be sorted by ID.
    pub(crate) fn new(wanted_stems: WantedStems, mut voters: Vec<Voter>, copies: usize) -> Self {
        voters.truncate(u64::BITS as usize);
        let mut stems = wanted_stems.stems;
        let copies = copies.min(voters.len());
        let total_capacity =
            voters.iter().map(|voter| voter.capacity.bytes).fold(0, u64::saturating_add);
        // Split at most four times the cluster's capacity into extents. File sizes come from requests and can be arbitrarily large, so this
        // bounds the extent lists.
        let mut split_budget = total_capacity.saturating_mul(4);
        for (_, placed_stem) in &mut stems {
            let is_split = !placed_stem.is_indivisible
                && (MAX_UNSPLIT_BYTES + 1..=split_budget).contains(&placed_stem.bytes);
            split_budget -= if is_split { placed_stem.bytes } else { 0 };
            placed_stem.extent_masks =
                (0..if is_split { placed_stem.bytes.div_ceil(EXTENT_BYTES) } else { 1 })
                    .map(|_| 0)
                    .collect();
        }
        let overhead = LEDGER_BASE_BYTES + stems.len() as u64 * LEDGER_BYTES_PER_STEM;
        let mut load = VoterLoad { voters: &voters, used_bytes: vec![overhead; voters.len()] };
        for (stem, placed_stem) in &mut stems {
            load.assign_replicas(stem, placed_stem, 1, VoterReachability::Lost);
        }
        let free_bytes = total_capacity.saturating_sub(load.used_bytes.iter().sum());
        let mut rounds = vec![(MAX_SMALL_BYTES, copies, VoterReachability::Lost)];
        rounds.extend(
            (2..=copies).map(|replica_count| (u64::MAX, replica_count, VoterReachability::Lost)),
        );
        rounds.extend([
            (u64::MAX, copies / 2 + 1, VoterReachability::Reachable),
            (u64::MAX, copies, VoterReachability::Unreachable),
        ]);
        for (max_bytes, replica_count, worst_presence) in rounds {
            for (stem, placed_stem) in
                stems.iter_mut().filter(|(_, placed_stem)| placed_stem.bytes <= max_bytes)
            {
                load.assign_replicas(stem, placed_stem, replica_count, worst_presence);
            }
        }
        for (_, placed_stem) in &mut stems {
            placed_stem.owner_mask = load.owner_mask(placed_stem);
        }
        let unplaced =
            stems.iter().map(|(_, placed_stem)| placed_stem.bytes_where(|holders| holders == 0));
        let unplaced_bytes = unplaced.fold(0, u64::saturating_add);
        Self { stems: stems.into_iter().collect(), voters, copies, unplaced_bytes, free_bytes }
    }

    /// Returns the voters assigned to store the byte at `offset` of the file with the key prefix `stem`.
    pub(crate) fn holders(&self, stem: &str, offset: u64) -> impl Iterator<Item = &Voter> {
        let mask = self
            .stems
            .get(stem)
            .and_then(|placed| extent_at(&placed.extent_masks, offset))
            .unwrap_or(0);
        self.voters_in(mask)
    }

    fn voters_in(&self, mask: u64) -> impl Iterator<Item = &Voter> + Clone {
        self.voters
            .iter()
            .enumerate()
            .filter(move |(index, _)| mask >> index & 1 == 1)
            .map(|(_, voter)| voter)
    }

    /// Returns the IDs of the voters assigned to store the whole `range` of a file. Returns `None` if the key prefix `stem` is not in this
    /// placement.
    pub(crate) fn holders_of_range(&self, stem: &str, range: &Range<u64>) -> Option<Vec<u64>> {
        let extents = &self.stems.get(stem)?.extent_masks;
        let indices =
            (range.start / EXTENT_BYTES..range.end.div_ceil(EXTENT_BYTES)).take(extents.len());
        let holder_masks = indices.filter_map(|index| extent_at(extents, index * EXTENT_BYTES));
        let mask = holder_masks.fold(u64::MAX, |intersection, holders| intersection & holders);
        let ids = self.voters.iter().map(|voter| voter.id);
        Some(ids.filter(|id| mask & self.bit_of(*id) != 0).collect())
    }

    /// Returns the IDs of the voters that have room to fetch and store a kept body, or one slice of it. `owner_key` is the body's key, or
    /// `KEY#INDEX` for a slice. Yields nothing if the key is not in this placement or has no body.
    pub(crate) fn receivers(
        &self,
        owner_key: &str,
        slice_len: u64,
    ) -> impl Iterator<Item = u64> + Clone {
        let slice = owner_key
            .rsplit_once('#')
            .and_then(|(stem, index)| Some((stem, u64::from_str_radix(index, 16).ok()?)));
        let stem = slice.map_or(owner_key, |(stem, _)| stem);
        let body = self.stems.get(stem).filter(|placed_stem| placed_stem.bytes > 0);
        let mask = body.and_then(|placed_stem| match slice {
            Some((_, index)) => {
                extent_at(&placed_stem.extent_masks, index.saturating_mul(slice_len))
            }
            None => Some(placed_stem.owner_mask),
        });
        self.voters_in(mask.unwrap_or(0)).map(|voter| voter.id)
    }

    /// Returns, for each extent (byte range) of the file with the key prefix `stem`, whether it is assigned to `member`.
    pub(crate) fn assigned_extents(&self, stem: &str, member: u64) -> Vec<bool> {
        let bit = self.bit_of(member);
        let extents = self.stems.get(stem).into_iter().flat_map(|placed| &placed.extent_masks);
        extents.map(|holders| holders & bit != 0).collect()
    }

    /// Returns how many bytes of the file with the key prefix `stem` are assigned to `member`, or `None` if no part is.
    pub(crate) fn assigned_bytes(&self, stem: &str, member: u64) -> Option<u64> {
        let bit = self.bit_of(member);
        let placed_stem = self.stems.get(stem)?;
        placed_stem
            .extent_masks
            .iter()
            .any(|holders| holders & bit != 0)
            .then(|| placed_stem.bytes_where(|holders| holders & bit != 0))
    }

    /// Whether a member would free space by moving a file to the voters that are assigned to store it. `stem` is the file's key prefix.
    /// False for small responses and metadata documents, because every member protects its copies of those from eviction anyway.
    pub(crate) fn is_worth_moving(&self, stem: &str) -> bool {
        self.stems
            .get(stem)
            .is_some_and(|placed| placed.bytes > MAX_SMALL_BYTES && !placed.is_document)
    }

    /// Whether some part of the file with the key prefix `stem` is assigned to fewer than `copies` voters, for lack of space.
    pub(crate) fn lacks_space(&self, stem: &str) -> bool {
        self.stems.get(stem).is_some_and(|placed| {
            placed.extent_masks.iter().any(|holders| (holders.count_ones() as usize) < self.copies)
        })
    }

    /// The space that all voters together may keep.
    pub(crate) fn capacity_bytes(&self) -> u64 {
        self.voters.iter().map(|voter| voter.capacity.bytes).fold(0, u64::saturating_add)
    }

    pub(crate) fn has_voter(&self, member: u64) -> bool {
        self.bit_of(member) != 0
    }

    fn bit_of(&self, member: u64) -> u64 {
        self.voters.iter().position(|voter| voter.id == member).map_or(0, |index| 1 << index)
    }
}

/// Returns the element of the per-extent list `extents` that covers the byte `offset`. Offsets past the end map to the last extent, in case
/// the file has grown.
pub(crate) fn extent_at<T: Copy>(extents: &[T], offset: u64) -> Option<T> {
    extents.get(usize::try_from(offset / EXTENT_BYTES).ok()?).or(extents.last()).copied()
}

impl PlacedStem {
    fn extent_len(&self, index: usize) -> u64 {
        if index + 1 == self.extent_masks.len() {
            self.bytes - index as u64 * EXTENT_BYTES
        } else {
            EXTENT_BYTES
        }
    }

    fn bytes_where(&self, predicate: impl Fn(u64) -> bool) -> u64 {
        (0..self.extent_masks.len())
            .filter(|index| predicate(self.extent_masks[*index]))
            .map(|index| self.extent_len(index))
            .sum()
    }
}

/// Tracks how many bytes are assigned to each voter while a placement is being computed.
struct VoterLoad<'a> {
    voters: &'a [Voter],
    used_bytes: Vec<u64>,
}

impl VoterLoad<'_> {
    /// Returns a bitmask of the voters that may fetch a body from the origin.
    ///
    /// For a body that is not split, these are its assigned voters. For a split body, they are the voters with room for all of it or, if
    /// there are none, the voters with at least half as much room as the emptiest one.
    fn owner_mask(&self, placed_stem: &PlacedStem) -> u64 {
        if let [holders] = placed_stem.extent_masks[..] {
            return holders;
        }
        let available_bytes = |index: usize| {
            let free_bytes =
                self.voters[index].capacity.bytes.saturating_sub(self.used_bytes[index]);
            let share = placed_stem.bytes_where(|holders| holders >> index & 1 == 1);
            share.saturating_add(free_bytes)
        };
        let max_available = (0..self.voters.len()).map(available_bytes).max().unwrap_or(0);
        // If no voter has room for the whole body, accept half of the largest room. Nearly full voters of equal size differ only by chance,
        // so picking the emptiest would change the owner with each new keep.
        let required_bytes =
            if max_available >= placed_stem.bytes { placed_stem.bytes } else { max_available / 2 };
        (0..self.voters.len())
            .filter(|index| available_bytes(*index) >= required_bytes)
            .fold(0, |mask, index| mask | 1 << index)
    }

    /// Assigns voters to each extent (byte range) of a file until the extent has `replica_count` replicas, as far as space allows. Ignores
    /// voters whose reachability is worse than `worst_presence`.
    fn assign_replicas(
        &mut self,
        stem: &str,
        placed_stem: &mut PlacedStem,
        replica_count: usize,
        worst_presence: VoterReachability,
    ) {
        let voters = self.voters;
        let eligible_voters = || {
            (0..voters.len()).filter(|voter_index| voters[*voter_index].presence <= worst_presence)
        };
        let mut shares: Vec<_> = (0..voters.len())
            .map(|voter_index| placed_stem.bytes_where(|holders| holders >> voter_index & 1 == 1))
            .collect();
        for extent_index in 0..placed_stem.extent_masks.len() {
            for _ in eligible_voters()
                .filter(|voter_index| {
                    placed_stem.extent_masks[extent_index] >> voter_index & 1 == 1
                })
                .count()..replica_count
            {
                let holders = placed_stem.extent_masks[extent_index];
                let len = placed_stem.extent_len(extent_index);
                // Rank the voters by the same key that routes requests, so that the member that fetches an extent also holds a replica of
                // it.
                let key = if placed_stem.extent_masks.len() == 1 {
                    stem.to_owned()
                } else {
                    format!("{stem}#{extent_index:x}")
                };
                let candidates = eligible_voters()
                    .filter(|voter_index| holders >> voter_index & 1 == 0)
                    .filter_map(|voter_index| {
                        let Voter { id, capacity: KeepCapacity { bytes, region_size }, .. } =
                            voters[voter_index];
                        if len > bytes {
                            return None;
                        }
                        let [old_claim, new_claim] =
                            [shares[voter_index], shares[voter_index] + len]
                                .map(|len| Disks::claim_of(region_size, len));
                        let used_bytes =
                            (self.used_bytes[voter_index] + new_claim).saturating_sub(old_claim);
                        let reserve = if holders == 0 || placed_stem.bytes <= MAX_SMALL_BYTES {
                            0
                        } else {
                            bytes / RESERVE_DIVISOR
                        };
                        (used_bytes <= bytes - reserve || len == 0 && bytes > 0)
                            .then(|| (weighted_rank(&key, id, 1), voter_index, used_bytes))
                    });
                let Some((_, voter_index, used_bytes)) =
                    candidates.max_by(|candidate, other| candidate.0.total_cmp(&other.0))
                else {
                    break;
                };
                placed_stem.extent_masks[extent_index] |= 1 << voter_index;
                shares[voter_index] += len;
                self.used_bytes[voter_index] = used_bytes;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn place(files: &[u64], voters: &[(u64, VoterReachability)]) -> Placement {
        let mut wanted = WantedStems::default();
        for (at, mib) in files.iter().enumerate() {
            wanted.add(
                [&File { key: at.to_string().into(), bytes: mib * MIB, ..File::default() }],
                true,
            );
        }
        let voters = voters.iter().zip(1..).map(|(&(mib, presence), id)| Voter {
            id,
            capacity: KeepCapacity { bytes: mib * MIB, region_size: 4 * MIB },
            presence,
        });
        Placement::new(wanted, voters.collect(), 3)
    }

    fn fewest(placement: &Placement, among: u64) -> Option<u32> {
        placement
            .stems
            .values()
            .flat_map(|placed| &placed.extent_masks)
            .map(|holders| (holders & among).count_ones())
            .min()
    }

    #[test]
    fn replicas_give_way_as_the_voters_fill_and_none_exceeds_its_limit() {
        let voters = [400, 400, 200].map(|mib| (mib, VoterReachability::Reachable));
        for (mib, replicas) in [(100, 3), (300, 2), (900, 1), (1100, 0), (1 << 40, 0)] {
            let placement = place(&[mib, 1, 0], &voters);
            assert_eq!(
                (fewest(&placement, !0), placement.unplaced_bytes > 0),
                (Some(replicas), replicas == 0),
                "{mib}"
            );
            for voter in &placement.voters {
                assert!(placement.assigned_bytes("0", voter.id) <= Some(voter.capacity.bytes));
            }
        }
    }

    #[test]
    fn only_bodies_and_slices_have_receivers() {
        let placement =
            place(&[20, 200, 0], &[4, 400, 4].map(|mib| (mib, VoterReachability::Reachable)));
        for key in ["0", "0#1", "1", "1#0", "1#a"] {
            assert!(placement.receivers(key, EXTENT_BYTES).eq([2]), "{key}");
        }
        for key in ["2", "3", "0#name"] {
            assert_eq!(placement.receivers(key, EXTENT_BYTES).next(), None, "{key}");
        }
    }

    #[test]
    fn a_spread_body_is_owned_by_the_voters_with_room_for_all_or_much_of_it() {
        let table: [(_, &[u64]); 4] = [
            ([400, 400, 400], &[1, 2, 3]),
            ([400, 50, 300], &[1, 3]),
            ([60, 150, 60], &[2]),
            ([100, 110, 90], &[1, 2, 3]),
        ];
        for (sizes, owners) in table {
            let placement = place(&[200], &sizes.map(|mib| (mib, VoterReachability::Reachable)));
            assert_eq!(placement.receivers("0", EXTENT_BYTES).collect::<Vec<_>>(), owners);
        }
    }

    #[test]
    fn an_absent_voter_retains_its_places_and_others_stand_in() {
        let mut voters = [(1000, VoterReachability::Reachable); 5];
        let before = place(&[300], &voters);
        for (presence, replicas) in
            [(VoterReachability::Unreachable, 2), (VoterReachability::Lost, 3)]
        {
            voters[..2].fill((1000, presence));
            let after = place(&[300], &voters);
            assert_eq!(fewest(&after, 0b11100), Some(replicas));
            assert!(
                before.stems["0"]
                    .extent_masks
                    .iter()
                    .zip(&after.stems["0"].extent_masks)
                    .all(|(old, new)| old & new == *old)
            );
        }
    }
}
