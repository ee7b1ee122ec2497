//! [`CacheRooms`]: how much the node or its cluster can hold, and what to say if that is too little.
use std::collections::HashMap;

use straightway_proxy::explain::{CacheRoom, CheckReport};
use straightway_proxy::{Reason, size_to_hold};

use super::error::WarmError;
use crate::units::human_bytes;

/// The space of the caches, as the checks have reported it.
#[derive(Debug, Default)]
pub(super) struct CacheRooms {
    caches: HashMap<Option<String>, CacheRoom>,
    /// 0: the node is alone.
    members: u64,
}

impl CacheRooms {
    pub(super) fn learn(&mut self, report: &CheckReport) {
        self.members = report.members;
        self.caches.extend(report.caches.iter().map(|own| (own.member.clone(), own.clone())));
    }

    pub(super) fn kept_bytes(&self) -> u64 {
        self.caches.values().map(|own| own.kept_bytes).sum()
    }

    /// Fails if files of `bytes` cannot fit beside what is kept. `kept_bytes` of them are kept themselves.
    pub(super) fn hold(&self, bytes: u64, kept_bytes: u64) -> Result<(), WarmError> {
        let (room, of_others) = (self.bytes(), self.kept_bytes().saturating_sub(kept_bytes));
        let needed = bytes.saturating_add(of_others);
        if self.caches.is_empty() || needed <= room {
            return Ok(());
        }
        let holder = if self.members > 1 { "cluster" } else { "cache" };
        let kept =
            (of_others > 0).then(|| format!(", of which {} are kept", human_bytes(of_others)));
        Err(WarmError::NoRoom(format!(
            "the files take {}, but the {holder} has room for {}{}; {} would hold them",
            human_bytes(bytes),
            human_bytes(room),
            kept.unwrap_or_default(),
            self.size(needed),
        )))
    }

    /// Fails if one file of `len` bytes is too large. `limit` is that of its route on the node that was asked.
    pub(super) fn hold_file(&self, path: &str, len: u64, limit: u64) -> Result<(), WarmError> {
        let own = self.caches.get(&None).map_or(0, |own| own.bytes);
        // Without a setting, the slices of a file may take all members.
        let limit = if limit < own { limit } else { self.bytes() };
        if self.caches.is_empty() || len <= limit {
            return Ok(());
        }
        let size = format!("--size {}", size_to_hold(len.max(own)));
        let advice = match (limit < own, len > own) {
            (true, true) => {
                format!("{size} and a larger --max-object, or max_object of its route,")
            }
            (true, false) => "a larger --max-object, or max_object of its route,".to_owned(),
            (false, _) => size,
        };
        let (len, limit) = (human_bytes(len), human_bytes(limit));
        let why = format!(
            "has {len}, but the node stores files of up to {limit}; {advice} would hold it"
        );
        Err(WarmError::unusable(path, why))
    }

    /// Why a delivered file of `len` bytes is missing, and what helps. All files together have `bytes`.
    pub(super) fn why_missing(&self, reason: Option<Reason>, len: u64, bytes: u64) -> String {
        match reason {
            None => format!(
                "it was evicted or purged, or the disk failed (see the node's log); {} would leave more room, and --keep prevents eviction",
                self.size(bytes.saturating_add(self.kept_bytes())),
            ),
            // Its length was not stated, and such a file may take only a quarter of the cache.
            Some(Reason::TooLarge) => format!(
                "it is too large; --size {} would hold it, unless --max-object is set",
                size_to_hold(len.saturating_mul(2).max(self.largest())),
            ),
            Some(reason) => format!("{}; straightway explain says more", reason.name()),
        }
    }

    /// A member that no check has reached counts as much as the largest one, so that nothing is refused that may fit.
    fn bytes(&self) -> u64 {
        let unknown = self.members.saturating_sub(self.caches.len() as u64);
        self.caches.values().map(|own| own.bytes).sum::<u64>() + unknown * self.largest()
    }

    fn largest(&self) -> u64 {
        self.caches.values().map(|own| own.bytes).max().unwrap_or_default()
    }

    /// The flag for caches that hold these bytes together. It is always above their present size.
    fn size(&self, bytes: u64) -> String {
        let each = size_to_hold(bytes.div_ceil(self.members.max(1)).max(self.largest()));
        format!("--size {each}{}", if self.members > 1 { " on each member" } else { "" })
    }
}
