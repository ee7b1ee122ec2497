//! [`Ledger`]: applies changes, and answers questions.
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use crate::catalog::Catalog;
use crate::change::{Action, Change, Command, Expiry};
use crate::commands::{self, PruneObstacle};
use crate::effects::Effects;
use crate::error::LedgerError;
use crate::index::KeyUser;
use crate::names::{ItemId, LeaseId, LedgerId, MirrorId, RepositoryId, Text};
use crate::state::{
    Address, ChangeId, Content, File, History, HoldEnd, Item, Lease, Moment, Position, Purge,
    Revocation, RouteEnds, RouteKeys, Snapshot, TagEntry, route_keys,
};

/// Most commands that run at a time.
const MAX_LEASES: usize = 1024;
/// The versions, tags, holds and leases of a site. Copies that apply the same changes in the same order are equal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ledger {
    catalog: Catalog,
    /// The number of the last change.
    number: u64,
}

impl Ledger {
    /// An empty ledger.
    pub fn new(id: LedgerId) -> Self {
        Self::restore(Snapshot { id, content: Content::default(), leases: BTreeMap::new() })
    }

    /// The ledger of which a snapshot was taken.
    pub fn restore(snapshot: Snapshot) -> Self {
        let number = snapshot.content.position.highest_number();
        Self { catalog: Catalog::new(snapshot), number }
    }

    /// Whether [`Self::apply`] would take an action now.
    ///
    /// # Errors
    /// The refusal.
    pub fn check(&self, action: &Action) -> Result<(), LedgerError> {
        let key_count = |files: &[File]| files.iter().flat_map(File::keys).count();
        match action {
            Action::BeginLease(..) if self.catalog.state.leases.len() >= MAX_LEASES => {
                let advice = "wait until other commands have ended";
                Err(LedgerError::Limit { what: "leases", limit: MAX_LEASES, advice })
            }
            Action::BeginLease(_, files) => self.catalog.check_room(key_count(files)),
            Action::RenewLease(lease, _, files) => {
                self.catalog.lease(*lease)?;
                self.catalog.check_room(key_count(files))
            }
            Action::Commit(lease, command) => commands::check(&self.catalog, command, *lease),
            Action::Branch(id) if *id == self.id() || self.position().knows(*id) => {
                Err(LedgerError::KnownId)
            }
            Action::Branch(_) | Action::EndLease(_) => Ok(()),
        }
    }

    /// Applies the next change. It takes time for the items that the change names, and not for the others, unless it is a merge.
    ///
    /// # Errors
    /// The change is refused, and has no effect and no number.
    pub fn apply(&mut self, Change { stamp, action }: Change) -> Result<Effects, LedgerError> {
        self.check(&action)?;
        let mut change = ChangeId { number: self.number + 1, ledger: self.id() };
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
                if let Command::Merge(theirs) = &command {
                    change.number = change.number.max(theirs.position.highest_number() + 1);
                }
                let report = commands::PendingReport::begin(&self.catalog, &command, &stamp);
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
        self.number = change.number;
        self.catalog.state.content.position.advance(change);
        Ok(self.catalog.finish_change(change.number))
    }

    /// Continues under a new ID. The commands of the earlier ID run elsewhere or have ended, so their leases go.
    fn branch(&mut self, id: LedgerId) {
        self.catalog.state.id = id;
        for lease in self.catalog.state.leases.keys().copied().collect::<Vec<_>>() {
            self.catalog.end_lease(lease);
        }
    }
}

/// Queries.
impl Ledger {
    /// The ID under which the ledger takes changes.
    pub fn id(&self) -> LedgerId {
        self.catalog.state.id
    }

    /// The number of the ledger's last change. Numbers only rise, but not always by one.
    pub fn number(&self) -> u64 {
        self.number
    }

    /// The changes that the ledger has.
    pub fn position(&self) -> &Position {
        &self.content().position
    }

    /// All that has to be stored.
    pub fn snapshot(&self) -> &Snapshot {
        &self.catalog.state
    }

    /// All that another ledger [merges](Command::Merge).
    pub fn content(&self) -> &Content {
        &self.catalog.state.content
    }

    /// A version, or some held paths.
    pub fn item(&self, id: &ItemId) -> Option<&Item> {
        self.catalog.item(id)
    }

    /// All items, in order.
    pub fn items(&self) -> impl Iterator<Item = (&ItemId, &Item)> {
        self.content().items.iter()
    }

    /// The items after one, or all of them, in order. A long walk can release the ledger in between.
    pub fn items_after(
        &self,
        after: Option<&ItemId>,
    ) -> impl Iterator<Item = (&ItemId, &Item)> + use<'_> {
        self.content()
            .items
            .range((after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded))
    }

    /// The items that are no versions, in order.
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
            let next =
                MirrorId { kind: mirror.kind.clone(), root: format!("{}\0", mirror.root).into() };
            first_from(Bound::Included(
                RepositoryId { mirror: next, name: Text::default() }.version(""),
            ))
        })
    }

    /// The versions of the repositories at a mirror whose names begin as that of `first` does, in order.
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

    /// The number of the ledger's items, and of the pairs of a key and its user.
    pub fn size(&self) -> usize {
        self.content().items.len() + self.catalog.indexes().keys.index.len()
    }

    /// As [`Self::size`], with the history. The length of a snapshot grows with that.
    pub fn stored_size(&self) -> usize {
        self.size() + self.history().size()
    }

    /// Who has changed what, and when.
    pub fn history(&self) -> &History {
        &self.content().history
    }

    /// The versions of a repository. Those of the service are among them, even if an own name hides them.
    pub fn versions<'a>(
        &'a self,
        repository: &'a RepositoryId,
    ) -> impl Iterator<Item = (&'a ItemId, &'a Item)> {
        self.content().versions(repository)
    }

    /// The branches and tags of a repository.
    pub fn tags<'a>(&'a self, repository: &'a RepositoryId) -> impl Iterator<Item = &'a Text> {
        self.content()
            .tag_names(repository)
            .filter(|tag| self.tag(repository, tag).next().is_some())
    }

    /// The versions that a branch or tag has named, the newest first. For an own name it is only the newest own one.
    pub fn tag<'a>(
        &'a self,
        repository: &RepositoryId,
        tag: &str,
    ) -> impl Iterator<Item = &'a TagEntry> + use<'a> {
        self.catalog.tag_entries(&(repository.clone(), tag.into()))
    }

    /// Whether the service must never be asked for a repository. Only `rm` of its last own version ends that.
    pub fn is_own_name(&self, repository: &RepositoryId) -> bool {
        self.catalog.is_own_name(repository)
    }

    /// The versions with this alias, in the order of their recording. An own name hides the aliases of the service's versions.
    pub fn versions_with_alias<'a>(
        &'a self,
        alias: &RepositoryId,
    ) -> impl Iterator<Item = &'a ItemId> + use<'a> {
        let versions = self.catalog.indexes().versions_by_alias.get(alias).map(|(_, id)| id);
        versions.filter(|id| id.repository().is_some_and(|name| !self.is_own_name(name)))
    }

    /// Whether any name is an own one.
    pub fn has_own_names(&self) -> bool {
        self.catalog.indexes().own_versions.len() > 0
    }

    /// Whether an item or a lease has a file that covers the key of a response.
    pub fn uses(&self, key: &str) -> bool {
        self.catalog.indexes().keys.users(key).next().is_some()
    }

    /// A test for the keys that nothing would use without these items.
    pub fn unused_without(&self, items: &[ItemId]) -> impl Fn(&str) -> bool + use<'_> {
        let going: BTreeSet<_> = items.iter().map(KeyUser::item).collect();
        move |key: &str| self.catalog.indexes().keys.users(key).all(|user| going.contains(user))
    }

    /// Why a `prune` that has begun at `as_of` must leave a version.
    pub fn prune_obstacle(&self, id: &ItemId, as_of: &Position) -> Option<PruneObstacle> {
        commands::obstacle(&self.catalog, id, as_of)
    }

    /// For each version of a repository, its arrival or the last move of a tag to it, as by a rollback. The second value orders the
    /// versions that one change has given the same tag, and puts a tagged version after the untagged ones that have come with it.
    pub fn recency(&self, repository: &RepositoryId) -> BTreeMap<ItemId, (Moment, usize)> {
        let mut latest = BTreeMap::new();
        for (id, item) in self.versions(repository) {
            let place = usize::from(self.catalog.tags_at(id).next().is_some());
            latest.insert(id.clone(), (item.arrival().unwrap_or_default(), place));
        }
        let content = self.content();
        for name in content.tag_names(repository) {
            let Some(tag) = content.tags.get(&(repository.clone(), name.clone())) else { continue };
            for (place, (version, moment)) in tag.moves().enumerate() {
                let known = latest.entry(repository.version(version.clone())).or_default();
                *known = (moment, place).max(*known);
            }
        }
        latest
    }

    /// Whether a purge may change the ledger.
    pub fn is_touched_by(&self, purge: &Purge) -> bool {
        commands::is_touched(&self.catalog, purge)
    }

    /// The items from which these purges would take a file, in order.
    pub fn items_purged_by(&self, purges: impl IntoIterator<Item = Purge>) -> Vec<ItemId> {
        commands::purged_items(&self.catalog, purges).collect()
    }

    /// The revocations that another copy has missed.
    pub fn revocations_unknown_to(&self, copy: &Position) -> impl Iterator<Item = &Revocation> {
        self.content().revocations.unknown_to(copy)
    }

    /// The bytes that holds and leases protect under a key. `None`: it may be evicted.
    pub fn claim(&self, key: &Text) -> Option<u64> {
        self.catalog.indexes().keys.claim(key)
    }

    /// Whether a hold protects a key, and not only a lease.
    pub fn is_held(&self, key: &Text) -> bool {
        self.catalog.indexes().keys.is_held(key)
    }

    /// Each key that a hold or a lease protects from eviction, with its bytes.
    pub fn protected_keys(&self) -> impl Iterator<Item = (&Text, u64)> {
        self.catalog.indexes().keys.claims()
    }

    /// Whether the ledger has a version of a mirror, or a file whose key begins as those of the mirror do.
    pub fn has_content_at(&self, mirror: &MirrorId) -> bool {
        let first = RepositoryId { mirror: mirror.clone(), name: Text::default() };
        self.versions_from(first).next().is_some()
            || self.is_touched_by(&Purge::Prefix(mirror.root.clone()))
    }

    /// Where the routes of a mirror were last, in order.
    pub fn addresses(&self, mirror: &MirrorId) -> impl Iterator<Item = &Address> {
        self.content().addresses(mirror)
    }

    /// For each route of one kind, how its keys are made, so that it finds what it has stored under another path or origin.
    pub fn route_keys(&self, kind: &str, routes: &[RouteEnds]) -> Vec<RouteKeys> {
        let mirrors = self
            .content()
            .mirrors
            .keys()
            .filter(|mirror| *mirror.kind == *kind && self.has_content_at(mirror));
        let mirrors: Vec<_> =
            mirrors.map(|mirror| (&mirror.root, self.addresses(mirror).collect())).collect();
        route_keys(&mirrors, routes)
    }

    /// Whether the ledger has a lease, or a hold with an end.
    pub fn has_deadlines(&self) -> bool {
        !self.leases().is_empty() || self.catalog.indexes().items_by_hold_end.len() > 0
    }

    /// All leases, and the holds whose end is before a time.
    pub(crate) fn may_expire(&self, time_ms: u64) -> impl Iterator<Item = Expiry> {
        let ends = self.catalog.indexes().items_by_hold_end.from(&0);
        let holds = ends.take_while(move |(end_ms, _)| **end_ms <= time_ms).flat_map(|(end_ms, id)| {
            let holds = self.item(id).into_iter().flat_map(Item::holds);
            let ending = holds.filter(move |hold| matches!(hold.end, HoldEnd::At { time_ms, .. } if time_ms == *end_ms));
            ending.map(|hold| Expiry::Hold(id.clone(), hold.clone()))
        });
        holds.chain(
            self.catalog.state.leases.iter().map(|(id, lease)| Expiry::Lease(*id, lease.renewal)),
        )
    }
}
