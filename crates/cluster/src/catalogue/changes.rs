//! The pending output of applied commands: rows to write to disk, and events to report to the rest of the node.
use std::collections::BTreeMap;
use std::sync::Arc;

use super::entry::ObjectEntry;
use super::index::EntryIndex;
use super::outcome::{Event, Outcome};
use super::records::{AnswerWindow, Member, Ticket};
use crate::ids::{ObjectId, RaftId};

/// The new value of each changed row, with `None` for a removed row. A row that changes twice is written once.
#[derive(Debug, Default)]
pub(super) struct ChangedRows {
    /// Whether the table of object entries must be emptied before these changes are written, because everything was purged.
    pub(super) entries_cleared: bool,
    pub(super) entries: BTreeMap<Arc<str>, Option<Arc<ObjectEntry>>>,
    pub(super) members: BTreeMap<RaftId, Option<Arc<Member>>>,
    pub(super) tickets: BTreeMap<[u8; 32], Option<Ticket>>,
    pub(super) windows: BTreeMap<RaftId, Option<AnswerWindow>>,
    pub(super) answers: BTreeMap<(RaftId, u64), Option<Outcome>>,
}

impl ChangedRows {
    /// Number of rows to write.
    pub(super) fn rows(&self) -> usize {
        self.entries.len()
            + self.members.len()
            + self.tickets.len()
            + self.windows.len()
            + self.answers.len()
    }

    pub(super) fn set_entry(&mut self, entry: &Arc<ObjectEntry>) {
        self.entries.insert(Arc::clone(&entry.key), Some(Arc::clone(entry)));
    }

    pub(super) fn remove_entry(&mut self, key: &Arc<str>) {
        self.entries.insert(Arc::clone(key), None);
    }

    pub(super) fn clear_entries(&mut self) {
        self.entries_cleared = true;
        self.entries.clear();
    }

    pub(super) fn set_member(&mut self, id: RaftId, member: Option<Arc<Member>>) {
        self.members.insert(id, member);
    }

    pub(super) fn set_ticket(&mut self, hash: [u8; 32], ticket: Option<Ticket>) {
        self.tickets.insert(hash, ticket);
    }

    pub(super) fn set_window(&mut self, node: RaftId, window: Option<AnswerWindow>) {
        self.windows.insert(node, window);
    }

    pub(super) fn set_answer(&mut self, request: (RaftId, u64), outcome: Option<Outcome>) {
        self.answers.insert(request, outcome);
    }
}

/// The unfinished work of a command that changes many entries and therefore runs in batches.
#[derive(Debug)]
pub(super) enum RemainingWork {
    /// Remove the entries whose keys begin with this prefix.
    Prefix(Arc<str>),
    /// Remove the entries with this tag.
    Tag(Arc<str>),
    /// Remove this member from every object's `holders`, the members that store a copy. The second field is the key after which to resume.
    Holder(RaftId, Option<Arc<str>>),
}

/// Collects the side effects of one command, such as rows to write, events to report and objects to delete.
#[derive(Debug)]
pub(super) struct CommandEffects<'a> {
    pub(super) changes: &'a mut ChangedRows,
    pub(super) events: Vec<Event>,
    pub(super) objects_to_delete: Vec<ObjectId>,
    /// The command's unfinished work, which [`CatalogueState::continue_command`](super::state::CatalogueState::continue_command) runs in
    /// batches. `None` if no work remains.
    pub(super) remaining_work: Option<RemainingWork>,
    /// Number of entries that a prefix or tag purge has removed so far.
    pub(super) purged_count: u64,
    /// The entries that a purge of everything has removed. They are freed after the state is unlocked, so that readers do not wait.
    pub(super) retired_entries: Option<EntryIndex>,
}

impl<'a> CommandEffects<'a> {
    pub(super) fn new(changes: &'a mut ChangedRows) -> Self {
        Self {
            changes,
            events: Vec::new(),
            objects_to_delete: Vec::new(),
            remaining_work: None,
            purged_count: 0,
            retired_entries: None,
        }
    }
}
