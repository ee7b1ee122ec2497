//! The catalogue's deterministic state machine. It uses no clock, randomness or files, and iterates only over ordered collections, so two
//! nodes that apply the same commands have byte-identical states.
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use super::archive::ArchivedObjectId;
use super::changes::{CommandEffects, RemainingWork};
use super::entry::ObjectEntry;
use super::index::EntryIndex;
use super::limits;
use super::op::{
    ArchivedCommand, ArchivedCondition, ArchivedHolders, ArchivedOp, ArchivedPurge, ArchivedPut,
    ArchivedRemove, PurgeScope, RequestId,
};
use super::outcome::{Event, Outcome, Refusal};
use super::records::{Member, Ticket};
use super::requests::{RequestOutcomes, RequestState};
use crate::error::ClusterError;
use crate::ids::{ClusterId, ObjectId, RaftId};

/// Number of entries that a long-running command changes before it releases the lock for readers.
const ENTRIES_PER_BATCH: usize = 256;

/// A position in the Raft log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct Mark {
    /// Index of the entry.
    pub index: u64,
    /// The entry's term.
    pub term: u64,
}

/// Catalogue-wide metadata, such as the applied log index and the Raft configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct CatalogueMeta {
    pub(super) cluster: Option<ClusterId>,
    pub(super) applied: Mark,
    /// Encoded Raft configuration.
    pub(super) conf_state: Bytes,
    /// The ID to assign to the next member that joins.
    pub(super) next_member_id: RaftId,
}

impl Default for CatalogueMeta {
    fn default() -> Self {
        Self {
            cluster: None,
            applied: Mark::default(),
            conf_state: Bytes::new(),
            next_member_id: 1,
        }
    }
}

/// The provisional result of a command, passed from `start_command` to `finish_command`.
#[derive(Debug)]
pub(super) struct StartedCommand {
    pub(super) request: RequestId,
    /// Whether the request had already been applied, so that the command was skipped.
    pub(super) is_duplicate: bool,
    /// Whether to record the command's outcome for duplicate detection.
    should_record: bool,
    outcome: Outcome,
}

/// The whole state of the catalogue, in memory.
#[derive(Debug, Default)]
pub(super) struct CatalogueState {
    pub(super) meta: CatalogueMeta,
    pub(super) index: EntryIndex,
    pub(super) members: BTreeMap<RaftId, Arc<Member>>,
    pub(super) tickets: BTreeMap<[u8; 32], Ticket>,
    pub(super) requests: RequestOutcomes,
}

impl CatalogueState {
    /// Starts applying the command at log index `index`, unless it is a duplicate or is refused. Call [`Self::continue_command`] while
    /// `effects.remaining_work` holds unfinished work, then call [`Self::finish_command`].
    pub(super) fn start_command(
        &mut self,
        index: u64,
        command: &ArchivedCommand,
        effects: &mut CommandEffects<'_>,
    ) -> StartedCommand {
        let request = command.request.get();
        let known = if self.members.contains_key(&request.node) {
            self.requests.look_up(request)
        } else {
            RequestState::Refused(Refusal::NotAMember)
        };
        let (known, outcome) = match known {
            RequestState::Answered(outcome) => {
                return StartedCommand {
                    request,
                    is_duplicate: true,
                    should_record: false,
                    outcome,
                };
            }
            RequestState::Refused(refusal) => (true, Outcome::Refused(refusal)),
            RequestState::New if limits::check(command).is_err() => {
                (false, Outcome::Refused(Refusal::Limit))
            }
            RequestState::New => (false, self.apply_op(index, &command.op, effects)),
        };
        if matches!(outcome, Outcome::Failed | Outcome::Refused(_))
            && let ArchivedOp::Put(put) = &command.op
        {
            // The put failed, so its bytes can be deleted.
            self.delete_if_unreferenced(ArchivedObjectId::get(&put.object), effects);
        }
        StartedCommand { request, is_duplicate: false, should_record: !known, outcome }
    }

    /// Finishes a fully executed command, and records its outcome to detect duplicates.
    pub(super) fn finish_command(
        &mut self,
        execution: &StartedCommand,
        effects: &mut CommandEffects<'_>,
    ) -> Outcome {
        let StartedCommand { request, should_record, mut outcome, .. } = *execution;
        if let Outcome::Purged(count) = &mut outcome {
            *count += effects.purged_count;
            for event in &mut effects.events {
                if let Event::Purged { count: event_count, .. } = event {
                    *event_count = *count;
                }
            }
        }
        // Do not record the outcome if the sender has just removed itself from the cluster, because outcomes are kept only for members.
        if should_record && self.members.contains_key(&request.node) {
            self.requests.record(request, outcome, effects.changes);
        }
        outcome
    }

    /// Stores the Raft configuration.
    pub(super) fn set_conf_state(&mut self, encoded: &[u8]) -> Result<(), ClusterError> {
        if encoded.len() > limits::CONF_STATE {
            return Err(ClusterError::Invalid {
                what: "a Raft configuration",
                reason: format!(
                    "it has {} bytes, {} are allowed",
                    encoded.len(),
                    limits::CONF_STATE
                ),
            });
        }
        self.meta.conf_state = Bytes::copy_from_slice(encoded);
        Ok(())
    }

    fn apply_op(
        &mut self,
        index: u64,
        op: &ArchivedOp,
        effects: &mut CommandEffects<'_>,
    ) -> Outcome {
        match op {
            ArchivedOp::Noop => Outcome::Done,
            ArchivedOp::Put(put) => self.put(index, put, effects),
            ArchivedOp::Remove(remove) => self.remove(remove, effects),
            ArchivedOp::Purge(purge) => self.purge(purge, effects),
            ArchivedOp::Holders(holders) => self.change_holders(holders, effects),
            ArchivedOp::Expire(expire) => {
                let objects = expire.objects.iter().map(ArchivedObjectId::get);
                self.expire(expire.now_ms.to_native(), objects, effects)
            }
            ArchivedOp::TicketIssued(ticket) => self.issue_ticket(ticket, effects),
            ArchivedOp::Join(join) => self.join(index, join, effects),
            ArchivedOp::MemberChanged(change) => self.change_member(change, effects),
            ArchivedOp::Forget(forget) => self.forget_member(forget.id.to_native(), effects),
        }
    }

    /// Evaluates a precondition for `key`. Returns `(an unexpired object exists, condition is met)`.
    fn evaluate_condition(
        &self,
        key: &str,
        condition: &ArchivedCondition,
        now_ms: u64,
    ) -> (bool, bool) {
        let live_entry = self.index.get(key).filter(|entry| entry.live(now_ms));
        let is_met = match condition {
            ArchivedCondition::Any => true,
            ArchivedCondition::Absent => live_entry.is_none(),
            ArchivedCondition::Present => live_entry.is_some(),
            ArchivedCondition::Digest(digest) => {
                live_entry.is_some_and(|entry| entry.digest == *digest)
            }
            ArchivedCondition::Version(index) => {
                live_entry.is_some_and(|entry| entry.index == index.to_native())
            }
        };
        (live_entry.is_some(), is_met)
    }

    fn put(&mut self, index: u64, put: &ArchivedPut, effects: &mut CommandEffects<'_>) -> Outcome {
        let object = ArchivedObjectId::get(&put.object);
        if self.index.by_object(object).is_some_and(|entry| *entry.key != *put.key) {
            return Outcome::Refused(Refusal::ObjectInUse);
        }
        let mut holders: Vec<RaftId> = put
            .holders
            .iter()
            .map(|id| id.to_native())
            .filter(|id| self.members.contains_key(id))
            .collect();
        holders.sort_unstable();
        holders.dedup();
        if holders.is_empty() {
            return Outcome::Refused(Refusal::UnknownMember);
        }
        let (replaced, is_met) =
            self.evaluate_condition(&put.key, &put.condition, put.now_ms.to_native());
        if !is_met {
            return Outcome::Failed;
        }
        let old_entry = self.index.remove(&put.key);
        let entry = Arc::new(ObjectEntry {
            key: old_entry
                .as_ref()
                .map_or_else(|| put.key.as_str().into(), |old| Arc::clone(&old.key)),
            object,
            len: put.len.to_native(),
            digest: put.digest,
            content_type: self.index.intern(&put.content_type),
            content_encoding: self.index.intern(&put.content_encoding),
            tags: put.tags.iter().map(|tag| self.index.intern(tag)).collect(),
            expires_ms: put.expires_ms.to_native(),
            last_modified_ms: put.last_modified_ms.to_native(),
            holders: holders.into(),
            copies: put.copies,
            evicted: 0,
            index,
        });
        self.index.insert(Arc::clone(&entry));
        effects.changes.set_entry(&entry);
        if let Some(old_entry) = old_entry.filter(|old_entry| old_entry.object != object) {
            effects.objects_to_delete.push(old_entry.object);
        }
        effects.events.push(Event::Stored(entry));
        Outcome::Put { replaced }
    }

    fn remove(&mut self, remove: &ArchivedRemove, effects: &mut CommandEffects<'_>) -> Outcome {
        let (was_live, is_met) =
            self.evaluate_condition(&remove.key, &remove.condition, remove.now_ms.to_native());
        if !is_met {
            return Outcome::Failed;
        }
        if let Some(entry) = self.remove_entry(&remove.key, effects) {
            effects.events.push(Event::Removed(entry));
        }
        Outcome::Removed(was_live)
    }

    /// Removes and returns the entry for `key`, and schedules its body for deletion.
    fn remove_entry(
        &mut self,
        key: &str,
        effects: &mut CommandEffects<'_>,
    ) -> Option<Arc<ObjectEntry>> {
        let entry = self.index.remove(key)?;
        effects.changes.remove_entry(&entry.key);
        effects.objects_to_delete.push(entry.object);
        Some(entry)
    }

    fn purge(&mut self, purge: &ArchivedPurge, effects: &mut CommandEffects<'_>) -> Outcome {
        let scope = PurgeScope::from(&purge.scope);
        let value = purge.value.as_str();
        let count = match scope {
            PurgeScope::Key => usize::from(self.remove_entry(value, effects).is_some()),
            // Tag and prefix purges start with a count of 0, because `continue_command` removes and counts their entries in batches.
            PurgeScope::Tag => {
                effects.remaining_work = Some(RemainingWork::Tag(value.into()));
                0
            }
            PurgeScope::Prefix if !value.is_empty() => {
                effects.remaining_work = Some(RemainingWork::Prefix(value.into()));
                0
            }
            PurgeScope::Prefix | PurgeScope::All => {
                let old_index = std::mem::take(&mut self.index);
                let count = old_index.len();
                effects.changes.clear_entries();
                effects.retired_entries = Some(old_index);
                count
            }
        } as u64;
        effects.events.push(Event::Purged { scope, value: value.into(), count });
        Outcome::Purged(count)
    }

    /// Runs the next batch of a long-running command. The caller can unlock the state between batches, so that readers are not starved.
    pub(super) fn continue_command(&mut self, effects: &mut CommandEffects<'_>) {
        match effects.remaining_work.take() {
            None => {}
            Some(RemainingWork::Prefix(prefix)) => {
                let batch = self.index.range(&prefix, None).take(ENTRIES_PER_BATCH);
                let batch: Vec<_> = batch.map(|entry| Arc::clone(&entry.key)).collect();
                effects.remaining_work =
                    (batch.len() == ENTRIES_PER_BATCH).then_some(RemainingWork::Prefix(prefix));
                effects.purged_count += batch.len() as u64;
                for key in batch {
                    self.remove_entry(&key, effects);
                }
            }
            Some(RemainingWork::Tag(tag)) => {
                let batch: Vec<_> =
                    self.index.keys_with_tag(&tag).take(ENTRIES_PER_BATCH).cloned().collect();
                effects.remaining_work =
                    (batch.len() == ENTRIES_PER_BATCH).then_some(RemainingWork::Tag(tag));
                effects.purged_count += batch.len() as u64;
                for key in batch {
                    self.remove_entry(&key, effects);
                }
            }
            Some(RemainingWork::Holder(node, resume_after)) => {
                let batch: Vec<_> = self
                    .index
                    .range("", resume_after.as_deref())
                    .take(ENTRIES_PER_BATCH)
                    .cloned()
                    .collect();
                if batch.len() == ENTRIES_PER_BATCH {
                    let last_key = batch.last().map(|entry| Arc::clone(&entry.key));
                    effects.remaining_work = Some(RemainingWork::Holder(node, last_key));
                }
                for entry in batch {
                    self.remove_holder(&entry, node, false, effects);
                }
            }
        }
    }

    fn change_holders(
        &mut self,
        change: &ArchivedHolders,
        effects: &mut CommandEffects<'_>,
    ) -> Outcome {
        let node = change.node.to_native();
        if !self.members.contains_key(&node) {
            return Outcome::Refused(Refusal::UnknownMember);
        }
        for object in change.gained.iter().map(ArchivedObjectId::get) {
            let Some(entry) = self.index.by_object(object).cloned() else {
                effects.objects_to_delete.push(object);
                continue;
            };
            // The number of holders stays within its limit, because it cannot exceed the number of members.
            if let Err(position) = entry.holders.binary_search(&node) {
                let mut holders = entry.holders.to_vec();
                holders.insert(position, node);
                // The member has room for this new copy, so an earlier eviction may no longer apply. Cap `evicted_copies` at the number of
                // copies that are still absent.
                let absent_copies = usize::from(entry.copies).saturating_sub(holders.len());
                let evicted_copies =
                    entry.evicted.min(u8::try_from(absent_copies).unwrap_or(u8::MAX));
                effects.changes.set_entry(&self.index.set_holders(
                    &entry,
                    holders.into(),
                    evicted_copies,
                ));
            }
        }
        for object in change.lost.iter().map(ArchivedObjectId::get) {
            if let Some(entry) = self.index.by_object(object).cloned() {
                self.remove_holder(&entry, node, true, effects);
            }
        }
        for object in change.damaged.iter().map(ArchivedObjectId::get) {
            if let Some(entry) = self.index.by_object(object).cloned() {
                self.remove_holder(&entry, node, false, effects);
            }
        }
        Outcome::Done
    }

    /// Records that member `node` no longer has a copy of `entry`, and removes the entry if no copy is left. If `is_eviction` is true, the
    /// copy was evicted and is not replaced. Otherwise repair makes a new copy.
    fn remove_holder(
        &mut self,
        entry: &Arc<ObjectEntry>,
        node: RaftId,
        is_eviction: bool,
        effects: &mut CommandEffects<'_>,
    ) {
        if entry.holders.binary_search(&node).is_err() {
            return;
        }
        let remaining_holders: Vec<RaftId> =
            entry.holders.iter().copied().filter(|id| *id != node).collect();
        if !remaining_holders.is_empty() {
            // Counting an eviction lowers the target number of copies (`due()`), so that repair does not replace the evicted copy. An
            // eviction is not counted if the object had more copies than the target.
            let evicted_copies =
                entry.evicted + u8::from(is_eviction && entry.holders.len() <= entry.due());
            effects.changes.set_entry(&self.index.set_holders(
                entry,
                remaining_holders.into(),
                evicted_copies,
            ));
        } else if let Some(entry) = self.remove_entry(&entry.key, effects) {
            effects.events.push(Event::Evicted(entry));
        }
    }

    fn expire(
        &mut self,
        now_ms: u64,
        objects: impl Iterator<Item = ObjectId>,
        effects: &mut CommandEffects<'_>,
    ) -> Outcome {
        let mut count = 0;
        for object in objects {
            let expired_entry =
                self.index.by_object(object).filter(|entry| !entry.live(now_ms)).cloned();
            if let Some(entry) =
                expired_entry.and_then(|entry| self.remove_entry(&entry.key, effects))
            {
                count += 1;
                effects.events.push(Event::Expired(entry));
            }
        }
        Outcome::Expired(count)
    }

    fn delete_if_unreferenced(&self, object: ObjectId, effects: &mut CommandEffects<'_>) {
        if self.index.by_object(object).is_none() {
            effects.objects_to_delete.push(object);
        }
    }
}
