//! The stored form of a ledger: a [`Snapshot`] and the [`Change`]s since, each as JSON.
use serde::Deserialize as _;

use crate::change::Change;
use crate::effects::Effects;
use crate::ledger::Ledger;
use crate::state::Snapshot;

impl Ledger {
    /// The ledger at the end of a stream, with the effects of its last change. `None`: the stream is damaged.
    pub fn replay(stream: &str) -> Option<(Self, Effects)> {
        let mut json = serde_json::Deserializer::from_str(stream);
        let mut ledger = Self::restore(Snapshot::deserialize(&mut json).ok()?);
        let mut effects = Effects::default();
        for change in json.into_iter::<Change>() {
            effects = ledger.apply(change.ok()?).ok()?;
        }
        Some((ledger, effects))
    }
}
