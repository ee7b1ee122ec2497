//! [`Keeps`]: makes, releases and lists keeps, on one node or in its whole cluster.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use straightway_cache::{CacheError, Purge};
use straightway_cluster::ClusterError;
use straightway_mirrors::ArtifactName;
use straightway_proxy::keep::StemContent;
use straightway_proxy::{Proxy, redacted};
use tokio::sync::Mutex;
use tokio::time::timeout;

use super::agreed::{AgreedKeeps, detached};
use super::losses::{KnownLosses, LostPath};
use super::members::KeepMembers;
use super::messages::{KeepError, KeepList, KeepLoss, KeepRequest, KeepSummary, ReplicaShortage};
use super::names::{KeptVersions, is_named, is_removed};
use super::record::{KeepRecord, PurgedStems};
use super::replicas::Replicator;
use super::resolve;
use super::shelves::Shelves;
use super::storage::KeepStorage;
use super::table::KeepTable;
use crate::cluster::ClusterLink;
use crate::inventory::Artifact;

/// Most paths of all keeps. Each takes about half a KiB of memory on every member.
const MAX_PATHS: usize = 500_000;
/// Longest `Host` (RFC 1035 §2.3.4), with its port.
const MAX_HOST_BYTES: usize = 260;
/// What the cache adds to the bytes of each stem, for its header and its part of the record.
const STEM_BYTES: u64 = 1536;
/// Records that one purge changes at a time.
const CHANGES_AT_ONCE: usize = 8;

/// How long a purge waits for records that this member has yet to read, and a start for the first survey.
const FOLLOW_TIMEOUT: Duration = Duration::from_secs(2);

/// The keeps of a node. Changes go on if their caller leaves.
#[derive(Debug)]
pub struct Keeps {
    pub(super) members: Arc<KeepMembers>,
    pub(crate) shelves: Shelves,
    /// Only in a cluster.
    pub(super) replicas: Option<Arc<Replicator>>,
    /// Held by a request from its check of the room until its keeps are made.
    making: Mutex<()>,
}

impl Keeps {
    /// The keeps in the cache. Outside a cluster, they decide at once which responses outlast missed purges.
    pub(crate) async fn open(
        storage: &KeepStorage,
        cluster: Option<&Arc<dyn ClusterLink>>,
    ) -> Result<Arc<Self>, CacheError> {
        let agreed = AgreedKeeps::new(KeepTable::load(storage.clone(), cluster.cloned()).await);
        if let Some(seen) = storage.responses.doubt().filter(|_| cluster.is_none()) {
            agreed.sort_out(&[]).await?;
            // A member that runs without its cluster has yet to learn what that has purged.
            if agreed.table.all().iter().all(|held| held.source.is_none()) {
                storage.responses.end_doubt(seen).await;
            }
        }
        let members =
            KeepMembers { agreed, proxy: OnceLock::new(), losses: KnownLosses::default() };
        let members = Arc::new(members);
        Ok(Arc::new(Self {
            shelves: Shelves::new(members.clone()),
            replicas: Replicator::start(&members).await,
            members,
            making: Mutex::default(),
        }))
    }

    /// The keeps that lack files, by name.
    pub fn losses(&self) -> Vec<KeepLoss> {
        let mut losses = self.members.losses.all();
        losses.retain(|loss| self.table().get(&loss.name).is_some());
        losses
    }

    /// The keeps that lack replicas, by name.
    pub fn shortages(&self) -> Vec<(String, ReplicaShortage)> {
        let all = self.replicas.as_ref().map(|own| own.shortages()).unwrap_or_default();
        all.iter()
            .filter(|(name, _)| self.table().get(name).is_some())
            .map(|(name, own)| (name.clone(), *own))
            .collect()
    }

    /// Has the other voters take over the kept files of a member that is to be removed. Takes as long as the copies do.
    ///
    /// # Errors
    /// It answers, and has files that the others could not take.
    pub async fn drain(&self, member: u64) -> Result<(), KeepError> {
        match &self.replicas {
            Some(replicas) => replicas.drain(member).await,
            None => Ok(()),
        }
    }

    /// Returns once this member has copied its share of the kept files, or has got no further for a minute. Cancel-safe.
    pub async fn fetch_share(&self) {
        if let Some(replicas) = &self.replicas {
            replicas.fetch_share().await;
        }
    }

    /// Waits a moment for the first search for lost files, so that a node does not begin with the wrong health.
    pub async fn first_survey(&self) {
        if self.records().next().is_some() {
            let mut own = self.members.losses.own.subscribe();
            drop(timeout(FOLLOW_TIMEOUT, own.wait_for(Option::is_some)).await);
        }
    }

    /// Called once the node has routes.
    pub(crate) fn use_proxy(&self, proxy: &Arc<Proxy>) {
        self.members.proxy.get_or_init(|| proxy.clone());
    }

    /// Makes all keeps of a request, or none. When this returns, they outlast a crash, and hold on all members that answer.
    pub(crate) async fn keep(
        self: &Arc<Self>,
        request: KeepRequest,
    ) -> Result<KeepList, KeepError> {
        let keeps = self.clone();
        detached(async move { keeps.make(request).await }).await
    }

    /// Ends the keeps of a version, of a name as it was typed, or of a path, and returns them.
    pub(crate) async fn release(self: &Arc<Self>, name: &str) -> Result<KeepList, KeepError> {
        let name = redacted(name).into_owned();
        self.release_where(move |record| is_named(record, &name)).await
    }

    /// Ends the keeps that the removal of a name ends, and returns them. `going` are the artifacts that it selects.
    pub(crate) async fn release_removed(
        self: &Arc<Self>,
        name: ArtifactName,
        going: Vec<Artifact>,
    ) -> Result<KeepList, KeepError> {
        self.release_where(move |record| is_removed(record, &name, &going)).await
    }

    /// The kept versions, for looking up many artifacts.
    pub fn versions(&self) -> KeptVersions {
        let mut versions = KeptVersions::default();
        versions.shortages = self.replicas.as_ref().map(|own| own.shortages()).unwrap_or_default();
        self.records().for_each(|record| versions.add(&record));
        versions
    }

    /// All keeps, by name.
    pub fn list(&self) -> KeepList {
        KeepList { keeps: self.records().map(|record| self.summary(&record)).collect() }
    }

    /// The keep with exactly this name.
    pub fn find(&self, name: &str) -> Option<KeepSummary> {
        self.table().get(name).map(|held| self.summary(&held.record))
    }

    /// Drops the paths that these purges cover from their keeps, so that their space counts no more and the node does not fetch them again.
    pub(crate) async fn drop_purged(self: &Arc<Self>, purges: &[Purge]) -> Result<(), KeepError> {
        if self.table().cluster.as_ref().is_some_and(|cluster| cluster.may_serve()) {
            let keeps = self.clone();
            // A record that cannot be read now must not keep a purge from removing responses.
            let following = detached(async move { keeps.members.agreed.follow().await });
            drop(timeout(FOLLOW_TIMEOUT, following).await);
            if self.table().storage.responses.doubt().is_some() {
                // Its table is from before its absence, so a keep could go on vouching for the purged files.
                return Err(ClusterError::Busy { what: "the backlog of this member" }.into());
            }
        }
        let records: Vec<_> = self.table().all().into_iter().map(|held| held.record).collect();
        if records.is_empty() {
            return Ok(());
        }
        let mut purged = PurgedStems::default();
        for what in purges {
            purged.add(what);
            if let Purge::Tag(tag) = what {
                for key in self.members.tagged(tag).await {
                    purged.add(&Purge::Key(key));
                }
            }
        }
        let touched: Vec<_> =
            records.into_iter().filter(|own| own.is_touched_by(&purged)).collect();
        let keeps = self.clone();
        detached(async move { keeps.change_all(&touched, |record| record.without(&purged)).await })
            .await
    }

    /// `None`: the node has no routes.
    pub(crate) fn proxy(&self) -> Option<&Arc<Proxy>> {
        self.members.proxy.get()
    }

    /// `None`: the node is in no cluster.
    pub(crate) fn cluster(&self) -> Option<&Arc<dyn ClusterLink>> {
        self.table().cluster.as_ref()
    }

    pub(crate) fn storage(&self) -> &KeepStorage {
        &self.table().storage
    }

    /// What any member has under each stem.
    pub(crate) async fn contents(&self, stems: &[String]) -> Vec<StemContent> {
        self.members.contents(stems).await
    }

    /// Whether this node is the one of its cluster that does a chore, and is up to date.
    pub(crate) fn has_chore(&self, chore: &str) -> bool {
        let table = self.table();
        table.owner(chore).is_none()
            && table.cluster.as_ref().is_none_or(|cluster| cluster.may_serve())
            && table.storage.responses.doubt().is_none()
    }

    pub(super) fn table(&self) -> &KeepTable {
        &self.members.agreed.table
    }

    pub(crate) fn has_cluster(&self) -> bool {
        self.replicas.is_some()
    }

    /// Those of the paths that this node lacks which the other members lack too.
    pub(super) async fn lost_everywhere<'a>(
        &self,
        lacking: Vec<LostPath<'a>>,
    ) -> Vec<LostPath<'a>> {
        let Some(replicas) = &self.replicas else { return lacking };
        let stems: Vec<_> = lacking.iter().map(|path| path.wanted().0.to_owned()).collect();
        let mut lost = Vec::new();
        for (path, found) in lacking.into_iter().zip(self.members.contents(&stems).await) {
            if found.part < path.wanted().1
                || found.is_striped && replicas.lacks_slices(path.wanted().0).await
            {
                lost.push(path);
            }
        }
        lost
    }

    fn summary(&self, record: &KeepRecord) -> KeepSummary {
        let shortage =
            self.replicas.as_ref().and_then(|own| own.shortages().get(&record.name).copied());
        KeepSummary { shortage, ..record.summary() }
    }

    fn records(&self) -> impl Iterator<Item = Arc<KeepRecord>> {
        self.table().all().into_iter().map(|held| held.record).filter(|record| !record.is_shelf())
    }

    async fn release_where(
        self: &Arc<Self>,
        ends: impl Fn(&KeepRecord) -> bool + Send + Sync + 'static,
    ) -> Result<KeepList, KeepError> {
        let keeps = self.clone();
        detached(async move {
            keeps.members.catch_up().await;
            let ending: Vec<_> = keeps.records().filter(|record| ends(record)).collect();
            keeps.change_all(&ending, |_| None).await?;
            Ok(KeepList { keeps: ending.iter().map(|record| record.summary()).collect() })
        })
        .await
    }

    async fn make(&self, request: KeepRequest) -> Result<KeepList, KeepError> {
        let KeepRequest { host, keeps } = request;
        if host.len() > MAX_HOST_BYTES {
            return Err(KeepError::Invalid("host is no host; give a name and a port".to_owned()));
        }
        let routes =
            self.members.proxy.get().map(|proxy| proxy.routes.load_full()).unwrap_or_default();
        self.members.wait_for_stores().await;
        let turn = self.making.lock().await;
        let mut records = Vec::new();
        for wanted in keeps {
            records.push(resolve::record(&self.members, &routes, &host, wanted).await?);
        }
        self.share_generations(&mut records);
        self.check_room(&records).await?;
        let mut earlier = Vec::new();
        let made = self.put_all(&records, &mut earlier).await;
        if made.is_err() {
            for (name, record) in earlier.into_iter().rev() {
                let restored = self.members.agreed.change(&name, |_| record.as_deref().cloned());
                if let Err(error) = restored.await {
                    tracing::warn!(name, %error, "a keep of a refused request stays; release it");
                }
            }
            self.members.settle(&[]).await;
        }
        made?;
        drop(turn);
        let names: Vec<_> = records.into_iter().map(|own| own.name).collect();
        let unconfirmed = async { self.replicas.as_ref()?.replicate(&names).await }.await;
        let made = names.iter().filter_map(|name| self.find(name));
        Ok(KeepList {
            keeps: made
                .map(|own| KeepSummary { shortage: unconfirmed.or(own.shortage), ..own })
                .collect(),
        })
    }

    /// A path that another keep has stays in its generation, so that it is still spared when that keep has ended.
    fn share_generations(&self, records: &mut [KeepRecord]) {
        let others: Vec<_> = self.records().collect();
        let known: HashMap<_, _> = others.iter().flat_map(|other| &other.paths).collect();
        for (stem, own) in records.iter_mut().flat_map(|record| &mut record.paths) {
            if let Some(earlier) = known.get(stem) {
                own.continue_from(earlier);
            }
        }
    }

    /// Notes the records that it replaces in `earlier`.
    async fn put_all(
        &self,
        records: &[KeepRecord],
        earlier: &mut Vec<(String, Option<Arc<KeepRecord>>)>,
    ) -> Result<(), KeepError> {
        for record in records {
            let changed =
                self.members.agreed.change(&record.name, |old| Some(record.clone().added_to(old)));
            let replaced = changed.await.map_err(|error| self.members.explained(error))?;
            earlier.push((record.name.clone(), replaced));
        }
        let names: Vec<_> = records.iter().map(|record| record.name.clone()).collect();
        self.members.settle(&names).await.map_or(Ok(()), |refusal| Err(KeepError::NoRoom(refusal)))
    }

    /// Refuses records that do not fit together, so that the refusal names a size for all of them.
    async fn check_room(&self, records: &[KeepRecord]) -> Result<(), KeepError> {
        let before: Vec<_> = self.records().collect();
        let mut after: HashMap<_, _> = before.iter().map(|old| (&old.name, old.clone())).collect();
        for new in records {
            let merged = new.clone().added_to(after.get(&new.name).map(|old| &**old));
            after.insert(&new.name, Arc::new(merged));
        }
        if after.values().map(|record| record.paths.len()).sum::<usize>() > MAX_PATHS {
            return Err(KeepError::NoRoom(format!(
                "all keeps together may have {MAX_PATHS} paths; release other keeps, or keep fewer files"
            )));
        }
        if let Some(replicas) = &self.replicas {
            let shelves = || {
                self.table().all().into_iter().map(|held| held.record).filter(|own| own.is_shelf())
            };
            let (after, before) = (
                shelves().chain(after.into_values()).collect(),
                shelves().chain(before.iter().cloned()).collect(),
            );
            return replicas.check_room(before, after).await;
        }
        let further = claim(after.values()).saturating_sub(claim(before.iter()));
        self.members.lack_of_room(further).await.map_or(Ok(()), |why| Err(KeepError::NoRoom(why)))
    }

    /// Returns once all members that answer have the changes.
    async fn change_all(
        &self,
        records: &[Arc<KeepRecord>],
        edit: impl Fn(&KeepRecord) -> Option<KeepRecord> + Sync,
    ) -> Result<(), KeepError> {
        if records.is_empty() {
            return Ok(());
        }
        let changes: Vec<_> = (records.iter())
            .map(|record| self.members.agreed.change(&record.name, |now| now.and_then(&edit)))
            .collect();
        stream::iter(changes).buffer_unordered(CHANGES_AT_ONCE).try_collect::<Vec<_>>().await?;
        self.members.settle(&[]).await;
        Ok(())
    }
}

/// The bytes that records claim. A stem that several have counts once.
fn claim<'a>(records: impl Iterator<Item = &'a Arc<KeepRecord>>) -> u64 {
    let mut stems = HashMap::<_, u64>::new();
    for (stem, bytes, _) in records.flat_map(|record| record.stems()) {
        let known = stems.entry(stem).or_default();
        *known = bytes.max(*known);
    }
    stems.into_values().map(|bytes| bytes.saturating_add(STEM_BYTES)).fold(0, u64::saturating_add)
}
