//! [`Ledger`]: applies changes, and answers questions.
use std::collections::BTreeMap;

use straightway_mirrors::record::RecordKind;

use crate::catalog::Catalog;
use crate::change::{Action, Change, Command, Expiry};
use crate::commands;
use crate::effects::Effects;
use crate::error::LedgerError;
use crate::names::{ItemId, LeaseId, LedgerId, MirrorId, RepositoryId, Text};
use crate::state::{Address, ChangeId, Content, HoldEnd, Item, Position, Snapshot, TagEntry};

/// Most commands that run at a time.
const MAX_LEASES: usize = 1024;
/// Most bytes of all staged commands.
const MAX_STAGED_BYTES: usize = 1 << 30;

/// What a site holds. Copies that apply the same changes in the same order are equal.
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

    /// Applies the next change. It takes time for the items that the change names, and not for the others, unless it is a merge.
    ///
    /// # Errors
    /// The change is refused, and has no effect and no number.
    pub fn apply(&mut self, Change { stamp, action }: Change) -> Result<Effects, LedgerError> {
        let mut change = ChangeId { number: self.number + 1, ledger: self.id() };
        match action {
            Action::BeginLease(keys) => self.begin_lease(keys, change.number)?,
            Action::RenewLease(lease, keys) => self.renew_lease(lease, keys, change.number)?,
            Action::EndLease(lease) => self.catalog.end_lease(lease),
            Action::Stage { lease, offset, json } => {
                self.stage(lease, offset, &json, change.number)?;
            }
            Action::Commit(lease, command) => {
                self.commit(command, lease, &mut change, stamp.time_ms)?;
            }
            Action::CommitStaged(lease) => {
                let command = serde_json::from_str(&self.catalog.lease(lease)?.staged);
                let command = command.map_err(|_| LedgerError::BadParts)?;
                self.commit(command, Some(lease), &mut change, stamp.time_ms)?;
            }
            Action::Branch(id) => {
                if id == self.id() || self.content().position.knows(id) {
                    return Err(LedgerError::KnownId);
                }
                self.branch(id);
                change.ledger = id;
            }
        }
        self.number = change.number;
        self.catalog.state.content.position.advance(change);
        Ok(self.catalog.finish_change(change.number))
    }

    fn begin_lease(&mut self, keys: BTreeMap<Text, u64>, number: u64) -> Result<(), LedgerError> {
        if self.catalog.state.leases.len() >= MAX_LEASES {
            let advice = "wait until other commands have ended";
            return Err(LedgerError::Limit { what: "leases", limit: MAX_LEASES, advice });
        }
        self.catalog.check_room(keys.len())?;
        self.catalog.extend_lease(LeaseId(number), keys, number);
        Ok(())
    }

    fn renew_lease(
        &mut self,
        id: LeaseId,
        keys: BTreeMap<Text, u64>,
        number: u64,
    ) -> Result<(), LedgerError> {
        let lease = self.catalog.lease(id)?;
        self.catalog
            .check_room(keys.keys().filter(|key| !lease.keys.contains_key(*key)).count())?;
        self.catalog.extend_lease(id, keys, number);
        Ok(())
    }

    fn stage(
        &mut self,
        id: LeaseId,
        offset: usize,
        json: &str,
        number: u64,
    ) -> Result<(), LedgerError> {
        let staged = &self.catalog.lease(id)?.staged;
        let is_repeated = staged.get(offset..).is_some_and(|rest| rest.starts_with(json));
        if !is_repeated && offset != staged.len() {
            return Err(LedgerError::BadParts);
        }
        let new_part = if is_repeated { "" } else { json };
        let all_staged: usize =
            self.catalog.state.leases.values().map(|lease| lease.staged.len()).sum();
        if all_staged + new_part.len() > MAX_STAGED_BYTES {
            let advice = "name fewer artifacts at a time";
            return Err(LedgerError::Limit {
                what: "bytes of unfinished commands",
                limit: MAX_STAGED_BYTES,
                advice,
            });
        }
        self.catalog.extend_lease(id, BTreeMap::new(), number).staged.push_str(new_part);
        Ok(())
    }

    /// A merge raises the number of its change above those that it brings.
    fn commit(
        &mut self,
        command: Command,
        lease: Option<LeaseId>,
        change: &mut ChangeId,
        time_ms: u64,
    ) -> Result<(), LedgerError> {
        commands::check(&self.catalog, &command, lease)?;
        if let Command::Merge(theirs) = &command {
            change.number = change.number.max(theirs.position.highest_number() + 1);
        }
        commands::run(&mut self.catalog, command, *change, time_ms);
        if let Some(lease) = lease {
            self.catalog.end_lease(lease);
        }
        Ok(())
    }

    /// The commands of the earlier ID run elsewhere or have ended, so their leases go.
    fn branch(&mut self, id: LedgerId) {
        self.catalog.state.id = id;
        for lease in self.catalog.state.leases.keys().copied().collect::<Vec<_>>() {
            self.catalog.end_lease(lease);
        }
    }
}

/// Questions.
impl Ledger {
    /// The ID under which it takes changes.
    pub fn id(&self) -> LedgerId {
        self.catalog.state.id
    }

    /// The number of its last change. Numbers only rise, but not always by one.
    pub fn number(&self) -> u64 {
        self.number
    }

    /// The changes that it has.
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

    /// Whether the service has admitted a login to a version, and has not refused it since.
    pub fn may_read(&self, version: &ItemId, login: &str) -> bool {
        self.item(version).is_some_and(|item| item.has_reader(login))
    }

    /// Each key that a hold or a lease protects from eviction, with its bytes.
    pub fn protected_keys(&self) -> impl Iterator<Item = (&Text, u64)> {
        self.catalog.indexes().keys.claims()
    }

    /// The mirrors that a route stands for. `routes` are all routes of its kind. There are several mirrors if merged ledgers had other
    /// keys for one route, and a name is an own one if it is so at any of them.
    pub fn mirrors_at<'a>(
        &'a self,
        kind: RecordKind,
        route: &'a Address,
        routes: &'a [Address],
    ) -> impl Iterator<Item = &'a MirrorId> {
        self.content().mirrors.keys().filter(move |mirror| {
            let addresses: Vec<_> = self.content().addresses(mirror).collect();
            mirror.kind == kind && route.is_route_of(&addresses, routes)
        })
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
