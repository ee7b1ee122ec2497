//! [`DelegatePlan`]: evens out how many slices of a striped body each member sends to the others.
//!
//! Hashing gives some members far more slices of a short body than others. An owner's last slices beyond a cap each get a *delegate*, a
//! member with few slices that passes them on. The last ones are chosen because all readers have usually begun by then.
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;

use tokio::sync::OnceCell;

/// The minimum number of members at which a busy owner lets another member pass on some of its slices. With fewer members, that would save
/// the owner at most one transfer.
pub(crate) const MIN_MEMBERS: usize = 4;

/// Assigns some slices of a body to *delegates*: members that own few slices, and pass these on for owners that have many. Each member
/// makes its own plan when its clients read a body whose digest is not verified yet.
#[derive(Debug)]
pub(crate) struct DelegatePlan {
    /// By slice index, the ID of the member that passes the slice on for its owner. `None` stands for this member.
    pub(crate) delegates: BTreeMap<u64, Option<u64>>,
    /// The index of the first slice that this member owns.
    pub(crate) first_owned_slice: Option<u64>,
    /// Whether another member has asked this one to pass on a slice, which shows that a local copy would have several readers.
    pub(crate) has_remote_reader: AtomicBool,
    /// Limits this member to one attempt to fetch the response's headers. If it cannot store them, it would otherwise ask the origin for
    /// each reader.
    pub(crate) head_fetch: OnceCell<()>,
}

impl DelegatePlan {
    /// Assigns the surplus slices of the members that own the most to those that own the fewest. `owners` has the ID of each slice's owner,
    /// or `None` for this member. Ties depend only on the order and number of each owner's slices, so all members agree without knowing
    /// their own IDs. Only owners are chosen, because a member gets the response's headers with its own slices.
    pub(crate) fn new(owners: &[Option<u64>]) -> Self {
        let mut shares: Vec<(Option<u64>, Vec<u64>)> = Vec::new();
        for (index, owner) in (0..).zip(owners) {
            match shares.iter_mut().find(|(member, _)| member == owner) {
                Some((_, slices)) => slices.push(index),
                None => shares.push((*owner, vec![index])),
            }
        }
        let cap = max_share(owners.len(), shares.len());
        // An owner also sends each surplus slice to its delegate and to the digest check. The largest owners therefore give up one more
        // slice, as far as rounding leaves room at the others.
        let spare_slots = cap * shares.len() - owners.len();
        shares.sort_by_key(|(_, slices)| Reverse(slices.len()));
        let mut surplus: Vec<u64> = Vec::new();
        for (rank, (_, slices)) in shares.iter().enumerate() {
            if slices.len() > cap {
                surplus.extend_from_slice(&slices[cap - usize::from(rank < spare_slots)..]);
            }
        }
        let mut delegates = BTreeMap::new();
        for index in surplus {
            if let Some((member, slices)) = shares.iter_mut().min_by_key(|(_, slices)| slices.len())
            {
                slices.push(index);
                delegates.insert(index, *member);
            }
        }
        let first_owned_slice = owners.iter().position(Option::is_none).map(|index| index as u64);
        Self {
            delegates,
            first_owned_slice,
            has_remote_reader: false.into(),
            head_fetch: OnceCell::new(),
        }
    }
}

/// Returns the maximum number of a body's slices that one member should send to the others.
fn max_share(slice_count: usize, owner_count: usize) -> usize {
    if owner_count < MIN_MEMBERS {
        return slice_count;
    }
    slice_count.div_ceil(owner_count)
}

#[cfg(test)]
mod tests {
    use straightway_testing::Random;

    use super::*;

    /// The member that passes on each slice, as the member `viewer` sees it.
    fn senders(owners: &[u64], viewer: u64) -> Vec<u64> {
        let view: Vec<_> = owners.iter().map(|id| (*id != viewer).then_some(*id)).collect();
        let mut senders = owners.to_vec();
        for (index, delegate) in DelegatePlan::new(&view).delegates {
            senders[usize::try_from(index).unwrap()] = delegate.unwrap_or(viewer);
        }
        senders
    }

    #[test]
    fn the_last_slices_of_a_large_share_go_to_the_least_loaded_owners() {
        let ids = |names: &str| names.bytes().map(u64::from).collect::<Vec<_>>();
        for (owners, expected) in [
            ("", ""),
            ("aaaaaabc", "aaaaaabc"),
            ("abcdabcd", "abcdabcd"),
            ("aaaaadcb", "aadcbdcb"),
            ("abbcdaaa", "abbcdacd"),
            ("aaaaaabbbbccccdd", "aaaaddbbbbccccdd"),
        ] {
            assert_eq!(senders(&ids(owners), b'a'.into()), ids(expected), "{owners}");
        }
    }

    #[test]
    fn an_owner_of_up_to_11_of_32_slices_sends_at_most_46() {
        for other_owners in [6, 7] {
            for share in 4..=11 {
                let mut owners = vec![0; share];
                owners.extend((1..=other_owners).cycle().take(32 - share));
                let served = senders(&owners, 0).iter().filter(|id| **id == 0).count();
                let transfers = 7 * served + share.saturating_sub(served) + share;
                assert!(transfers <= 46, "{owners:?}");
            }
        }
    }

    #[test]
    fn all_members_agree_on_a_plan_within_the_cap() {
        for seed in 0..500 {
            let mut random = Random::new(seed);
            let members = 1 + random.below(12);
            let owners: Vec<_> = (0..random.below(80)).map(|_| random.below(members)).collect();
            let owner_count = (0..members).filter(|member| owners.contains(member)).count();
            let cap = max_share(owners.len(), owner_count);
            let planned = senders(&owners, 0);
            let share = |ids: &[u64], member: u64| ids.iter().filter(|id| **id == member).count();
            for member in 0..members {
                assert_eq!(senders(&owners, member), planned, "seed {seed}");
                assert!(share(&planned, member) <= cap, "seed {seed}");
            }
            // No member both gives and takes, so copies cannot wait for each other.
            for (owner, sender) in
                owners.iter().zip(&planned).filter(|(owner, sender)| owner != sender)
            {
                assert!(share(&owners, *owner) > cap, "seed {seed}");
                assert!((1..cap).contains(&share(&owners, *sender)), "seed {seed}");
            }
        }
    }
}
