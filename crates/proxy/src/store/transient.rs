//! [`TransientBodies`]: the sliced bodies that their readers only share. Their fills discard all that lies under their numbers.
use std::sync::Arc;

use parking_lot::Mutex;

use super::attributes::SliceLayout;

/// The sliced bodies that are only shared and not kept, by the number in their slices' keys.
#[derive(Debug, Clone, Default)]
pub(crate) struct TransientBodies(Arc<Mutex<Vec<u64>>>);

/// Marks a sliced body as only shared and not kept. Until it is dropped, no import or replica adds its slices to the
/// body, or counts on it.
#[derive(Debug)]
pub(crate) struct TransientBody {
    all: TransientBodies,
    number: u64,
}

impl TransientBodies {
    pub(crate) fn add(&self, slices: SliceLayout) -> TransientBody {
        self.0.lock().push(slices.number);
        TransientBody { all: self.clone(), number: slices.number }
    }

    pub(super) fn contains(&self, slices: Option<SliceLayout>) -> bool {
        slices.is_some_and(|slices| self.0.lock().contains(&slices.number))
    }
}

impl Drop for TransientBody {
    fn drop(&mut self) {
        let mut numbers = self.all.0.lock();
        if let Some(place) = numbers.iter().position(|number| *number == self.number) {
            numbers.swap_remove(place);
        }
    }
}
