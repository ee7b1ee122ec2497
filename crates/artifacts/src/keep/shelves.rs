//! The stored records of artifacts.
//!
//! Those of one repository lie on a *shelf*, which is a keep without paths. So each disk and each member has them, the cluster's log orders
//! their changes, and a lookup reads one object however many there are. Only recently used shelves are in memory.
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use quick_cache::Weighter;
use quick_cache::sync::Cache;
use straightway_mirrors::ArtifactName;
use straightway_mirrors::record::StoredRecord;
use straightway_proxy::keep::KeepablePath;
use straightway_proxy::{RepositoryRecords, Route};

use super::agreed::detached;
use super::members::KeepMembers;
use super::messages::KeepError;
use super::record::{KeepRecord, SHELF_PREFIX, ShelfPointer};

/// Memory for recently used shelves.
const RECENT_BYTES: u64 = 64 << 20;
/// Estimates of the memory for a version, for each of its files, and for each byte of JSON that it holds as values.
const VERSION_BYTES: usize = 1024;
const FILE_BYTES: usize = 400;
const VALUE_BYTES: usize = 10;
/// Shelves that are changed at a time.
const CHANGES_AT_ONCE: usize = 8;

/// A record that is to be stored, and its mirror.
pub(crate) type NewRecord = (Arc<Route>, StoredRecord);

/// The shelves of a node or its cluster.
#[derive(Debug)]
pub(crate) struct Shelves {
    members: Arc<KeepMembers>,
    recent: Cache<String, (Arc<RepositoryRecords>, u64), ByBytes>,
    /// Read by an import from its keeps until its records are stored.
    pub(crate) pending: tokio::sync::RwLock<()>,
}

#[derive(Clone)]
struct ByBytes;

impl<K, V> Weighter<K, (V, u64)> for ByBytes {
    fn weight(&self, _name: &K, (_, bytes): &(V, u64)) -> u64 {
        *bytes
    }
}

impl Shelves {
    pub(super) fn new(members: Arc<KeepMembers>) -> Self {
        // So few items make one shard, which a single large shelf may fill.
        Self {
            members,
            recent: Cache::with_weighter(32, RECENT_BYTES, ByBytes),
            pending: tokio::sync::RwLock::default(),
        }
    }

    /// Whether a keep lacks the records that stand for its lists and tags. A member gets them back from the others.
    pub(super) fn are_lost_for(&self, keep: &KeepRecord) -> bool {
        let table = &self.members.agreed.table;
        keep.is_imported
            && table.cluster.is_none()
            && self.pending.try_write().is_ok()
            && keep.name.parse().is_ok_and(|name| table.get(&shelf_of(&name)).is_none())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.members.agreed.table.names_after(SHELF_PREFIX, 1).is_empty()
    }

    pub(crate) fn may_have_own_models(&self) -> bool {
        let agreed = &self.members.agreed;
        agreed.is_behind.load(Ordering::Acquire)
            || agreed.table.has_own_models.load(Ordering::Acquire)
    }

    /// Whether a repository is an own model of the mirror with this root. Reads its shelf only if the table is behind the cluster.
    pub(crate) async fn is_own_model(&self, name: &ArtifactName, root: &str) -> bool {
        let (table, shelf) = (&self.members.agreed.table, shelf_of(name));
        let (held, cluster) = (table.get(&shelf), table.cluster.as_deref());
        let entry = cluster.and_then(|cluster| cluster.record(&shelf));
        let followed = held.as_ref().and_then(|held| Some(held.source.as_ref()?.digest));
        if entry.is_some_and(|entry| Some(entry.digest) != followed)
            && let Some(records) = Box::pin(self.get(name)).await
        {
            return records.at(root).any(|it| it.artifact.is_own);
        }
        held.is_some_and(|held| held.own_roots.contains(root))
    }

    /// The repositories with records that a name selects.
    pub(crate) fn repositories(&self, name: &ArtifactName) -> Vec<String> {
        let mut all = self
            .members
            .agreed
            .table
            .names_after(&shelf_of(&ArtifactName::all(name.kind)), usize::MAX);
        all.retain(|repository| name.selects(repository));
        all
    }

    /// The records of a repository. A member reads them as its log has them, even before its table has followed.
    pub(crate) async fn get(&self, name: &ArtifactName) -> Option<Arc<RepositoryRecords>> {
        let (agreed, name) = (&self.members.agreed, shelf_of(name));
        let cluster = agreed.table.cluster.as_deref();
        let entry = cluster.and_then(|cluster| cluster.record(&name));
        let held =
            agreed.table.get(&name).filter(|held| cluster.is_none() || held.source.is_none());
        let generation =
            entry.as_ref().map(|own| !own.index).or(held.as_ref().map(|own| own.serial))?;
        if let Some((known, _)) =
            self.recent.get(&name).filter(|(own, _)| own.generation == generation)
        {
            return Some(known);
        }
        let read = match cluster.zip(entry) {
            Some((cluster, entry)) => Box::pin(agreed.read(cluster, &entry)).await,
            None => agreed.table.whole(&held?).await,
        };
        let unread = |error: &_| tracing::warn!(repository = &name[SHELF_PREFIX.len()..], %error, "its records cannot be read");
        let versions = Arc::unwrap_or_clone(read.inspect_err(unread).ok()?).artifacts;
        let bytes = (versions.iter().map(weight).sum::<usize>() as u64).clamp(1, RECENT_BYTES / 2);
        let records = Arc::new(RepositoryRecords { generation, versions });
        self.recent.insert(name, (records.clone(), bytes));
        Some(records)
    }

    /// Stores records durably, each together with an earlier one of its version.
    pub(crate) async fn add(&self, records: Vec<NewRecord>) -> Result<(), KeepError> {
        let mut shelves = BTreeMap::<_, KeepRecord>::new();
        for (route, record) in records {
            let (Some(kind), own) = (route.preset(), &record.artifact) else { continue };
            let name =
                ArtifactName { repository: own.repository.clone(), ..ArtifactName::all(kind) };
            let shelf = shelves.entry(shelf_of(&name)).or_default();
            for tag in record.tags.keys() {
                for path in own.kind.rules().pointer_paths(&own.repository, tag) {
                    let pointer = ShelfPointer { root: record.root.clone(), tag: tag.clone() };
                    shelf.pointers.extend(
                        KeepablePath::below(&route, &path).map(|own| (own.stem(), pointer)),
                    );
                }
            }
            shelf.artifacts.push(record);
        }
        let changes = shelves.into_iter().map(|(name, added)| {
            let added = KeepRecord { name: name.clone(), ..added };
            (name, move |shelf: &mut KeepRecord| *shelf = added.clone().added_to(Some(shelf)))
        });
        self.change(changes.collect()).await
    }

    /// Changes each record of some repositories, and drops those for which their function returns `false`.
    pub(crate) async fn retain<F>(&self, edits: Vec<(ArtifactName, F)>) -> Result<(), KeepError>
    where
        F: Fn(&mut StoredRecord) -> bool + Send + Sync + 'static,
    {
        let changes = edits.into_iter().map(|(name, edit)| {
            (shelf_of(&name), move |shelf: &mut KeepRecord| shelf.artifacts.retain_mut(&edit))
        });
        self.change(changes.collect()).await
    }

    async fn change<F>(&self, changes: Vec<(String, F)>) -> Result<(), KeepError>
    where
        F: Fn(&mut KeepRecord) + Send + Sync + 'static,
    {
        if changes.is_empty() {
            return Ok(());
        }
        let change = |(name, edit): (String, F)| {
            let members = self.members.clone();
            detached(async move {
                let changed = members.agreed.change(&name, |earlier| {
                    let mut shelf = earlier.cloned().unwrap_or_default();
                    edit(&mut shelf);
                    shelf.tidied()
                });
                changed.await.map(drop).map_err(|error| members.explained(error))
            })
        };
        stream::iter(changes)
            .map(change)
            .buffer_unordered(CHANGES_AT_ONCE)
            .try_collect::<()>()
            .await?;
        self.members.settle(&[]).await;
        Ok(())
    }
}

fn shelf_of(name: &ArtifactName) -> String {
    let shelf = format!("{SHELF_PREFIX}{}:{}", name.kind.about().name, name.repository);
    if name.kind.ignores_case() { shelf.to_ascii_lowercase() } else { shelf }
}

fn weight(StoredRecord { artifact, .. }: &StoredRecord) -> usize {
    let values =
        serde_json::to_vec(&(&artifact.document, &artifact.referrers)).map_or(0, |json| json.len());
    VERSION_BYTES + artifact.files.len() * FILE_BYTES + values * VALUE_BYTES
}
