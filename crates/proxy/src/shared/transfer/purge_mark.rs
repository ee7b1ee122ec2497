//! Whether a purge covers a response that is still in flight.
use parking_lot::Mutex;
use straightway_caching::Stored;

use crate::store::tags::tags;

/// Purged tags that are kept until the head of a response is here. With more, it counts as purged.
const MAX_PURGED_TAGS: usize = 256;

/// The purges that have met a response in flight. Later requests do not join a purged one, and it is not stored.
#[derive(Debug, Default)]
pub(crate) struct PurgeMark(Mutex<MarkState>);

#[derive(Debug)]
enum MarkState {
    /// The head is not here yet, and these tags were purged meanwhile.
    Unknown(Vec<String>),
    /// The response has these tags.
    Tagged(Vec<String>),
    Purged,
}

impl Default for MarkState {
    fn default() -> Self {
        Self::Unknown(Vec::new())
    }
}

impl PurgeMark {
    pub(crate) fn is_purged(&self) -> bool {
        matches!(*self.0.lock(), MarkState::Purged)
    }

    pub(crate) fn purge(&self) {
        *self.0.lock() = MarkState::Purged;
    }

    pub(crate) fn purge_tag(&self, tag: &str) {
        let mut state = self.0.lock();
        match &mut *state {
            MarkState::Unknown(purged) if purged.len() < MAX_PURGED_TAGS => {
                purged.push(tag.to_owned());
            }
            MarkState::Tagged(known) if !known.iter().any(|carried| carried == tag) => {}
            _ => *state = MarkState::Purged,
        }
    }

    /// Applies the purges of tags so far to the head that has come, and to the one that it renews.
    pub(crate) fn learn_tags(&self, heads: &[&Stored]) {
        let tags = || heads.iter().flat_map(|head| tags(head));
        let mut state = self.0.lock();
        if let MarkState::Unknown(purged) = &*state {
            let is_purged = tags().any(|carried| purged.iter().any(|tag| tag == carried));
            *state = if is_purged {
                MarkState::Purged
            } else {
                MarkState::Tagged(tags().map(str::to_owned).collect())
            };
        }
    }
}
