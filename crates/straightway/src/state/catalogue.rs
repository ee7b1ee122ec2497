//! Builds the rows of the artifact catalogue, one per artifact name. Large listings are cached across requests.
use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;
use straightway_artifacts::catalogue::{label_of, rank_versions};
use straightway_artifacts::inventory::Inventory;
use straightway_artifacts::keep::KeptVersions;
use straightway_artifacts::stored::Artifact;
use straightway_mirrors::{ArtifactName, Preset};
use straightway_proxy::probe::InventoryError;
use tokio::sync::{Mutex, OwnedMutexGuard};

/// Maximum number of version labels shown in a catalogue row.
const MAX_LABELS: usize = 3;
/// The catalogue rows of an artifact type are cached only if it has at least this many versions. Smaller listings are rebuilt for each
/// request.
const MIN_VERSIONS_TO_CACHE: usize = 2000;
/// Maximum time for which catalogue rows are cached. Pulls and evictions do not invalidate the rows, so they can take this long to appear.
const ROW_CACHE_TTL: Duration = Duration::from_mins(1);

/// The cached catalogue rows for each artifact type. The `u64` is the artifact ledger's change counter when the rows were built. The rows
/// are valid only while the counter has that value.
type RowsByKind = HashMap<&'static str, (u64, Arc<[CatalogueRow]>)>;

/// A cache of artifact catalogue rows, shared by all requests.
#[derive(Debug, Default)]
pub(crate) struct CatalogueRowCache(Arc<Mutex<RowsByKind>>);

/// A lock guard for listing the artifact catalogue. Listings run one at a time, so that they cannot crowd out the inventory scans of CLI
/// commands.
pub(crate) struct ListingGuard(OwnedMutexGuard<RowsByKind>);

/// A catalogue row, which summarizes all versions of one artifact across all mirrors.
#[derive(Debug, Clone, Default, Serialize)]
pub(crate) struct CatalogueRow {
    name: String,
    /// The tags or revisions of up to [`MAX_LABELS`] versions, for display. The one that clients get comes first.
    labels: Vec<String>,
    /// Whether a team has published a version.
    pub(crate) own: bool,
    pub(crate) versions: usize,
    kept: usize,
    pub(crate) incomplete: usize,
    pub(crate) lost: usize,
    short_of_replicas: usize,
    withdrawn: usize,
    denied: usize,
    /// The stored bytes of all versions. A file that versions share counts once.
    pub(crate) stored_bytes: u64,
    pub(crate) last_pulled_ms: Option<u64>,
    /// The lower-case search terms for each version: its name, and its name with the version.
    #[serde(skip)]
    spellings: Vec<(String, String)>,
}

impl CatalogueRowCache {
    /// Waits for earlier listings to finish, and acquires the listing lock.
    pub(crate) async fn lock(&self) -> ListingGuard {
        ListingGuard(self.0.clone().lock_owned().await)
    }
}

impl ListingGuard {
    /// Returns the catalogue rows for the artifact type `kind`, sorted by name. Uses cached rows if they are still valid.
    pub(crate) fn rows(
        &mut self,
        inventory: Inventory<'_>,
        kind: &'static dyn Preset,
        kept_versions: &KeptVersions,
    ) -> Result<Arc<[CatalogueRow]>, InventoryError> {
        let change_counter = kept_versions.last_change();
        if let Some(rows) = self.cached_rows(kind.about().name, change_counter) {
            return Ok(rows);
        }
        let rows = rows_of(inventory, kind, kept_versions)?;
        if !inventory.lacks_member() {
            self.cache_rows(kind.about().name, change_counter, &rows);
        }
        Ok(rows)
    }

    fn cached_rows(&self, kind: &str, change_counter: u64) -> Option<Arc<[CatalogueRow]>> {
        let (cached_counter, rows) = self.0.get(kind)?;
        (*cached_counter == change_counter).then(|| rows.clone())
    }

    fn cache_rows(&mut self, kind: &'static str, change_counter: u64, rows: &Arc<[CatalogueRow]>) {
        let is_large = rows.iter().map(|row| row.versions).sum::<usize>() >= MIN_VERSIONS_TO_CACHE;
        // Start an expiry timer only for a new entry. Replacement rows expire with the timer that is already running.
        if is_large && self.0.insert(kind, (change_counter, rows.clone())).is_none() {
            let by_kind = OwnedMutexGuard::mutex(&self.0).clone();
            tokio::spawn(async move {
                tokio::time::sleep(ROW_CACHE_TTL).await;
                by_kind.lock().await.remove(kind);
            });
        }
    }
}

/// Builds the catalogue rows for the artifact type `kind`, sorted by name.
pub(crate) fn rows_of(
    inventory: Inventory<'_>,
    kind: &'static dyn Preset,
    kept_versions: &KeptVersions,
) -> Result<Arc<[CatalogueRow]>, InventoryError> {
    let mut rows = Vec::new();
    let mut versions: Vec<Artifact> = Vec::new();
    inventory.for_each_artifact(&ArtifactName::all(kind), |mut artifact| {
        inventory.find_withdrawals(&mut artifact);
        let repository = &artifact.name.repository;
        // Compare the lengths too, because `selects` alone would treat `alpine` and `library/alpine` as the same repository.
        let is_same_repository = versions.first().is_some_and(|Artifact { name, .. }| {
            name.repository.len() == repository.len() && name.selects(repository)
        });
        if !is_same_repository {
            rows.extend(CatalogueRow::new(std::mem::take(&mut versions), kept_versions));
        }
        versions.push(artifact);
    })?;
    rows.extend(CatalogueRow::new(versions, kept_versions));
    Ok(rows.into())
}

impl CatalogueRow {
    /// Sums up the `versions` of one name, if there are any.
    fn new(versions: Vec<Artifact>, kept_versions: &KeptVersions) -> Option<Self> {
        let name = ArtifactName { version: None, ..versions.first()?.name.clone() };
        let versions = rank_versions(versions);
        let labels = versions.iter().filter_map(label_of).take(MAX_LABELS).cloned().collect();
        let mut row = Self { name: name.to_string(), labels, ..Self::default() };
        let mut counted_keys = HashSet::new();
        for version in &versions {
            row.add(version, kept_versions, &mut counted_keys);
        }
        Some(row)
    }

    /// Whether any version in this row matches the lower-case `search`. It must be a substring of the artifact's name, or exactly the name
    /// with its version.
    pub(crate) fn matches_search(&self, search: &str) -> bool {
        self.spellings
            .iter()
            .any(|(name, versioned_name)| name.contains(search) || versioned_name == search)
    }

    /// Adds a version to the row. `counted_keys` holds the file keys seen so far, so that a file shared between versions counts once.
    fn add(
        &mut self,
        artifact: &Artifact,
        kept_versions: &KeptVersions,
        counted_keys: &mut HashSet<String>,
    ) {
        let versioned_name = artifact.versioned_name().to_string().to_lowercase();
        self.spellings.push((artifact.name.to_string().to_lowercase(), versioned_name));
        self.versions += 1;
        self.own |= artifact.is_own();
        self.kept += usize::from(kept_versions.until_ms(artifact).is_some());
        self.incomplete += usize::from(!artifact.is_complete());
        self.lost += usize::from(artifact.has_lost_lists || artifact.lost_file_count() > 0);
        self.short_of_replicas += usize::from(kept_versions.shortage(artifact).is_some());
        self.withdrawn += usize::from(artifact.is_withdrawn());
        self.denied += usize::from(artifact.denial().is_some());
        self.last_pulled_ms = self.last_pulled_ms.max(artifact.pulls.last_ms);
        for (key, bytes) in artifact.objects() {
            if bytes > 0 && counted_keys.insert(key.to_owned()) {
                self.stored_bytes = self.stored_bytes.saturating_add(bytes);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_large_kinds_are_shared_until_a_change_or_the_end_of_their_time() {
        let catalogue = CatalogueRowCache::default();
        let mut turn = catalogue.lock().await;
        for (kind, versions) in
            [("docker", MIN_VERSIONS_TO_CACHE - 1), ("npm", MIN_VERSIONS_TO_CACHE)]
        {
            let rows: Arc<[CatalogueRow]> =
                vec![CatalogueRow { versions, ..CatalogueRow::default() }].into();
            turn.cache_rows(kind, 7, &rows);
        }
        assert!(turn.cached_rows("docker", 7).is_none());
        assert!(turn.cached_rows("npm", 7).is_some());
        assert!(turn.cached_rows("npm", 8).is_none());
        drop(turn);
        tokio::time::sleep(ROW_CACHE_TTL * 2).await;
        assert!(catalogue.lock().await.cached_rows("npm", 7).is_none());
    }
}
