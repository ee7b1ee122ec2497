//! [`Guess`]: an item that a client is expected to need, and what follows from it.
use super::item::InstallItem;

/// An item that the node should get now.
#[derive(Debug, Clone, Hash)]
pub struct Guess {
    /// What to get.
    pub item: InstallItem,
    /// For a file, the document in which it was found.
    pub listed_in: Option<InstallItem>,
    /// Whether to read the item only if that costs the service nothing, because it is stored or the client has asked for it.
    pub is_free: bool,
    /// What to look for in the item.
    pub(crate) wanted: Option<Wanted>,
    /// Whether the guess follows from a version that a client has chosen, and not from the latest one.
    pub(crate) is_certain: bool,
}

#[derive(Debug, Clone, Hash)]
pub(crate) enum Wanted {
    /// In a document, the version that a client takes by default.
    Latest,
    /// In a document, the version for a dependency. `extras` names further groups of its own dependencies.
    Range { range: String, extras: Vec<String> },
    /// In a document, the version of a file that the client has asked for.
    Chosen(InstallItem),
    /// In metadata, the dependencies.
    Dependencies { extras: Vec<String> },
}

impl Guess {
    /// A longer file is fetched in slices, and would use up all that guesses may waste.
    pub const MAX_FILE_BYTES: usize = 16 << 20;

    pub(crate) fn of(item: InstallItem) -> Self {
        Self { item, listed_in: None, is_free: false, wanted: None, is_certain: true }
    }

    /// Whether further guesses may [follow](super::InstallRules::follow) from the item's content.
    pub fn has_dependencies(&self) -> bool {
        self.wanted.is_some()
    }
}
