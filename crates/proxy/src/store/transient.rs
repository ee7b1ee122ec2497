//! [`TransientBody`]: marks slices that their readers only share. Their fill discards all that lies under their number.
use std::sync::Arc;

use parking_lot::Mutex;
use straightway_cache::CacheError;

use super::responses::ResponseStore;
use super::stored_response::StoredResponse;

/// The number of the slices of each [`TransientBody`].
pub(super) type TransientNumbers = Arc<Mutex<Vec<u64>>>;

/// Until it is dropped, no import or replica adds its slices to the body, or counts on it.
#[derive(Debug)]
pub(crate) struct TransientBody {
    numbers: TransientNumbers,
    number: u64,
}

impl Drop for TransientBody {
    fn drop(&mut self) {
        let mut numbers = self.numbers.lock();
        if let Some(place) = numbers.iter().position(|number| *number == self.number) {
            numbers.swap_remove(place);
        }
    }
}

impl ResponseStore {
    pub(crate) fn mark_transient(&self, number: u64) -> TransientBody {
        self.transient.lock().push(number);
        TransientBody { numbers: self.transient.clone(), number }
    }

    pub(super) fn is_transient(&self, entry: &StoredResponse) -> bool {
        entry.slices.is_some_and(|slices| self.transient.lock().contains(&slices.number))
    }

    /// As [`Self::reopen`], unless the response is about to be discarded.
    pub(super) async fn reopen_lasting(
        &self,
        own_key: &str,
    ) -> Result<Option<StoredResponse>, CacheError> {
        Ok(self.reopen(own_key).await?.filter(|entry| !self.is_transient(entry)))
    }
}
