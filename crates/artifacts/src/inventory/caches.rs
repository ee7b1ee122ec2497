//! [`Caches`]: those that the inventory asks.
use serde::{Deserialize, Serialize};
use straightway_proxy::probe::{CacheAnswer, CacheQuestion, InventoryError, LocalCache};

/// The caches of a node or of its cluster.
pub trait Caches {
    /// The answer of each cache that gives one. Blocks.
    ///
    /// # Errors
    /// This node's own cache has given none.
    fn ask(&self, question: &CacheQuestion) -> Result<Vec<CacheAnswer>, InventoryError>;

    /// The members that have left a question unanswered.
    fn missing(&self) -> Vec<MissingMember> {
        Vec::new()
    }
}

/// A member of the cluster whose answer is missing, as clients are shown it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MissingMember {
    /// Its number.
    pub id: u64,
    /// Its name.
    pub name: String,
    /// Why its answer is missing.
    pub reason: String,
}

impl Caches for LocalCache {
    fn ask(&self, question: &CacheQuestion) -> Result<Vec<CacheAnswer>, InventoryError> {
        self.answer(question).map(|answer| vec![answer])
    }
}
