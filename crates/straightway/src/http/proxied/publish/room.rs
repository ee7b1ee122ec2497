//! [`LackOfRoom`]: tells from the length of an upload that its package cannot be kept.
use std::collections::BTreeSet;

use http::StatusCode;
use straightway_mirrors::package::UploadReader;

use crate::config::units::human_bytes;
use crate::http::problem::Problem;
use crate::http::proxied::spool::MAX_PACKAGE_BYTES;
use crate::state::NodeState;

/// What an upload may have beside its archive. That is the limit of npm's document.
const MAX_DESCRIPTION_BYTES: u64 = 8 << 20;

pub(super) struct LackOfRoom {
    refusal: Problem,
    /// The names whose upload may repeat a published file, which needs no room.
    spared_names: BTreeSet<String>,
}

impl LackOfRoom {
    /// Returns `None` if the package in a body of `len` bytes may fit, or if no room would help.
    pub(super) fn find(node: &NodeState, uploads: &dyn UploadReader, len: u64) -> Option<Self> {
        if len > MAX_PACKAGE_BYTES {
            return None;
        }
        // The other uploads have their archive in Base64.
        let max_len = if uploads.takes_forms() { len } else { len / 4 * 3 };
        let lens = max_len.saturating_sub(MAX_DESCRIPTION_BYTES)..=max_len;
        let (room, spared_names) = node.artifacts.keeps.status.room_if_exceeded(&lens)?;
        let detail = format!(
            "the package has about {}, but the node can keep at most {} more; remove old versions with straightway prune or rm, or raise --size",
            human_bytes(max_len),
            human_bytes(room)
        );
        Some(Self { refusal: Problem::new(StatusCode::INSUFFICIENT_STORAGE, detail), spared_names })
    }

    pub(super) fn check_name(&self, name: &str) -> Result<(), Problem> {
        if self.spared_names.contains(name) { Ok(()) } else { Err(self.refusal.clone()) }
    }
}
