//! Remembers the outcomes of requests, so that a request that is proposed twice takes effect once.
//!
//! For each member, the newest [`limits::WINDOW`] outcomes since its last restart are kept. An older request is refused, because it may
//! already have taken effect.
use std::collections::BTreeMap;

use super::changes::ChangedRows;
use super::limits;
use super::op::RequestId;
use super::outcome::{Outcome, Refusal};
use super::records::AnswerWindow;
use crate::ids::RaftId;

#[derive(Debug)]
struct MemberOutcomes {
    window: AnswerWindow,
    by_serial: BTreeMap<u64, Outcome>,
}

/// The outcomes of each member's recent requests, kept so that a retried request takes effect only once.
#[derive(Debug, Default)]
pub(super) struct RequestOutcomes {
    nodes: BTreeMap<RaftId, MemberOutcomes>,
}

/// The result of checking whether a request is a duplicate.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum RequestState {
    /// The request is unknown, so it may take effect.
    New,
    /// The request was answered before, with this outcome.
    Answered(Outcome),
    /// The request is too old to check for a duplicate, or was sent before its member restarted.
    Refused(Refusal),
}

impl RequestOutcomes {
    pub(super) fn look_up(&self, request: RequestId) -> RequestState {
        let Some(answers) = self.nodes.get(&request.node) else {
            return RequestState::New;
        };
        let AnswerWindow { boot, floor } = answers.window;
        if request.boot != boot {
            let is_newer_boot = request.boot > boot;
            return if is_newer_boot {
                RequestState::New
            } else {
                RequestState::Refused(Refusal::OldBoot)
            };
        }
        match answers.by_serial.get(&request.serial) {
            Some(outcome) => RequestState::Answered(*outcome),
            None if request.serial < floor => RequestState::Refused(Refusal::Forgotten),
            None => RequestState::New,
        }
    }

    /// Records the outcome of a request that [`Self::look_up`] reported as new.
    pub(super) fn record(
        &mut self,
        request: RequestId,
        outcome: Outcome,
        changes: &mut ChangedRows,
    ) {
        let RequestId { node, boot, serial } = request;
        let has_restarted =
            self.nodes.get(&node).is_some_and(|answers| answers.window.boot != boot);
        if has_restarted {
            self.drop_node(node, changes);
        }
        let answers = self.nodes.entry(node).or_insert_with(|| {
            let window = AnswerWindow { boot, floor: 0 };
            changes.set_window(node, Some(window));
            MemberOutcomes { window, by_serial: BTreeMap::new() }
        });
        answers.by_serial.insert(serial, outcome);
        changes.set_answer((node, serial), Some(outcome));
        while answers.by_serial.len() > limits::WINDOW
            && let Some((oldest_serial, _)) = answers.by_serial.pop_first()
        {
            answers.window.floor = oldest_serial.saturating_add(1);
            changes.set_answer((node, oldest_serial), None);
            changes.set_window(node, Some(answers.window));
        }
    }

    /// Drops the remembered request outcomes of member `node`.
    pub(super) fn drop_node(&mut self, node: RaftId, changes: &mut ChangedRows) {
        if let Some(answers) = self.nodes.remove(&node) {
            changes.set_window(node, None);
            for serial in answers.by_serial.into_keys() {
                changes.set_answer((node, serial), None);
            }
        }
    }

    /// Restores a member's range of remembered requests ([`AnswerWindow`]) when the catalogue is loaded from disk.
    pub(super) fn restore_window(&mut self, node: RaftId, window: AnswerWindow) {
        self.nodes.insert(node, MemberOutcomes { window, by_serial: BTreeMap::new() });
    }

    /// Restores a request outcome that was read from disk. Returns `false` if the member's range of remembered requests ([`AnswerWindow`])
    /// has not been restored first.
    pub(super) fn restore_outcome(&mut self, node: RaftId, serial: u64, outcome: Outcome) -> bool {
        let Some(answers) = self.nodes.get_mut(&node) else {
            return false;
        };
        answers.by_serial.insert(serial, outcome);
        true
    }

    /// Returns the number of members with remembered requests (one [`AnswerWindow`] each), and the total number of remembered outcomes.
    pub(super) fn counts(&self) -> (usize, usize) {
        let answers = self.nodes.values().map(|answers| answers.by_serial.len()).sum();
        (self.nodes.len(), answers)
    }

    /// Iterates over each member's range of remembered requests, ordered by member ID.
    #[cfg(test)]
    pub(super) fn windows(&self) -> impl Iterator<Item = (RaftId, AnswerWindow)> {
        self.nodes.iter().map(|(node, answers)| (*node, answers.window))
    }

    /// Iterates over the remembered request outcomes, ordered by member ID and serial number.
    #[cfg(test)]
    pub(super) fn answers(&self) -> impl Iterator<Item = ((RaftId, u64), Outcome)> {
        self.nodes.iter().flat_map(|(node, answers)| {
            answers.by_serial.iter().map(|(serial, outcome)| ((*node, *serial), *outcome))
        })
    }
}
