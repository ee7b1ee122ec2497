//! *Labels*: the tags and the deprecation of an own package's versions, which are all that changes after they are published.
//!
//! Each label has an *order*, and of two labels the one with the higher order holds. So labels can be merged in any sequence: a bundle
//! brings later changes, and an old backup undoes none. A change gets the time of day as its order, but always more than the labels that it
//! replaces, so no clock decides at one site.
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::names::is_package_tag;

pub(super) const MAX_MESSAGE_BYTES: usize = 4096;
/// A bundle may state no higher order, so that a later change always finds a higher one.
const MAX_STATED_ORDER: u64 = 1 << 62;

/// The labels of one version.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct VersionLabels {
    /// The tags that the version has or has had.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) tags: BTreeMap<String, TagLabel>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) deprecation: Option<Deprecation>,
}

/// Of the labels of one tag, the one with the highest order holds, and among equal ones that of the highest version.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(default)]
pub(super) struct TagLabel {
    /// 0 if the tag is from a release without labels.
    pub(super) order: u64,
    /// How often a removal or a restore has passed the tag on since it got its order.
    #[serde(skip_serializing_if = "is_zero")]
    pub(super) handovers: u32,
    #[serde(rename = "removed", skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_removed: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(super) struct Deprecation {
    pub(super) order: u64,
    /// Empty once the deprecation is lifted.
    pub(super) message: String,
}

impl TagLabel {
    pub(super) fn at(order: u64) -> Self {
        Self { order, ..Self::default() }
    }

    /// The label that follows this one, and no change that was made later.
    pub(super) fn handed_over(self, is_removed: bool) -> Self {
        Self { order: self.order, handovers: self.handovers.saturating_add(1), is_removed }
    }
}

impl VersionLabels {
    /// Whether the version has no label.
    pub fn is_empty(&self) -> bool {
        self.tags.is_empty() && self.deprecation.is_none()
    }

    /// Why the version is deprecated, if it is.
    pub fn deprecation(&self) -> Option<&str> {
        Some(&*self.deprecation.as_ref()?.message).filter(|message| !message.is_empty())
    }

    pub(super) fn merge(&mut self, other: &Self) {
        for (tag, label) in &other.tags {
            let known = self.tags.entry(tag.clone()).or_default();
            *known = (*known).max(*label);
        }
        self.deprecation = self.deprecation.take().max(other.deprecation.clone());
    }

    /// Whether a bundle may have these labels.
    pub(crate) fn is_valid(&self) -> bool {
        let is_valid_tag = |(tag, label): (&String, &TagLabel)| {
            is_package_tag(tag) && label.order <= MAX_STATED_ORDER
        };
        self.tags.iter().all(is_valid_tag)
            && self.deprecation.as_ref().is_none_or(|Deprecation { order, message }| {
                *order <= MAX_STATED_ORDER && message.len() <= MAX_MESSAGE_BYTES
            })
    }
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
fn is_zero(count: &u32) -> bool {
    *count == 0
}
