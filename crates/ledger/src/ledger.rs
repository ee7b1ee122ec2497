//! [`Ledger`]: applies changes and answers queries.
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use crate::catalog::{Catalog, MAX_KEY_USES};
use crate::change::{Action, Change, Command, Expiry, HistoryNote, Precondition};
use crate::commands::{self, PruneObstacle};
use crate::effects::Effects;
use crate::error::LedgerError;
use crate::index::KeyUser;
use crate::names::{ItemId, LeaseId, LedgerId, MirrorId, RepositoryId, Text};
use crate::state::{
    ChangeId, ChangeTime, File, History, HoldEnd, Item, Lease, LedgerContent, MirrorAddress, Purge,
    Revocation, RouteEndpoints, RouteKeys, Snapshot, TagEntry, VersionVector, route_keys, stems_of,
};
use crate::tag_changes::TagChanges;

/// Maximum number of leases, and therefore of concurrently running commands.
const MAX_LEASES: usize = 1024;
/// A deterministic state machine that tracks artifact versions, their tags, and the holds and leases that protect their files. Replicas
/// that apply the same changes in the same order are equal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ledger {
    catalog: Catalog,
    /// The number of the last change.
    last_change_number: u64,
}

impl Ledger {
    /// Creates an empty ledger with the given ID.
    pub fn new(id: LedgerId) -> Self {
        Self::restore(Snapshot { id, content: LedgerContent::default(), leases: BTreeMap::new() })
    }

    /// Restores a ledger from a snapshot.
    pub fn restore(snapshot: Snapshot) -> Self {
        let last_change_number = snapshot.content.position.highest_number();
        Self { catalog: Catalog::new(snapshot), last_change_number }
    }

    /// Checks whether [`Self::apply`] would accept `action`, without applying it.
    ///
    /// # Errors
    /// Returns the error that [`Self::apply`] would return.
    pub fn check(&self, action: &Action) -> Result<(), LedgerError> {
        let key_count = |files: &[File]| files.iter().flat_map(File::keys).count();
        match action {
            Action::BeginLease(..) if self.catalog.state.leases.len() >= MAX_LEASES => {
                let advice = "wait until other commands have ended";
                Err(LedgerError::Limit { what: "leases", limit: MAX_LEASES, advice })
            }
            Action::BeginLease(_, files) => self.catalog.check_key_capacity(key_count(files)),
            Action::RenewLease(lease, _, files) => {
                self.catalog.lease(*lease)?;
                self.catalog.check_key_capacity(key_count(files))
            }
            Action::Commit(lease, command) => commands::check(&self.catalog, command, *lease),
            Action::Branch(id) if *id == self.id() || self.position().knows(*id) => {
                Err(LedgerError::DuplicateId)
            }
            Action::Branch(_) | Action::EndLease(_) => Ok(()),
        }
    }

    /// Checks the preconditions of a [`Command::Add`] whose additions are not known yet.
    ///
    /// # Errors
    /// [`LedgerError::Gone`] for the first one that is not met.
    pub fn check_preconditions(&self, preconditions: &[Precondition]) -> Result<(), LedgerError> {
        commands::check_preconditions(&self.catalog, preconditions)
    }

    /// Applies the next change. Except for a merge, the cost depends on the affected items rather than on the size of the ledger.
    ///
    /// # Errors
    /// The change is refused, and has no effect and no number.
    pub fn apply(&mut self, Change { stamp, action }: Change) -> Result<Effects, LedgerError> {
        self.check(&action)?;
        let mut change = ChangeId { number: self.last_change_number + 1, ledger: self.id() };
        match action {
            Action::BeginLease(phase, files) => self.catalog.extend_lease(
                LeaseId(change.number),
                phase,
                files,
                change,
                stamp.member,
            ),
            Action::RenewLease(lease, phase, files) => {
                self.catalog.extend_lease(lease, phase, files, change, stamp.member);
            }
            Action::EndLease(lease) => self.catalog.end_lease(lease),
            Action::Commit(lease, command) => {
                if let Command::Merge(joiner) = &command {
                    change.number = change.number.max(joiner.position.highest_number() + 1);
                }
                let report = commands::PendingHistoryEntry::begin(&self.catalog, &command, &stamp);
                commands::run(&mut self.catalog, command, change, stamp.time_ms);
                if let Some(report) = report {
                    report.finish(&mut self.catalog, stamp, change);
                }
                if let Some(lease) = lease {
                    self.catalog.end_lease(lease);
                }
            }
            Action::Branch(id) => {
                self.branch(id);
                change.ledger = id;
            }
        }
        self.last_change_number = change.number;
        Ok(self.catalog.finish_change(change))
    }

    /// Gives this copy of the ledger the new ID `id`, so that its future changes cannot be confused with another copy's. Also ends all
    /// leases. A lease belongs to a running command, and those commands have either ended or are using another copy.
    fn branch(&mut self, id: LedgerId) {
        self.catalog.state.id = id;
        for lease in self.catalog.state.leases.keys().copied().collect::<Vec<_>>() {
            self.catalog.end_lease(lease);
        }
    }
}

/// Methods that read the ledger without changing it.
impl Ledger {
    /// The ledger's current ID, under which new changes are recorded.
    pub fn id(&self) -> LedgerId {
        self.catalog.state.id
    }

    /// The number of the ledger's last change. Numbers only rise, but not always by one.
    pub fn last_change_number(&self) -> u64 {
        self.last_change_number
    }

    /// The version vector that says which changes this ledger has applied.
    pub fn position(&self) -> &VersionVector {
        &self.content().position
    }

    /// The ledger's complete persistent state.
    pub fn snapshot(&self) -> &Snapshot {
        &self.catalog.state
    }

    /// The part of the state that another ledger can [merge](Command::Merge).
    pub fn content(&self) -> &LedgerContent {
        &self.catalog.state.content
    }

    /// Looks up an item, which is an artifact version or a group of kept paths.
    pub fn item(&self, id: &ItemId) -> Option<&Item> {
        self.catalog.item(id)
    }

    /// All items, in order.
    pub fn items(&self) -> impl Iterator<Item = (&ItemId, &Item)> {
        self.content().items.iter()
    }

    /// Iterates in order over the items following `after`, or over all items if it is `None`. This lets a long scan unlock the ledger and
    /// resume later.
    pub fn items_after(
        &self,
        after: Option<&ItemId>,
    ) -> impl Iterator<Item = (&ItemId, &Item)> + use<'_> {
        self.content()
            .items
            .range((after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded))
    }

    /// Iterates in order over the items that are groups of kept paths rather than artifact versions.
    pub fn paths(&self) -> impl Iterator<Item = (&ItemId, &Item)> {
        self.content().items.range(ItemId::Paths(Text::default())..)
    }

    /// The mirrors that have versions, in order.
    pub fn mirrors(&self) -> impl Iterator<Item = &MirrorId> {
        let first_from = |start: Bound<ItemId>| {
            let (id, _) = self.content().items.range((start, Bound::Unbounded)).next()?;
            Some(&id.repository()?.mirror)
        };
        std::iter::successors(first_from(Bound::Unbounded), move |mirror| {
            let next_mirror =
                MirrorId { kind: mirror.kind.clone(), root: format!("{}\0", mirror.root).into() };
            first_from(Bound::Included(
                RepositoryId { mirror: next_mirror, name: Text::default() }.version(""),
            ))
        })
    }

    /// Iterates in order over the versions of all repositories on `first.mirror` whose name starts with `first.name`.
    pub fn versions_from(&self, first: RepositoryId) -> impl Iterator<Item = (&ItemId, &Item)> {
        self.content().items.range(first.version("")..).take_while(move |(id, _)| {
            id.repository().is_some_and(|repository| {
                repository.mirror == first.mirror && repository.name.starts_with(&*first.name)
            })
        })
    }

    /// The leases, by their IDs.
    pub fn leases(&self) -> &BTreeMap<LeaseId, Lease> {
        &self.catalog.state.leases
    }

    /// The number of items plus the number of entries in the cache key index.
    pub fn size(&self) -> usize {
        self.content().items.len() + self.catalog.indexes().keys.index.len()
    }

    /// The number of keys that count against the ledger's limit, and that limit.
    pub fn key_count(&self) -> (u64, u64) {
        (self.catalog.indexes().keys.index.len() as u64, MAX_KEY_USES as u64)
    }

    /// Estimates the size of a snapshot, in entries rather than bytes. Counts the items, the cache key index and the audit history.
    pub fn stored_size(&self) -> usize {
        self.size() + self.history().size()
    }

    /// Returns the audit history of recent changes.
    pub fn history(&self) -> &History {
        &self.content().history
    }

    /// Returns all versions of `repository`, including upstream versions hidden by a model imported from a folder under the same name.
    pub fn versions<'a>(
        &'a self,
        repository: &'a RepositoryId,
    ) -> impl Iterator<Item = (&'a ItemId, &'a Item)> {
        self.content().versions(repository)
    }

    /// The versions of a repository that sort from `first` through `last`, as text.
    pub fn versions_between<'a>(
        &'a self,
        repository: &RepositoryId,
        first: &str,
        last: &str,
    ) -> impl Iterator<Item = (&'a ItemId, &'a Item)> + use<'a> {
        let last = repository.version(last);
        self.content()
            .items
            .range(repository.version(first)..)
            .take_while(move |(id, _)| **id <= last)
    }

    /// The branches and tags of a repository.
    pub fn tags<'a>(&'a self, repository: &'a RepositoryId) -> impl Iterator<Item = &'a Text> {
        self.content()
            .tag_names(repository)
            .filter(|tag| self.tag(repository, tag).next().is_some())
    }

    /// Returns the versions that a branch or tag has pointed to, newest first. If the model was imported from a local folder, returns only
    /// the tag's newest imported version. Clients then never fall back to an upstream or outdated version.
    pub fn tag<'a>(
        &'a self,
        repository: &RepositoryId,
        tag: &str,
    ) -> impl Iterator<Item = &'a TagEntry> + use<'a> {
        self.catalog.tag_entries(&(repository.clone(), tag.into()))
    }

    /// The branches and tags that point to the version `id` now, without those of its signatures.
    pub fn tags_at<'a>(&'a self, id: &'a ItemId) -> impl Iterator<Item = &'a Text> {
        self.catalog.version_tags_at(id).map(|(_, tag)| tag)
    }

    /// The branches and tags that point to the version `id` or have done so, in order.
    pub fn tags_ever_at<'a>(&'a self, id: &ItemId) -> impl Iterator<Item = &'a Text> + use<'a> {
        self.catalog.indexes().tags_by_version.get(id).map(|(_, tag)| tag)
    }

    /// Whether `repository` has a version that was imported from a local folder. Such a repository is never requested upstream, until `rm`
    /// removes its last imported version.
    pub fn is_own_name(&self, repository: &RepositoryId) -> bool {
        self.catalog.is_own_name(repository)
    }

    /// Returns the versions whose repository is also known as `alias`, in the order in which they were recorded. Skips repositories that
    /// have a version imported from a local folder.
    pub fn versions_with_alias<'a>(
        &'a self,
        alias: &RepositoryId,
    ) -> impl Iterator<Item = &'a ItemId> + use<'a> {
        let versions = self.catalog.indexes().versions_by_alias.get(alias).map(|(_, id)| id);
        versions.filter(|id| id.repository().is_some_and(|name| !self.is_own_name(name)))
    }

    /// The names of the repositories, at any mirror, that have a version that was imported from a folder.
    pub fn own_names(&self) -> BTreeSet<Text> {
        self.catalog
            .indexes()
            .own_versions
            .keys()
            .map(|repository| repository.name.clone())
            .collect()
    }

    /// Whether any repository has a version that was imported from a folder.
    pub fn has_own_names(&self) -> bool {
        self.catalog.indexes().own_versions.len() > 0
    }

    /// Whether the response with the cache key `key` belongs to a file of any item or lease.
    pub fn uses(&self, key: &str) -> bool {
        self.catalog.indexes().keys.users(key).next().is_some()
    }

    /// Whether the response with the cache key `key` belongs to a file of a lease.
    pub fn is_leased(&self, key: &str) -> bool {
        self.catalog.indexes().keys.users(key).any(|user| user.lease().is_some())
    }

    /// Returns the files of all leases to which the response with the cache key `key` belongs.
    pub fn leased_files_of<'a>(&'a self, key: &'a str) -> impl Iterator<Item = &'a File> {
        let leases = self.leases().values();
        leases.flat_map(move |lease| stems_of(key).filter_map(|stem| lease.files.get(stem)))
    }

    /// Returns the items to which the response with the cache key `key` belongs.
    pub fn items_of<'a>(&'a self, key: &'a str) -> impl Iterator<Item = (&'a ItemId, &'a Item)> {
        self.catalog.indexes().keys.users(key).filter_map(|user| match user {
            KeyUser::Item(id) => Some((&**id, self.item(id)?)),
            KeyUser::Lease(_) => None,
        })
    }

    /// Returns the files of all items to which the response with the cache key `key` belongs.
    pub fn files_of<'a>(&'a self, key: &'a str) -> impl Iterator<Item = &'a File> {
        let items = self.items_of(key);
        items.flat_map(move |(_, item)| stems_of(key).flat_map(move |stem| item.files_at(stem)))
    }

    /// Returns a predicate that is true for a cache key that would be unused once `items` were removed.
    pub fn unused_without(&self, items: &[ItemId]) -> impl Fn(&str) -> bool + use<'_> {
        let removed_users: BTreeSet<_> = items.iter().map(KeyUser::item).collect();
        move |key: &str| {
            self.catalog.indexes().keys.users(key).all(|user| removed_users.contains(user))
        }
    }

    /// Returns the reason why a `prune` that started at `as_of` must not remove the version `id`, if any.
    pub fn prune_obstacle(&self, id: &ItemId, as_of: &VersionVector) -> Option<PruneObstacle> {
        commands::find_obstacle(&self.catalog, id, as_of)
    }

    /// As [`Self::prune_obstacle`], for a version whose tags [go with it](crate::Command::PruneWithTags).
    pub fn obstacle_beside_tags(
        &self,
        id: &ItemId,
        as_of: &VersionVector,
    ) -> Option<PruneObstacle> {
        commands::find_obstacle_beside_tags(&self.catalog, id, as_of)
    }

    /// When the version `id` last got a tag, which may have moved on since. A tag that was removed does not count.
    pub fn last_tagging(&self, id: &ItemId) -> Option<ChangeTime> {
        let ItemId::Version(_, version) = id else { return None };
        let tags = self.catalog.indexes().tags_by_version.get(id);
        tags.filter_map(|tag| self.content().tags.get(tag)?.last_move_to(version)).max()
    }

    /// Returns a key for each version of `repository` that sorts older versions first, as `(time, tie-breaker)`.
    ///
    /// The time is when the version was added, or when a tag last moved to it, as in a rollback. Among the versions of a single change,
    /// untagged ones come first, then the others in the order in which they were tagged.
    pub fn recency(&self, repository: &RepositoryId) -> BTreeMap<ItemId, (ChangeTime, usize)> {
        let mut sort_keys = BTreeMap::new();
        for (id, item) in self.versions(repository) {
            let tie_breaker = usize::from(self.catalog.version_tags_at(id).next().is_some());
            sort_keys.insert(id.clone(), (item.arrival().unwrap_or_default(), tie_breaker));
        }
        let content = self.content();
        for name in content.tag_names(repository) {
            let Some(tag) = content.tags.get(&(repository.clone(), name.clone())) else { continue };
            for (tie_breaker, (version, moment)) in tag.moves().enumerate() {
                let sort_key = sort_keys.entry(repository.version(version.clone())).or_default();
                *sort_key = (moment, tie_breaker).max(*sort_key);
            }
        }
        sort_keys
    }

    /// Returns the tags of models and images that an operator's `command` would move or remove now. Added versions need no files for that.
    /// The cost depends on the affected items and tags rather than on the size of the ledger.
    pub fn tag_changes(&self, command: &Command) -> TagChanges {
        commands::tag_changes(&self.catalog, command)
    }

    /// Prepares a `command` whose tags were only read from the mirror, after the change with the number `since`. Drops the tags that
    /// another command has overtaken, and those that it would not move, because another command may still move them before it commits.
    /// Returns the note that names the latter in the history.
    pub fn drop_stale_tags(&self, command: &mut Command, since: u64) -> HistoryNote {
        commands::drop_stale_tags(&self.catalog, command, since)
    }

    /// Whether a purge may change the ledger.
    pub fn is_touched_by(&self, purge: &Purge) -> bool {
        commands::may_affect_ledger(&self.catalog, purge)
    }

    /// Returns the sorted IDs of the items of which `purges` cover a file, other than the page of an own version.
    pub fn items_covered_by(&self, purges: impl IntoIterator<Item = Purge>) -> Vec<ItemId> {
        commands::covered_items(&self.catalog, purges).collect()
    }

    /// Whether `purge` may cover a response that belongs to an own version. For a key, the answer is exact.
    pub fn has_own_file_in(&self, purge: &Purge) -> bool {
        commands::covers_own_file(&self.catalog, purge)
    }

    /// Prepares a `command` that sets or releases holds at `time_ms`, so that it leaves each own version kept for as long as
    /// [its publisher](Item::is_published_by) has asked.
    pub fn spare_own_holds(&self, command: &mut Command, time_ms: u64) {
        commands::spare_own_holds(&self.catalog, command, time_ms);
    }

    /// Returns the credential revocations that a ledger copy at `position` has not yet applied.
    pub fn revocations_unknown_to(
        &self,
        position: &VersionVector,
    ) -> impl Iterator<Item = &Revocation> {
        self.content().revocations.unknown_to(position)
    }

    /// Returns the number of bytes reserved for `key`, or `None` if no hold or lease protects the key from eviction.
    pub fn claim(&self, key: &Text) -> Option<u64> {
        self.catalog.indexes().keys.claim(key)
    }

    /// Whether `key` belongs to a kept item. Temporary protection by a running command's lease does not count.
    pub fn is_held(&self, key: &Text) -> bool {
        self.catalog.indexes().keys.is_held(key)
    }

    /// Iterates over the cache keys that a hold or lease protects from eviction, each with its reserved bytes.
    pub fn protected_keys(&self) -> impl Iterator<Item = (&Text, u64)> {
        self.catalog.indexes().keys.claims()
    }

    /// Whether the ledger has a version from `mirror`, or any file under the mirror's cache key prefix.
    pub fn has_content_at(&self, mirror: &MirrorId) -> bool {
        let range_start = RepositoryId { mirror: mirror.clone(), name: Text::default() };
        self.versions_from(range_start).next().is_some()
            || self.is_touched_by(&Purge::Prefix(mirror.root.clone()))
    }

    /// The last recorded paths and origins of the mirror's routes, sorted.
    pub fn addresses(&self, mirror: &MirrorId) -> impl Iterator<Item = &MirrorAddress> {
        self.content().addresses(mirror)
    }

    /// Chooses the cache key prefixes for each of the `routes` of a mirror kind, so that a route still finds its content after its path or
    /// origin has changed.
    pub fn route_keys(&self, kind: &str, routes: &[RouteEndpoints]) -> Vec<RouteKeys> {
        let mirrors = self
            .content()
            .mirrors
            .keys()
            .filter(|mirror| *mirror.kind == *kind && self.has_content_at(mirror));
        let mirrors: Vec<_> =
            mirrors.map(|mirror| (&mirror.root, self.addresses(mirror).collect())).collect();
        route_keys(&mirrors, routes)
    }

    /// Whether anything can expire: a lease, or a hold with an expiry time.
    pub fn has_deadlines(&self) -> bool {
        !self.leases().is_empty() || self.catalog.indexes().items_by_hold_end.len() > 0
    }

    /// Returns the eviction protections that may be due to end: every lease, and each hold whose expiry time is at or before `time_ms`. The
    /// caller applies a grace period before ending them.
    pub(crate) fn expiry_candidates(&self, time_ms: u64) -> impl Iterator<Item = Expiry> {
        let hold_ends = self.catalog.indexes().items_by_hold_end.iter_from(&0);
        let holds = hold_ends.take_while(move |(end_ms, _)| **end_ms <= time_ms).flat_map(|(end_ms, id)| {
            let holds = self.item(id).into_iter().flat_map(Item::holds);
            let expired_holds = holds.filter(move |hold| matches!(hold.end, HoldEnd::At { time_ms, .. } if time_ms == *end_ms));
            expired_holds.map(|hold| Expiry::Hold(id.clone(), hold.clone()))
        });
        holds.chain(
            self.catalog.state.leases.iter().map(|(id, lease)| Expiry::Lease(*id, lease.renewal)),
        )
    }
}
