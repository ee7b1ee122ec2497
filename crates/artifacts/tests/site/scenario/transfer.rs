//! How bundles get into and out of a site.
use crate::world::catalog::Version;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct TransferWay {
    pub(crate) medium: Medium,
    /// Whether exports hash all files.
    pub(crate) verifies_exports: bool,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Medium {
    /// All bytes pass in order.
    #[default]
    Pipe,
    /// The node works on several entries at once, and an import reads only those that it lacks.
    File,
    /// The same, but an import checks seals in place of digests.
    Folder,
}

/// What is wrong with the middle of one file of a version. The number chooses that file, counted round and round.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Flaw {
    Unreadable(usize),
    FlippedBit(usize),
}

impl Flaw {
    pub(crate) fn digest_in(self, version: Version) -> &'static str {
        let (Self::Unreadable(choice) | Self::FlippedBit(choice)) = self;
        &version.files()[choice % version.files().len()].digest
    }
}
