//! [`ReleaseFeature`]: what all members must know before a cluster stores something.
use straightway_ledger::{Action, Command};
use straightway_mirrors::Family;
use straightway_mirrors::record::{ArtifactRecord, RecordKind};

use crate::cluster::LedgerStatus;
use crate::error::KeepError;

/// Something that the first release with a ledger lacks. A release that has one feature has all the lower ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ReleaseFeature {
    /// Without it, a member would ask the service for an own image or package.
    OwnPackages,
    /// Without it, a member would hold the files of this kind, and leave them out of its pages and backups.
    Records(RecordKind),
    /// Without it, a member could not read the change, and would have to fetch the whole ledger.
    PruneWithTags,
    /// Without it, a member would serve the highest version that has had a tag, and could publish none above a label.
    Labels,
    /// Without it, a member would not find the bytes with which an update has replaced an own file.
    Successors,
}

impl ReleaseFeature {
    pub(crate) fn of_record(record: &ArtifactRecord) -> Option<Self> {
        if record.files.iter().any(|file| file.replacements.is_some()) {
            return Some(Self::Successors);
        }
        let is_own_package = record.is_own && record.kind.family() != Family::Hub;
        Self::of_kind(record.kind).or(is_own_package.then_some(Self::OwnPackages))
    }

    pub(super) fn of_action(action: &Action) -> Option<Self> {
        let additions = match action {
            Action::Commit(_, Command::Add { additions, .. }) => additions,
            Action::Commit(_, Command::PruneWithTags(_)) => return Some(Self::PruneWithTags),
            _ => return None,
        };
        let recorded = additions.iter().filter(|addition| !addition.records.is_empty());
        let kinds = recorded
            .filter_map(|addition| RecordKind::of(&addition.item.repository()?.mirror.kind));
        Self::of_kind(kinds.max()?)
    }

    pub(crate) fn of_kind(kind: RecordKind) -> Option<Self> {
        (!kind.is_among_first(RecordKind::ORIGINAL_COUNT)).then_some(Self::Records(kind))
    }

    pub(super) fn is_in(self, status: &LedgerStatus) -> bool {
        match self {
            Self::OwnPackages => status.has_own_packages,
            Self::Records(kind) => kind.is_among_first(status.record_kinds),
            Self::PruneWithTags => status.prunes_with_tags,
            Self::Labels => status.has_labels,
            Self::Successors => status.has_successors,
        }
    }

    pub(super) fn error(self) -> KeepError {
        match self {
            Self::OwnPackages => KeepError::Busy(
                "own images and packages cannot be imported until all members run this release; upgrade the others",
            ),
            Self::Records(kind) => KeepError::Conflict(format!(
                "{}: names cannot be kept or imported until all members run this release; upgrade the others",
                kind.name()
            )),
            Self::PruneWithTags => KeepError::Conflict(
                "tagged builds cannot be pruned until all members run this release; upgrade the others".to_owned(),
            ),
            Self::Labels => KeepError::Conflict(
                "tags and deprecations of packages cannot be changed until all members run this release; upgrade the others".to_owned(),
            ),
            Self::Successors => KeepError::Conflict(
                "an update cannot replace a published file until all members run this release; upgrade the others".to_owned(),
            ),
        }
    }
}
