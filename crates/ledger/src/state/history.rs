//! [`History`]: an audit log of who changed what, and when.
//!
//! Entries are grouped into queues by action, token and size class. A full history drops the oldest entry of its largest queue, so a
//! recurring job displaces its own earlier entries rather than a rare removal.
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;

use serde::{Deserialize, Serialize};

use super::discard::Purge;
use super::position::{ChangeId, VersionVector};
use crate::names::Text;

/// Maximum total size of the history in bytes.
const MAX_BYTES: usize = 4 << 20;
/// Maximum total size in bytes of the items in one history entry. Further items are only counted.
const MAX_ITEMS_BYTES: usize = 1 << 20;
/// The fixed overhead in bytes charged for each history entry, in addition to its strings. This also bounds the number of entries.
const ENTRY_OVERHEAD_BYTES: usize = 256;
/// The fixed overhead in bytes charged for each item in a history entry.
const ITEM_OVERHEAD_BYTES: usize = 32;
/// The fixed overhead in bytes charged for each string in a history entry.
const TEXT_OVERHEAD_BYTES: usize = 12;
/// Maximum number of items in a "small" history entry. Larger entries go into separate queues, so that they cannot push small entries out
/// of the history.
const MAX_SMALL_ENTRY_ITEMS: usize = 32;

/// A size-limited audit log of recent ledger changes, for operators.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "StoredHistory", into = "StoredHistory")]
pub struct History {
    /// The entries, in one queue ("lane") per action, token and size class. No queue is empty.
    lanes: BTreeMap<HistoryQueueId, HistoryQueue>,
    dropped_until_ms: Option<u64>,
}

/// An entry in the audit history. A command that also moves tags gets a second entry for the moves.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryEntry {
    pub(crate) change: ChangeId,
    /// The sort key: the maximum `time_ms` of this entry and all earlier entries. Unlike `time_ms`, it never decreases. So when two ledgers
    /// are merged, sorting by it interleaves their entries by time and preserves each ledger's order.
    pub(crate) order_ms: u64,
    /// The time of the change, in milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// The name of the operator's token.
    pub token: Option<Text>,
    /// The address of the operator's client.
    pub client: Option<Text>,
    /// The kind of change, such as an import or a removal.
    pub action: HistoryAction,
    /// The name, key, prefix or tag that the command was given.
    pub target: Option<HistoryTarget>,
    /// The affected items, sorted by name.
    pub items: Vec<HistoryItem>,
    /// The number of affected items left out of `items` because of the size limit.
    pub omitted_items: usize,
}

/// The kind of change that a history entry records.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HistoryAction {
    /// The items were protected from eviction by a hold.
    Kept,
    /// The items were imported from a bundle or a folder, and possibly also protected from eviction.
    Imported,
    /// Tags were moved from another version to the items, or the labels of an own package were changed as the items say.
    Moved,
    /// A command released a hold, which had protected the items from eviction.
    Released,
    /// A hold, which had protected the items from eviction, expired.
    Expired,
    /// The items were removed by `rm`.
    Removed,
    /// The items were removed by `prune`.
    Pruned,
    /// Some or all of the items' files were purged.
    Purged,
}

/// The argument given to a command that removes content.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HistoryTarget {
    /// An artifact name or name prefix.
    Name(Text),
    /// The key, prefix or tag of a purge, with secrets redacted.
    Purge(Purge),
}

/// An artifact version or group of kept paths that a history entry mentions.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HistoryItem {
    /// The item's name, formatted like an [`ItemId`](crate::ItemId) but in its original case.
    pub name: Text,
    /// The branches and tags that pointed to the item at the time of the change.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub tags: BTreeSet<Text>,
    /// The version that the tags previously pointed to, if this entry records a tag move.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub from: Option<Text>,
    /// How long the change protected the item from eviction, or `None` if it set no protection.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keep: Option<HoldLength>,
    /// Whether the change has taken the tags from the version, and given them to no other one.
    #[serde(rename = "untagged", skip_serializing_if = "std::ops::Not::not")]
    pub is_untagged: bool,
    /// The message with which the change has deprecated the version. It is empty if the change has lifted the deprecation.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deprecated: Option<Text>,
}

/// The duration of a hold, which protects an item from eviction.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HoldLength {
    /// The hold has no end.
    Forever,
    /// The hold lasts this many milliseconds.
    #[serde(untagged)]
    Millis(u64),
}

impl History {
    /// The history's entries, the oldest first.
    pub fn entries(&self) -> Vec<HistoryEntry> {
        let mut entries: Vec<_> = self.unsorted().cloned().collect();
        entries.sort_by_key(HistoryEntry::sort_key);
        entries
    }

    /// Returns the Unix time in milliseconds of the newest entry dropped because of the size limit, or `None` if no entry was dropped.
    pub fn dropped_until_ms(&self) -> Option<u64> {
        self.dropped_until_ms
    }

    /// Estimates how many stored cache keys would take as much space as the history, so that the result can be added to the ledger's key
    /// count.
    pub(crate) fn size(&self) -> usize {
        self.bytes() / ENTRY_OVERHEAD_BYTES
    }

    /// Appends an entry and trims the history to its size limit. The cost depends on the number of queues, not on the number of entries.
    pub(crate) fn add(&mut self, mut entry: HistoryEntry) {
        let newest_entries = self.lanes.values().filter_map(|lane| lane.entries.back());
        entry.order_ms =
            newest_entries.map(|(other, _)| other.order_ms).fold(entry.time_ms, u64::max);
        let mut total_bytes = 0;
        let item_count = entry.items.len();
        entry.items.retain(|item| {
            total_bytes += item.bytes();
            total_bytes <= MAX_ITEMS_BYTES
        });
        entry.items.shrink_to_fit();
        entry.omitted_items = item_count - entry.items.len();
        self.push(entry);
        self.trim();
    }

    /// Adds the entries from `joiner` whose changes are not included in `local_position`.
    pub(crate) fn merge(&mut self, joiner: &Self, local_position: &VersionVector) {
        let new_entries = joiner.unsorted().filter(|entry| !local_position.has(entry.change));
        *self = Self::from(StoredHistory {
            entries: self.unsorted().chain(new_entries).cloned().collect(),
            dropped_until_ms: self.dropped_until_ms.max(joiner.dropped_until_ms),
        });
        self.trim();
    }

    /// The history's entries in any order, without copying them.
    pub fn unsorted(&self) -> impl Iterator<Item = &HistoryEntry> {
        self.lanes.values().flat_map(|lane| &lane.entries).map(|(entry, _)| entry)
    }

    fn bytes(&self) -> usize {
        self.lanes.values().map(|lane| lane.bytes).sum()
    }

    fn push(&mut self, entry: HistoryEntry) {
        let lane = self.lanes.entry(entry.queue_id()).or_default();
        let bytes = entry.bytes();
        lane.bytes += bytes;
        lane.entries.push_back((entry, bytes));
    }

    fn trim(&mut self) {
        while self.bytes() > MAX_BYTES {
            let Some(lane) = self.lanes.values_mut().max_by_key(|lane| lane.trim_priority()) else {
                return;
            };
            if let Some((dropped_entry, bytes)) = lane.entries.pop_front() {
                lane.bytes -= bytes;
                self.dropped_until_ms = self.dropped_until_ms.max(Some(dropped_entry.time_ms));
            }
            self.lanes.retain(|_, lane| !lane.entries.is_empty());
        }
    }
}

impl HistoryEntry {
    /// The sequence number of the ledger change that produced this entry. After two ledgers have been merged, different changes may have
    /// the same number.
    pub fn number(&self) -> u64 {
        self.change.number
    }

    fn sort_key(&self) -> (u64, ChangeId, HistoryAction) {
        (self.order_ms, self.change, self.action)
    }

    fn queue_id(&self) -> HistoryQueueId {
        let size_class = match self.items.len() {
            0 => EntrySizeClass::Nothing,
            1..=MAX_SMALL_ENTRY_ITEMS => EntrySizeClass::Few,
            _ => EntrySizeClass::Many,
        };
        (self.action, self.token.clone(), size_class)
    }

    fn bytes(&self) -> usize {
        let target = self.target.as_ref().map(HistoryTarget::text);
        let texts = self.token.iter().chain(&self.client).chain(target);
        ENTRY_OVERHEAD_BYTES
            + bytes_of(texts)
            + self.items.iter().map(HistoryItem::bytes).sum::<usize>()
    }
}

impl HistoryTarget {
    /// The name, key, prefix or tag that the command was given.
    pub fn text(&self) -> &Text {
        let (Self::Name(text)
        | Self::Purge(Purge::Key(text) | Purge::Prefix(text) | Purge::Tag(text))) = self;
        text
    }
}

impl HistoryItem {
    fn bytes(&self) -> usize {
        let details = self.tags.iter().chain(&self.from).chain(&self.deprecated);
        ITEM_OVERHEAD_BYTES + bytes_of(details.chain([&self.name]))
    }
}

impl fmt::Display for HistoryAction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Kept => "kept",
            Self::Imported => "imported",
            Self::Moved => "moved",
            Self::Released => "released",
            Self::Expired => "expired",
            Self::Removed => "removed",
            Self::Pruned => "pruned",
            Self::Purged => "purged",
        })
    }
}

impl fmt::Display for HistoryTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Name(name) => f.write_str(name),
            Self::Purge(Purge::Key(key)) => write!(f, "key {key}"),
            Self::Purge(Purge::Prefix(prefix)) if prefix.is_empty() => f.write_str("all"),
            Self::Purge(Purge::Prefix(prefix)) => write!(f, "prefix {prefix}"),
            Self::Purge(Purge::Tag(tag)) => write!(f, "tag {tag}"),
        }
    }
}

/// Identifies a queue of history entries by `(action, token name, size class)`.
type HistoryQueueId = (HistoryAction, Option<Text>, EntrySizeClass);

/// The size class of a history entry, based on its number of items.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum EntrySizeClass {
    Nothing,
    Few,
    Many,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct HistoryQueue {
    /// The entries, oldest first, each with its estimated size in bytes.
    entries: VecDeque<(HistoryEntry, usize)>,
    bytes: usize,
}

impl HistoryQueue {
    /// Ranks this queue for trimming. The highest-ranked queue loses entries first. The rank is the queue's size without its newest entry,
    /// so that a large new entry does not evict itself. On a tie, the least recently used queue ranks higher.
    fn trim_priority(&self) -> Option<(usize, Reverse<(u64, ChangeId)>)> {
        let (newest_entry, newest_bytes) = self.entries.back()?;
        Some((self.bytes - newest_bytes, Reverse((newest_entry.order_ms, newest_entry.change))))
    }
}

#[derive(Serialize, Deserialize)]
struct StoredHistory {
    entries: Vec<HistoryEntry>,
    dropped_until_ms: Option<u64>,
}

impl From<StoredHistory> for History {
    fn from(StoredHistory { mut entries, dropped_until_ms }: StoredHistory) -> Self {
        let mut history = Self { lanes: BTreeMap::new(), dropped_until_ms };
        entries.sort_by_key(HistoryEntry::sort_key);
        for entry in entries {
            history.push(entry);
        }
        history
    }
}

impl From<History> for StoredHistory {
    fn from(History { lanes, dropped_until_ms }: History) -> Self {
        let entries = lanes.into_values().flat_map(|lane| lane.entries);
        Self { entries: entries.map(|(entry, _)| entry).collect(), dropped_until_ms }
    }
}

fn bytes_of<'a>(texts: impl Iterator<Item = &'a Text>) -> usize {
    texts.map(|text| TEXT_OVERHEAD_BYTES + text.len()).sum()
}
