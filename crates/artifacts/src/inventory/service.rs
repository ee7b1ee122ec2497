//! [`Inventory`]: gathers the keys of all caches, and has the artifacts of each repository derived from them.
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use straightway_cache::Purge;
use straightway_mirrors::record::{ArtifactRecord, PackageLabels, StoredRecord};
use straightway_mirrors::{ArtifactName, Family, Preset};
use straightway_proxy::key::ResponseKey;
use straightway_proxy::probe::{
    CacheQuery, CacheQueryResponse, InventoryError, KeyForm, Probe, PullCoverage, PullStats,
    RepositoryKeys, StoredKey, address_of,
};
use straightway_proxy::route::KeyRouteResolver;
use straightway_proxy::{Route, pointer_rule};

use super::losses;
use super::reader_view::ReaderView;
use crate::hub::aliases::{AliasSearch, FoundAliases};
use crate::package::memory::WithdrawalMemory;
use crate::package::withdrawals::WithdrawalSearch;
use crate::stored::artifact::MIN_COMMIT_DIGITS;
use crate::stored::batch::{ProbeBatch, read_document};
use crate::stored::caches::SiteCaches;
use crate::stored::files::FileContent;
use crate::stored::repository::StoredRepository;
use crate::stored::tags::{self, ObservedTagTargets};
use crate::stored::{Artifact, Holdings};
use crate::{hub, image, package};

/// The number of repositories processed per batch, which bounds the file lists held in memory.
const REPOSITORIES_PER_BATCH: usize = 128;

/// The times of the last pulls in milliseconds since the Unix epoch, by repository and version.
pub(crate) type LastPulls = HashMap<(String, String), u64>;

/// A view of the artifacts in the caches of a node or cluster. All methods block, and none affects the eviction order.
#[derive(Clone, Copy)]
pub struct Inventory<'a> {
    pub(super) caches: &'a SiteCaches,
    pub(super) holdings: &'a dyn Holdings,
    withdrawals: WithdrawalSearch<'a>,
    /// The key prefixes to restrict the scan to. Empty means no restriction.
    pub(crate) prefixes: &'a [String],
    /// A filter that returns `true` for the names of the repositories to include.
    pub(crate) is_wanted: &'a dyn Fn(&str) -> bool,
    /// Limits the artifacts to those that one client may read.
    view: Option<&'a ReaderView>,
    skips_pulls: bool,
}

/// The size of the file that a cached URL maps to, and how much of the file is stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FileState {
    /// The file's length in bytes.
    pub len: u64,
    /// The number of the file's bytes that are stored.
    pub stored_bytes: u64,
}

impl<'a> Inventory<'a> {
    pub(crate) fn new(
        caches: &'a SiteCaches,
        holdings: &'a dyn Holdings,
        memory: &'a WithdrawalMemory,
    ) -> Self {
        let withdrawals = WithdrawalSearch::new(caches, holdings, memory);
        Self {
            caches,
            holdings,
            withdrawals,
            prefixes: &[],
            is_wanted: &|_| true,
            view: None,
            skips_pulls: false,
        }
    }

    pub(crate) fn seen_through(self, view: Option<&'a ReaderView>) -> Self {
        Self { view, ..self }
    }

    /// For a scan that reads no pulls. The members then need not send theirs, which are tens of megabytes with a full table.
    pub(super) fn without_pulls(self) -> Self {
        Self { skips_pulls: true, ..self }
    }

    /// Returns the distinct kinds of the node's mirrors.
    pub fn kinds(&self) -> Vec<&'static dyn Preset> {
        self.caches.local.routes().kinds()
    }

    /// Calls `visit` for each artifact that matches `name`, sorted by repository name. A repository's default version comes last.
    ///
    /// # Errors
    /// A cache cannot be read, or too many keys match the name.
    pub fn for_each_artifact(
        &self,
        name: &ArtifactName,
        mut visit: impl FnMut(Artifact),
    ) -> Result<(), InventoryError> {
        self.for_each_repository(name, &mut |_, versions| {
            versions
                .into_iter()
                .filter(|artifact| {
                    artifact.has_version(name.version.as_deref())
                        && (!artifact.is_attachment || name.version.is_some())
                })
                .for_each(&mut visit);
        })
    }

    /// Whether `keep_tags` has `tag` at any route that serves the records of `route`.
    pub(crate) fn keeps_tag(&self, route: &Route, tag: &str) -> bool {
        let routes = self.caches.local.routes().iter().filter(|it| it.shares_records_with(route));
        routes.filter_map(|it| it.settings.mirror.as_ref()).any(|it| it.retention.keeps(tag))
    }

    /// Calls `visit` for each artifact in the given `repositories` of the mirror kind `kind`.
    ///
    /// # Errors
    /// A cache cannot be read, or has too many keys of this kind.
    pub fn for_each_artifact_in(
        &self,
        kind: &'static dyn Preset,
        repositories: &HashSet<String>,
        visit: impl FnMut(Artifact),
    ) -> Result<(), InventoryError> {
        if repositories.is_empty() {
            return Ok(());
        }
        let is_wanted = |repository: &str| repositories.contains(repository);
        Inventory { is_wanted: &is_wanted, ..*self }
            .for_each_artifact(&ArtifactName::all(kind), visit)
    }

    /// Requests a kept artifact as a client would, and notes why that fails. A scan does so by itself only if a response is absent or
    /// health names the artifact.
    pub fn try_as_client(&self, artifact: &mut Artifact) {
        if artifact.lost_file_count() > 0 || artifact.has_lost_lists {
            return;
        }
        let absent_keys: Vec<_> = artifact.absent_keys.iter().map(|key| key.key.clone()).collect();
        // The record is the list that an export needs.
        let is_recorded_model =
            artifact.name.kind.family() == Family::Hub && !artifact.records.is_empty();
        match self.holdings.fault_of(artifact, &absent_keys) {
            Some(fault) if fault.may_be_loss() && !absent_keys.is_empty() && !is_recorded_model => {
                artifact.has_lost_lists = true;
            }
            // It may quote the rules or the paths of a mirror that the reader may not use.
            Some(_) if self.view.is_some() => {}
            fault => artifact.fault = fault,
        }
    }

    /// Notes which files of a version without a record are withdrawn. A scan does not do so by itself, because that reads pages.
    pub fn find_withdrawals(&self, artifact: &mut Artifact) {
        self.withdrawals.run(artifact);
    }

    pub(crate) fn find_aliases(
        &self,
        search: &AliasSearch,
    ) -> Result<FoundAliases, InventoryError> {
        let inventory = Inventory { prefixes: &search.prefixes, ..*self };
        search.run(inventory.repositories(&search.scope)?, self.caches)
    }

    /// Returns the paths of the stored [shared indexes](straightway_mirrors::PlainFiles::is_shared_index), by the root of their mirrors.
    pub(crate) fn shared_indexes(
        &self,
        kind: &'static dyn Preset,
    ) -> Result<HashMap<Option<String>, Vec<String>>, InventoryError> {
        let mirrors = self.repositories(&ArtifactName::shared_indexes(kind))?;
        let paths_of = |mirror: &StoredRepository| {
            let paths = mirror.keys.iter().map(|key| mirror.path_of(key));
            (mirror.route.root(), paths.collect())
        };
        Ok(mirrors.iter().map(paths_of).collect())
    }

    /// The soft purges for the indexes in which a new version of `name` would appear, if those belong to no name. Each covers what may change
    /// in a package's folder, or in a whole mirror, so that it takes one rule however many indexes and logins there are.
    pub(super) fn index_purges(&self, name: &ArtifactName) -> Result<Vec<Purge>, InventoryError> {
        let Some(files) = name.kind.family().plain_files() else { return Ok(Vec::new()) };
        let mut prefixes = BTreeSet::new();
        for repository in self.repositories(name)? {
            if files.has_rows() {
                prefixes.extend(repository.route.root());
                continue;
            }
            for key in &repository.keys {
                let folder = name.kind.package_folder(&key.place());
                prefixes.extend(folder.map(|folder| format!("{}{folder}", key.root())));
            }
        }
        Ok(prefixes.iter().map(|prefix| Purge::Prefix(pointer_rule(prefix))).collect())
    }

    /// Returns the text of the metadata document stored under `key`, if it exists and is at most 8 MiB long.
    ///
    /// # Errors
    /// A cache cannot be read.
    pub fn document(&self, key: &str) -> Result<Option<String>, InventoryError> {
        read_document(self.caches, key)
    }

    /// Looks up the file that each key maps to. The result is `None` for a key that is not a mirror's name entry (URL-to-file mapping).
    ///
    /// # Errors
    /// A cache cannot be read.
    pub fn file_states(&self, keys: &[String]) -> Result<Vec<Option<FileState>>, InventoryError> {
        let mut owners = KeyRouteResolver::new(self.caches.local.routes());
        let batch = ProbeBatch::default();
        let names = keys.iter().map(|key| {
            let owner = owners.of(&ResponseKey::parse(key))?;
            let name =
                StoredKey { key: key.clone(), base: owner.base, is_elsewhere: owner.is_elsewhere };
            Some((owner.route.preset()?, name)).filter(|(_, name)| name.form() == KeyForm::Name)
        });
        let file_state = async |name: Option<(&dyn Preset, StoredKey)>| {
            let (preset, name) = name?;
            let content =
                FileContent::from_probe(&batch.probe([Probe::Head(name.key.clone())]).await.pop()?);
            let len = content.len?;
            let blob_key = content.blob_key(preset, name.root());
            let body_probe = |stem: &str, etag| Probe::Body {
                stem: stem.to_owned(),
                etag,
                len: Some(len),
                is_named: true,
            };
            let probes = match &blob_key {
                Some(key) => vec![body_probe(key, None)],
                None => vec![body_probe(name.stem(), content.etag), body_probe(name.stem(), None)],
            };
            let stored_bytes =
                batch.probe(probes).await.iter().map(|result| result.stored_bytes).max()?;
            Some(FileState { len, stored_bytes })
        };
        batch.run(self.caches, names.map(&file_state))
    }

    /// Visits the repositories that a name selects, each with all its versions.
    #[inline(never)]
    pub(super) fn for_each_repository(
        &self,
        name: &ArtifactName,
        visit: &mut dyn FnMut(&StoredRepository, Vec<Artifact>),
    ) -> Result<(), InventoryError> {
        let mut repositories = self.repositories(name)?.into_iter();
        let batch = ProbeBatch::default();
        loop {
            let mut chunk: Vec<_> = repositories.by_ref().take(REPOSITORIES_PER_BATCH).collect();
            if chunk.is_empty() {
                return Ok(());
            }
            if self.view.is_some() {
                batch.run(
                    self.caches,
                    chunk.iter_mut().map(|it| ReaderView::drop_refusals(it, &batch)),
                )?;
            }
            for repository in &mut chunk {
                let exact_name = ArtifactName {
                    repository: repository.name.clone(),
                    is_beginning: false,
                    ..name.clone()
                };
                if let Some((records, root)) =
                    self.holdings.records(&exact_name).zip(repository.route.root())
                {
                    repository.records = records.for_root(&root).cloned().collect();
                }
                if let Some(view) = self.view {
                    view.narrow(repository);
                }
            }
            let version_lists = batch.run(
                self.caches,
                chunk.iter().map(|repository| list_versions(repository, &batch, self.caches)),
            )?;
            for (repository, mut versions) in chunk.iter().zip(version_lists) {
                for artifact in &mut versions {
                    self.move_to_serving_route(artifact);
                    self.move_to_storing_route(artifact);
                    if !artifact.absent_keys.is_empty() || self.holdings.is_reported(artifact) {
                        self.try_as_client(artifact);
                    }
                }
                if self.view.is_some() {
                    ReaderView::finish(repository, &mut versions);
                }
                visit(repository, versions);
            }
        }
    }

    /// The keys of an origin are attributed to its first mirror, which may not serve an own version. A backup that named that mirror
    /// would publish the version there.
    fn move_to_serving_route(&self, artifact: &mut Artifact) {
        let is_hidden =
            |record: &&ArtifactRecord| record.is_own && !artifact.route.shows_own(record);
        let Some(record) = artifact.records.iter().find(is_hidden) else { return };
        let mut routes = self.caches.local.routes().iter();
        if let Some(route) = routes
            .find(|route| route.shares_records_with(&artifact.route) && route.shows_own(record))
        {
            artifact.route = route.clone();
        }
    }

    /// Attributes packages that a later mirror of their origin has fetched with its credentials to that mirror, because only that one
    /// can read their rows and list them.
    fn move_to_storing_route(&self, artifact: &mut Artifact) {
        if !artifact.name.kind.family().is_package() {
            return;
        }
        let first = artifact.route.clone();
        let mut routes = self.caches.local.routes().iter().filter(|route| {
            !route.key_scope().is_empty()
                && route.shares_records_with(&first)
                && route.name() != first.name()
        });
        let is_moved = routes.any(|route| {
            artifact.route = route.clone();
            let mut stored = artifact
                .files
                .iter()
                .filter_map(|file| Some((&file.path, file.body_key.as_ref()?)))
                .peekable();
            stored.peek().is_some()
                && stored.all(|(path, key)| {
                    self.holdings.anonymous_keys(artifact, path, None).contains(key)
                })
        });
        if !is_moved {
            artifact.route = first;
        }
    }

    /// Returns the repositories that match `name` and have evictable entries in the caches. For packages, every response counts as an
    /// entry. For other artifacts, only URL-to-file mappings count. Reads only keys, not bodies.
    ///
    /// # Errors
    /// A cache cannot be read, or has too many keys below the name.
    pub fn evictable_repositories(
        &self,
        name: &ArtifactName,
    ) -> Result<HashSet<String>, InventoryError> {
        let mut names = HashSet::new();
        for response in self.caches.query_all(&self.without_pulls().keys_query(name, true))? {
            let CacheQueryResponse::Keys { repositories, .. } = response else { continue };
            names.extend(repositories.into_iter().map(|entry| entry.repository));
        }
        Ok(names)
    }

    /// Returns when each version of this kind was last pulled. Also returns, for each responding cache, the period during which it has
    /// tracked pulls.
    pub(crate) fn last_pulls(
        &self,
        kind: &'static dyn Preset,
    ) -> Result<(LastPulls, Vec<PullCoverage>), InventoryError> {
        let mut last_pulls = LastPulls::new();
        let mut coverages = Vec::new();
        for response in self.caches.query_all(&self.keys_query(&ArtifactName::all(kind), true))? {
            let CacheQueryResponse::Keys { pulls, coverage, .. } = response else { continue };
            coverages.push(coverage);
            for (repository, version, count) in pulls {
                let last_ms = last_pulls.entry((repository, version)).or_default();
                *last_ms = count.last_ms.unwrap_or_default().max(*last_ms);
            }
        }
        Ok((last_pulls, coverages))
    }

    /// Returns the pulls of the versions that match `name`, also of those that are no longer stored.
    ///
    /// # Errors
    /// A cache cannot be read.
    pub fn pulls_of(
        &self,
        name: &ArtifactName,
    ) -> Result<Vec<(ArtifactName, PullStats)>, InventoryError> {
        // A count does not say whether its pulls needed a login.
        if self.view.is_some() {
            return Ok(Vec::new());
        }
        let mut by_version = BTreeMap::<_, PullStats>::new();
        for response in self.caches.query_all(&self.keys_query(name, true))? {
            let CacheQueryResponse::Keys { pulls, .. } = response else { continue };
            for (repository, version, count) in pulls {
                let digits = version.rsplit(':').next().unwrap_or_default();
                let is_named = |wanted: &str| {
                    let wanted_digits = wanted.rsplit(':').next().unwrap_or_default();
                    wanted == version
                        || name.kind.family().has_hashed_versions()
                            && wanted_digits.len() >= MIN_COMMIT_DIGITS
                            && digits.starts_with(wanted_digits)
                };
                if name.version.as_deref().is_none_or(is_named) {
                    by_version.entry((repository, version)).or_default().add(&count);
                }
            }
        }
        let named = by_version.into_iter().map(|((repository, version), pulls)| {
            (ArtifactName { repository, version: Some(version), ..name.clone() }, pulls)
        });
        Ok(named.collect())
    }

    /// Whether any member has failed to respond so far, so that the results may be incomplete.
    pub fn lacks_member(&self) -> bool {
        !self.caches.missing_members().is_empty()
    }

    fn keys_query(&self, name: &ArtifactName, is_for_unkept_names: bool) -> CacheQuery {
        CacheQuery::Keys {
            kind: name.kind.about().name.to_owned(),
            repository: name.repository.clone(),
            is_beginning: name.is_beginning,
            prefixes: self.prefixes.to_vec(),
            is_for_unkept_names,
            skips_pulls: self.skips_pulls,
        }
    }

    pub(super) fn repositories(
        &self,
        name: &ArtifactName,
    ) -> Result<Vec<StoredRepository>, InventoryError> {
        let mut keys: BTreeMap<_, (Vec<StoredKey>, Vec<_>)> = BTreeMap::new();
        let mut pull_counts: HashMap<String, HashMap<String, PullStats>> = HashMap::new();
        for response in self.caches.query_all(&self.keys_query(name, false))? {
            let CacheQueryResponse::Keys { repositories, pulls, .. } = response else { continue };
            for RepositoryKeys { route, repository, keys: member_keys } in repositories {
                keys.entry((repository, route)).or_default().0.extend(member_keys);
            }
            for (repository, version, count) in pulls {
                pull_counts.entry(repository).or_default().entry(version).or_default().add(&count);
            }
        }
        let mut owners = KeyRouteResolver::new(self.caches.local.routes());
        let keeps = self
            .holdings
            .keeps(name)
            .into_iter()
            .flat_map(|keep| keep.split_by_repository(self.caches.local.routes(), &mut owners));
        for keep in keeps.filter(|keep| name.selects(&keep.repository)) {
            keys.entry((keep.repository.clone(), address_of(&keep.route)))
                .or_default()
                .1
                .push(keep);
        }
        // Use only the first mirror of each origin, because that origin's cache keys are attributed to it.
        let mut seen_roots = HashSet::new();
        let mirrors =
            self.caches.local.routes().iter().filter(|route| route.preset() == Some(name.kind));
        let mirrors: Vec<_> = mirrors.filter(|route| seen_roots.insert(route.root())).collect();
        for repository in self.holdings.recorded(name) {
            for route in &mirrors {
                keys.entry((repository.clone(), address_of(route))).or_default();
            }
        }
        keys.retain(|(repository, _), _| (self.is_wanted)(repository));
        let routes: HashMap<_, _> =
            self.caches.local.routes().iter().map(|route| (address_of(route), route)).collect();
        let repositories =
            keys.into_iter().filter_map(|((repository, route), (mut keys, keeps))| {
                let route = (*routes.get(&route)?).clone();
                keys.sort_unstable();
                keys.dedup();
                Some(StoredRepository {
                    max_len: self.caches.local.max_len(&route),
                    route,
                    preset: name.kind,
                    pulls: pull_counts.get(&repository).cloned().unwrap_or_default(),
                    name: repository,
                    keys,
                    keeps,
                    records: Vec::new(),
                })
            });
        Ok(repositories.collect())
    }
}

async fn list_versions(
    repository: &StoredRepository,
    batch: &ProbeBatch,
    caches: &SiteCaches,
) -> Vec<Artifact> {
    let (mut versions, branch_commits, sightings) = match repository.preset.family() {
        Family::Hub => hub::versions::list_versions(repository, batch).await,
        Family::Image => (
            image::versions::list_versions(repository, batch).await,
            BTreeMap::new(),
            ObservedTagTargets::default(),
        ),
        Family::Package(_) => (
            package::versions::list_versions(repository, batch).await,
            BTreeMap::new(),
            ObservedTagTargets::default(),
        ),
    };
    losses::add_lost(repository, batch, &mut versions, &branch_commits).await;
    tags::assign_fallbacks(
        repository,
        &mut versions,
        &branch_commits,
        &sightings,
        !caches.missing_members().is_empty(),
    );
    let with_tags = |StoredRecord { artifact, tags, .. }: &StoredRecord| ArtifactRecord {
        tags: tags.keys().cloned().collect(),
        ..artifact.clone()
    };
    let mut tagged_records: Vec<_> = repository.records.iter().map(with_tags).collect();
    PackageLabels::of(&repository.records).write_to(&mut tagged_records);
    let mut records: HashMap<_, Arc<Vec<_>>> = HashMap::new();
    for record in tagged_records {
        Arc::make_mut(records.entry(record.version.clone()).or_default()).push(record);
    }
    for version in &mut versions {
        version.records = version
            .revision
            .as_ref()
            .and_then(|revision| records.get(revision).cloned())
            .unwrap_or_default();
        let files = version.records.iter().flat_map(|record| &record.files);
        let withdrawn = files.filter(|file| file.is_withdrawn);
        version.withdrawn_files = withdrawn.map(|file| file.name.clone()).collect();
    }
    versions.sort_by_key(Artifact::is_default);
    versions
}
