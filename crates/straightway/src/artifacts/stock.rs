//! [`OfflineSnapshot`]: the artifacts of the offline mirrors at one moment, by which an import finds out what it has evicted.
use std::collections::{BTreeMap, BTreeSet, HashSet};

use straightway_artifacts::inventory::Inventory;
use straightway_mirrors::{ArtifactName, Preset};
use straightway_proxy::probe::InventoryError;

use super::lookup::with_inventory;
use crate::http::problem::Problem;
use crate::state::NodeState;

/// A snapshot of the artifact versions stored by offline mirrors, used to detect which versions an import evicts. Omits repositories whose
/// files are all protected from eviction.
pub(crate) struct OfflineSnapshot {
    repositories: Repositories,
    entries: OfflineVersions,
    missing_members: BTreeSet<u64>,
}

/// Repository names, grouped by mirror kind.
type Repositories = Vec<(&'static dyn Preset, HashSet<String>)>;
/// The stored versions, keyed by `(route name, artifact name with version)`. Each version appears once under its revision, and once under
/// each branch or tag that points to it.
type OfflineVersions = BTreeMap<(String, String), OfflineVersion>;

struct OfflineVersion {
    versioned_name: String,
    stored_bytes: u64,
    is_complete: bool,
}

impl OfflineSnapshot {
    /// Lists the versions that are stored now. The error tells the operator why a cache cannot be read.
    pub(crate) async fn capture(node: &NodeState) -> Result<Self, String> {
        let listing = with_inventory(node, |inventory| {
            let unkept_names =
                |kind| Ok((kind, inventory.evictable_repositories(&ArtifactName::all(kind))?));
            let repositories =
                inventory.kinds().into_iter().map(unkept_names).collect::<Result<_, _>>()?;
            Ok((entries_of(inventory, &repositories)?, repositories))
        });
        let ((entries, repositories), missing) = listing.await.map_err(Problem::into_detail)?;
        let missing_members = missing.iter().map(|member| member.id).collect();
        Ok(Self { repositories, entries, missing_members })
    }

    /// Returns the versions that have lost content since this snapshot was taken. Fails with a message for the operator if a cache cannot
    /// be read or a member has stopped responding.
    pub(crate) async fn find_evicted(self, node: &NodeState) -> Result<BTreeSet<String>, String> {
        let Self { repositories, entries: old_entries, missing_members } = self;
        let listing = with_inventory(node, move |inventory| entries_of(inventory, &repositories));
        let (new_entries, now_missing) = listing.await.map_err(Problem::into_detail)?;
        if let Some(member) =
            now_missing.iter().find(|member| !missing_members.contains(&member.id))
        {
            return Err(format!("member {}: {}", member.name, member.reason));
        }
        let shrunk_entries = old_entries.into_iter().filter(|(key, old)| {
            new_entries.get(key).is_none_or(|new| {
                // Compare only entries for the same version. An import may move a branch or tag to a smaller version, which is not an
                // eviction.
                new.versioned_name == old.versioned_name
                    && (new.stored_bytes < old.stored_bytes || old.is_complete && !new.is_complete)
            })
        });
        Ok(shrunk_entries.map(|(_, old)| old.versioned_name).collect())
    }
}

fn entries_of(
    inventory: Inventory<'_>,
    repositories: &Repositories,
) -> Result<OfflineVersions, InventoryError> {
    let mut entries = OfflineVersions::new();
    for (kind, names) in repositories {
        inventory.for_each_artifact_in(*kind, names, |artifact| {
            let versions = artifact.revision.iter().chain(&artifact.pointers);
            for version in versions.filter(|_| artifact.route.settings.offline) {
                let name = ArtifactName { version: Some(version.clone()), ..artifact.name.clone() };
                let entry = OfflineVersion {
                    versioned_name: artifact.versioned_name().to_string(),
                    stored_bytes: artifact.stored_bytes(),
                    is_complete: artifact.is_complete(),
                };
                entries.insert((artifact.route.name().to_string(), name.to_string()), entry);
            }
        })?;
    }
    Ok(entries)
}
