//! Warns when a result is incomplete because cluster members did not respond.
use std::collections::BTreeMap;

use serde_json::Value;

use super::output::escape_controls;
use crate::objects::MissingMember;

/// The cluster members that did not respond, collected over several admin API responses.
#[derive(Debug, Default)]
pub(super) struct MissingMembers(BTreeMap<u64, MissingMember>);

impl MissingMembers {
    pub(super) fn new(members: Vec<MissingMember>) -> Self {
        Self(members.into_iter().map(|member| (member.id, member)).collect())
    }

    /// Adds the members in the field `missing_members` of a response.
    pub(super) fn add(&mut self, members: Value) {
        let members: Vec<MissingMember> = serde_json::from_value(members).unwrap_or_default();
        self.0.extend(members.into_iter().map(|member| (member.id, member)));
    }

    pub(super) fn members(&self) -> Vec<&MissingMember> {
        self.0.values().collect()
    }

    /// Prints a warning for each member that did not respond, saying that the responses cached on that member were skipped. `verb` names
    /// the skipped action, such as `"listed"` or `"counted"`.
    pub(super) fn warn(&self, verb: &str) {
        for MissingMember { id, name, reason } in self.0.values() {
            let name = escape_controls(name);
            let reason = escape_controls(reason);
            eprintln!("warning: the responses on member {id} ({name}) are not {verb}: {reason}");
        }
    }
}
