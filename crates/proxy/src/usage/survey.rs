//! [`CacheUsage`], the space that one cache's objects take. Members send it to each other.
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::AddAssign;

use serde::{Deserialize, Serialize};

/// Maximum number of rows that a caller can request in a usage report.
pub const MAX_ROWS: usize = 1000;

/// Stored bytes and objects.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsageAmount {
    /// Bytes in the cache file, headers included.
    pub bytes: u64,
    /// The number of objects. A response counts once, including all its variants and slices.
    pub objects: u64,
}

impl AddAssign for UsageAmount {
    fn add_assign(&mut self, other: Self) {
        self.bytes = self.bytes.saturating_add(other.bytes);
        self.objects = self.objects.saturating_add(other.objects);
    }
}

/// The kind of the objects in a row of a usage report.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum UsageKind {
    /// Objects stored directly on the node, rather than cached from an origin.
    Own,
    /// Responses cached by a route or mirror.
    Route,
    /// A mirror's digest-addressed blobs that could not be attributed to a repository.
    Digests,
    /// Cached responses that belong to no current route.
    Unrouted,
}

/// Identifies the objects that a row of a usage report covers.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct UsageLabel {
    /// The objects' key prefix. Empty for the catch-all row that sums up a route's remaining objects.
    pub prefix: String,
    /// The name of the objects' route.
    pub route: Option<String>,
    /// The kind of the objects.
    pub kind: UsageKind,
    /// The path or URL that clients use for the prefix.
    pub path: Option<String>,
}

/// One row of a usage report: the space used by the objects under one prefix.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsageRow {
    /// The prefix, route and kind of the objects.
    #[serde(flatten)]
    pub label: UsageLabel,
    /// The bytes and the number of the objects.
    #[serde(flatten)]
    pub amount: UsageAmount,
}

/// The space that the objects of one cache take, before blobs are assigned to repositories.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct CacheUsage {
    /// The usage by prefix, excluding the blobs listed in `blobs`.
    pub(super) rows: Vec<UsageRow>,
    /// The labels of the rows that blobs can be attributed to. `blobs` and `names` hold indices into this list.
    pub(super) labels: Vec<UsageLabel>,
    pub(super) blobs: Vec<BlobAmount>,
    pub(super) names: Vec<BlobReference>,
}

/// A blob's usage: `(blob ID, bytes, objects, fallback label index)`. The fallback label selects the report row for a blob that no cached
/// URL refers to. If the label is `None`, such a blob is not counted. The type is a tuple to keep the JSON short.
pub(super) type BlobAmount = (u64, u64, u64, Option<usize>);
/// A reference from a cached URL to a blob: `(blob ID, blob length, label index)`.
pub(super) type BlobReference = (u64, u64, usize);

impl CacheUsage {
    /// Shrinks the survey's three lists (rows, blobs and blob references) to their `max_rows` largest entries each. The sizes of dropped
    /// rows and blobs go into summary rows, so each route's total stays the same. There is one exception: a blob without a fallback label
    /// has no summary row. If that blob or its reference is dropped, its size goes uncounted.
    pub fn retain_largest(&mut self, max_rows: usize) {
        let mut rows: BTreeMap<UsageLabel, UsageAmount> = BTreeMap::new();
        self.blobs.sort_unstable_by_key(|(_, bytes, ..)| Reverse(*bytes));
        for (_, bytes, objects, label) in self.blobs.drain(max_rows.min(self.blobs.len())..) {
            if let Some(label) = label.and_then(|label| self.labels.get(label)) {
                *rows.entry(label.clone()).or_default() += UsageAmount { bytes, objects };
            }
        }
        self.rows.sort_unstable_by_key(|row| Reverse(row.amount.bytes));
        for (index, UsageRow { label, amount }) in self.rows.drain(..).enumerate() {
            *rows.entry(if index < max_rows { label } else { label.catch_all() }).or_default() +=
                amount;
        }
        self.rows = rows.into_iter().map(|(label, amount)| UsageRow { label, amount }).collect();
        self.names.sort_unstable_by_key(|(_, len, _)| Reverse(*len));
        self.names.truncate(max_rows);
        self.drop_unused_labels();
    }

    fn drop_unused_labels(&mut self) {
        let old_labels = std::mem::take(&mut self.labels);
        let mut new_indices = BTreeMap::new();
        let blob_labels = self.blobs.iter_mut().filter_map(|(.., label)| label.as_mut());
        for label in blob_labels.chain(self.names.iter_mut().map(|(.., label)| label)) {
            *label = *new_indices.entry(*label).or_insert_with_key(|old_index| {
                self.labels.extend(old_labels.get(*old_index).cloned());
                self.labels.len().saturating_sub(1)
            });
        }
    }
}

impl UsageLabel {
    /// Returns the label of this route's catch-all row, which sums up the objects without a row of their own.
    pub(super) fn catch_all(&self) -> Self {
        let kind = if self.kind == UsageKind::Digests { UsageKind::Route } else { self.kind };
        Self { prefix: String::new(), route: self.route.clone(), kind, path: None }
    }
}
