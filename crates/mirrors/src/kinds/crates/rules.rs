//! The entries of a crate's index are its versions. Refused ones are taken off it.
use std::collections::BTreeMap;

use crate::preset::{ReleaseRules, semantic_rank};

pub(super) struct IndexRules;

impl ReleaseRules for IndexRules {
    fn has_dates(&self) -> bool {
        true
    }

    fn may_bring_file(&self, path: &str) -> bool {
        // The first four segments end with the crate's name or version.
        path.split('/').skip(4).any(|segment| segment.starts_with("download"))
    }

    fn refusal_of_page<'a>(&self, messages: &'a BTreeMap<String, String>) -> Option<&'a String> {
        Some(messages.iter().max_by_key(|(version, _)| semantic_rank(version))?.1)
    }
}
