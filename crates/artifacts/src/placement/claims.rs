//! [`MemberClaims`]: which stems (key prefixes) a node protects from eviction, and how many bytes it reserves for each.
use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use straightway_ledger::Text;

use super::plan::{MAX_SMALL_BYTES, Placement};

/// Whether this node's cache protects the responses of a kept file from eviction, and how much space it reserves for them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StemClaim {
    /// This cache protects the responses from eviction, and reserves this many bytes for them.
    Here(u64),
    /// Only other members protect the responses, so this cache may evict its copy.
    Elsewhere,
}

/// Tracks which key prefixes one member protects from eviction. A member always protects its assigned replicas. It also protects its other
/// copies of kept files, until it has confirmed that they are redundant.
#[derive(Debug, Default)]
pub(crate) struct MemberClaims {
    /// The member's ID, or 0 until replicas are first assigned. `None` on a standalone node, which reserves space for all kept files.
    member: Option<u64>,
    pub(crate) placement: Arc<Placement>,
    /// Reservations that exceed this member's assigned share, in bytes per key prefix. They cover copies that the member may still need to
    /// hold, such as after a reassignment.
    pub(crate) retained_bytes: HashMap<Text, u64>,
    /// The key prefixes whose copies on this member are confirmed to be redundant.
    pub(crate) released_stems: HashSet<Text>,
}

impl StemClaim {
    pub(crate) fn bytes(self) -> u64 {
        match self {
            Self::Here(bytes) => bytes,
            Self::Elsewhere => 0,
        }
    }
}

impl MemberClaims {
    /// Restores the space reservations that the cache had before the restart.
    pub(crate) fn restore<'a>(
        is_member: bool,
        saved_claims: impl Iterator<Item = (&'a str, StemClaim)>,
    ) -> Self {
        let mut claims = Self { member: is_member.then_some(0), ..Self::default() };
        for (stem, claim) in saved_claims.take_while(|_| is_member) {
            match claim {
                StemClaim::Elsewhere => drop(claims.released_stems.insert(stem.into())),
                StemClaim::Here(0) => {}
                StemClaim::Here(bytes) => drop(claims.retained_bytes.insert(stem.into(), bytes)),
            }
        }
        claims
    }

    pub(crate) fn change_placement(&mut self, new_placement: Arc<Placement>, member: u64) {
        for (stem, _) in
            self.placement.stems.iter().filter(|(_, placed_stem)| placed_stem.is_replicated)
        {
            if let Some(share) = self
                .placement
                .assigned_bytes(stem, member)
                .filter(|share| Some(*share) > new_placement.assigned_bytes(stem, member))
            {
                let retained_bytes = self.retained_bytes.entry(stem.clone()).or_default();
                *retained_bytes = share.max(*retained_bytes);
            }
        }
        let is_replicated = |stem: &Text| {
            new_placement.stems.get(stem).is_some_and(|placed_stem| placed_stem.is_replicated)
        };
        self.retained_bytes.retain(|stem, bytes| {
            is_replicated(stem) && Some(*bytes) > new_placement.assigned_bytes(stem, member)
        });
        self.released_stems.retain(|stem| {
            is_replicated(stem) && new_placement.assigned_bytes(stem, member).is_none()
        });
        self.placement = new_placement;
        self.member = Some(member);
    }

    /// Records that `member` must still protect `bytes` bytes under the key prefix `stem` from eviction. Pass `None` if its copies are no
    /// longer needed. Returns whether the member's space reservation has changed.
    pub(crate) fn set_needed_bytes(&mut self, stem: &str, member: u64, bytes: Option<u64>) -> bool {
        let share = self.placement.assigned_bytes(stem, member);
        let retained_bytes = bytes.filter(|_| bytes > share);
        let is_released = bytes.or(share).is_none();
        let old_state = (self.retained_bytes.remove(stem), self.released_stems.remove(stem));
        self.retained_bytes.extend(retained_bytes.map(|bytes| (stem.into(), bytes)));
        self.released_stems.extend(is_released.then(|| stem.into()));
        old_state != (retained_bytes, is_released)
    }

    /// Returns whether this node protects the key prefix `stem`, and how much space it reserves. `bytes` is the total size of the bodies
    /// under that prefix.
    pub(crate) fn claim(&self, stem: &str, bytes: u64) -> StemClaim {
        let Some(member) = self.member else { return StemClaim::Here(bytes) };
        // Protect small responses and metadata documents on every member. The member that receives a request needs its own copies of them
        // to decide whether the origin has withdrawn a file.
        let is_document =
            || self.placement.stems.get(stem).is_some_and(|placed| placed.is_document);
        if bytes > MAX_SMALL_BYTES && self.released_stems.contains(stem) && !is_document() {
            return StemClaim::Elsewhere;
        }
        let share =
            self.placement.assigned_bytes(stem, member).max(self.retained_bytes.get(stem).copied());
        StemClaim::Here(share.unwrap_or(0).min(bytes))
    }
}
