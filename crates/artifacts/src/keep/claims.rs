//! [`MemberClaims`]: which stems a member protects from eviction, and how many bytes it claims for each.
use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use straightway_cache::KeepStem;
use straightway_proxy::keep::KEPT_ELSEWHERE;

use super::placement::{Placement, SMALL_BYTES};

/// A member protects its share of the placement. It protects all else too, until it has seen that it is not needed for it.
#[derive(Debug, Default)]
pub(super) struct MemberClaims {
    pub(super) placement: Arc<Placement>,
    /// The bytes that it may hold of a stem, if they exceed its share.
    pub(super) retained: HashMap<String, u64>,
    /// The stems that it is not needed for.
    pub(super) released: HashSet<String>,
}

impl MemberClaims {
    /// Takes over the claims of the last run.
    pub(super) fn restore(&mut self, stems: &[KeepStem]) {
        for KeepStem { stem, bytes } in stems {
            match stem.strip_prefix(KEPT_ELSEWHERE) {
                Some(stem) => drop(self.released.insert(stem.to_owned())),
                None => self.retained.extend((*bytes > 0).then(|| (stem.clone(), *bytes))),
            }
        }
    }

    pub(super) fn change_placement(&mut self, next: Arc<Placement>, member: u64) {
        for (stem, _) in self.placement.stems.iter().filter(|(_, own)| own.is_replicated) {
            if let Some(share) = self
                .placement
                .share(stem, member)
                .filter(|own| Some(*own) > next.share(stem, member))
            {
                let retained = self.retained.entry(stem.clone()).or_default();
                *retained = share.max(*retained);
            }
        }
        let is_replicated =
            |stem: &String| next.stems.get(stem).is_some_and(|own| own.is_replicated);
        self.retained
            .retain(|stem, bytes| is_replicated(stem) && Some(*bytes) > next.share(stem, member));
        self.released.retain(|stem| is_replicated(stem) && next.share(stem, member).is_none());
        self.placement = next;
    }

    /// Notes the bytes that the member is needed for. `None`: it is not. Returns whether that changes its claim.
    pub(super) fn note_needed(&mut self, stem: &str, member: u64, bytes: Option<u64>) -> bool {
        let share = self.placement.share(stem, member);
        let retained = bytes.filter(|_| bytes > share);
        let is_released = bytes.or(share).is_none();
        let before = (self.retained.remove(stem), self.released.remove(stem));
        self.retained.extend(retained.map(|bytes| (stem.to_owned(), bytes)));
        self.released.extend(is_released.then(|| stem.to_owned()));
        before != (retained, is_released)
    }

    pub(super) fn claim(
        &self,
        (stem, bytes, is_document): (&str, u64, bool),
        member: u64,
    ) -> KeepStem {
        // The member that a client asks judges a withdrawal by its own copies of documents and names.
        if self.released.contains(stem) && !is_document && bytes > SMALL_BYTES {
            return KeepStem { stem: format!("{KEPT_ELSEWHERE}{stem}"), bytes: 0 };
        }
        let own = self.placement.share(stem, member).max(self.retained.get(stem).copied());
        KeepStem { stem: stem.to_owned(), bytes: own.unwrap_or(0).min(bytes) }
    }
}
