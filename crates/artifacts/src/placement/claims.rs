//! [`MemberClaims`]: which stems a node protects from eviction, and how many bytes it claims for each.
use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use straightway_ledger::Text;

use super::plan::{Placement, SMALL_BYTES};

/// How a cache treats a kept stem.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StemClaim {
    /// This cache protects the stem, and sets these bytes aside.
    Here(u64),
    /// Only other members protect the stem.
    Elsewhere,
}

/// The stems that one member protects from eviction. A member protects its share of the placement. It protects all else too, until it has
/// seen that it is not needed for it.
#[derive(Debug, Default)]
pub(crate) struct MemberClaims {
    /// The number of the member, which is 0 before its first placement. `None`: the node is in no cluster, and claims all.
    member: Option<u64>,
    pub(crate) placement: Arc<Placement>,
    /// The bytes that the member may hold of a stem, if they exceed its share.
    pub(crate) retained: HashMap<Text, u64>,
    /// The stems that the member is not needed for.
    pub(crate) released: HashSet<Text>,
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
    /// Takes over the claims of the last run.
    pub(crate) fn restore<'a>(
        is_member: bool,
        earlier: impl Iterator<Item = (&'a str, StemClaim)>,
    ) -> Self {
        let mut claims = Self { member: is_member.then_some(0), ..Self::default() };
        for (stem, claim) in earlier.take_while(|_| is_member) {
            match claim {
                StemClaim::Elsewhere => drop(claims.released.insert(stem.into())),
                StemClaim::Here(0) => {}
                StemClaim::Here(bytes) => drop(claims.retained.insert(stem.into(), bytes)),
            }
        }
        claims
    }

    pub(crate) fn change_placement(&mut self, next: Arc<Placement>, member: u64) {
        for (stem, _) in self.placement.stems.iter().filter(|(_, placed)| placed.is_replicated) {
            if let Some(share) = self
                .placement
                .share(stem, member)
                .filter(|share| Some(*share) > next.share(stem, member))
            {
                let retained = self.retained.entry(stem.clone()).or_default();
                *retained = share.max(*retained);
            }
        }
        let is_replicated =
            |stem: &Text| next.stems.get(stem).is_some_and(|placed| placed.is_replicated);
        self.retained
            .retain(|stem, bytes| is_replicated(stem) && Some(*bytes) > next.share(stem, member));
        self.released.retain(|stem| is_replicated(stem) && next.share(stem, member).is_none());
        self.placement = next;
        self.member = Some(member);
    }

    /// Notes the bytes that the member is needed for. `None`: it is not. Returns whether that changes its claim.
    pub(crate) fn note_needed(&mut self, stem: &str, member: u64, bytes: Option<u64>) -> bool {
        let share = self.placement.share(stem, member);
        let retained = bytes.filter(|_| bytes > share);
        let is_released = bytes.or(share).is_none();
        let before = (self.retained.remove(stem), self.released.remove(stem));
        self.retained.extend(retained.map(|bytes| (stem.into(), bytes)));
        self.released.extend(is_released.then(|| stem.into()));
        before != (retained, is_released)
    }

    /// This node's claim for a stem. `bytes` are those of all bodies under the stem.
    pub(crate) fn claim(&self, stem: &str, bytes: u64) -> StemClaim {
        let Some(member) = self.member else { return StemClaim::Here(bytes) };
        // The member that a client asks judges a withdrawal by its own copies of documents and names.
        let is_document =
            || self.placement.stems.get(stem).is_some_and(|placed| placed.is_document);
        if bytes > SMALL_BYTES && self.released.contains(stem) && !is_document() {
            return StemClaim::Elsewhere;
        }
        let share = self.placement.share(stem, member).max(self.retained.get(stem).copied());
        StemClaim::Here(share.unwrap_or(0).min(bytes))
    }
}
