//! Decides which versions `prune` must not remove. This is checked during planning, and again when the ledger applies the removal.
use super::remove::targets;
use crate::catalog::Catalog;
use crate::change::Removal;
use crate::error::LedgerError;
use crate::names::{HoldOwner, ItemId};
use crate::state::{File, FileRole, VersionVector};

/// The reason why `prune` must not remove a version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PruneObstacle {
    /// A branch or tag points to the version.
    Tag,
    /// The version is kept on behalf of a lock file.
    Lock,
    /// Another command has leased the version, or has kept or imported it since `prune` began.
    Command,
}

pub(super) fn check(catalog: &Catalog, removal: &Removal) -> Result<(), LedgerError> {
    refuse_if_any(removal, |id| find_obstacle(catalog, id, &removal.as_of).is_some())
}

pub(super) fn check_with_tags(catalog: &Catalog, removal: &Removal) -> Result<(), LedgerError> {
    let (_, removed_tags) = targets(catalog, removal);
    refuse_if_any(removal, |id| {
        catalog.version_tags_at(id).any(|tag| !removed_tags.contains(tag))
            || find_obstacle_beside_tags(catalog, id, &removal.as_of).is_some()
    })
}

fn refuse_if_any(
    removal: &Removal,
    is_spared: impl Fn(&ItemId) -> bool,
) -> Result<(), LedgerError> {
    match removal.items.iter().find(|id| is_spared(id)) {
        Some(id) => Err(LedgerError::PruneConflict(id.to_string().into())),
        None => Ok(()),
    }
}

pub(crate) fn find_obstacle(
    catalog: &Catalog,
    id: &ItemId,
    as_of: &VersionVector,
) -> Option<PruneObstacle> {
    if catalog.version_tags_at(id).next().is_some() {
        return Some(PruneObstacle::Tag);
    }
    find_obstacle_beside_tags(catalog, id, as_of)
}

pub(crate) fn find_obstacle_beside_tags(
    catalog: &Catalog,
    id: &ItemId,
    as_of: &VersionVector,
) -> Option<PruneObstacle> {
    let item = catalog.item(id)?;
    let is_leased = |file: &File| {
        file.role == FileRole::Distinct
            && catalog.indexes().keys.users(&file.key).any(|user| user.lease().is_some())
    };
    if item.holds().any(|hold| matches!(hold.owner, HoldOwner::Lock(_))) {
        Some(PruneObstacle::Lock)
    } else {
        // This check also detects a hold that was set since `as_of`, because setting a hold marks all of the item's files as newly added.
        let is_in_use = item.has_file_unknown_to(as_of) || item.files().any(is_leased);
        is_in_use.then_some(PruneObstacle::Command)
    }
}
