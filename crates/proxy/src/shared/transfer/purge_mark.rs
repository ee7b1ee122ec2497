//! Tracks whether a response was purged while it was still being fetched.
use parking_lot::Mutex;
use straightway_caching::Stored;

use crate::store::tags::tags;

/// Maximum number of purged tags that a fetch remembers while it waits for the response headers, which list the response's tags. If more
/// tags are purged in that time, the response is treated as purged.
const MAX_PURGED_TAGS: usize = 256;

/// Tracks whether an in-flight response has been purged. A purged response is not stored, and later requests do not join it.
#[derive(Debug, Default)]
pub(crate) struct PurgeMark(Mutex<MarkState>);

#[derive(Debug)]
enum MarkState {
    /// The response's tags are unknown, because its headers have not arrived. Holds the tags purged since the fetch started.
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
            MarkState::Unknown(purged_tags) if purged_tags.len() < MAX_PURGED_TAGS => {
                purged_tags.push(tag.to_owned());
            }
            MarkState::Tagged(response_tags)
                if !response_tags.iter().any(|response_tag| response_tag == tag) => {}
            _ => *state = MarkState::Purged,
        }
    }

    /// Records the purge tags found in the response headers `heads`. After a revalidation, `heads` has both the new and the old headers. If
    /// any of these tags was purged during the fetch, marks the response as purged.
    pub(crate) fn record_tags(&self, heads: &[&Stored]) {
        let tags = || heads.iter().flat_map(|head| tags(head));
        let mut state = self.0.lock();
        if let MarkState::Unknown(purged_tags) = &*state {
            let is_purged =
                tags().any(|response_tag| purged_tags.iter().any(|tag| tag == response_tag));
            *state = if is_purged {
                MarkState::Purged
            } else {
                MarkState::Tagged(tags().map(str::to_owned).collect())
            };
        }
    }
}
