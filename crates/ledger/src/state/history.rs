//! [`History`]: who has changed what, and when.
//!
//! Entries of one action, token and breadth share a lane. A full history drops the oldest entry of its largest lane, so a job that
//! repeats itself displaces its earlier runs, and not a rare removal.
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;

use serde::{Deserialize, Serialize};

use super::discard::Purge;
use super::position::{ChangeId, Position};
use crate::names::Text;

/// Most bytes of all entries, and of the items of one.
const MAX_BYTES: usize = 4 << 20;
const MAX_ITEMS_BYTES: usize = 1 << 20;
/// The bytes that an entry, an item and a text count for beside their characters. The first also limits the number of entries.
const ENTRY_BYTES: usize = 256;
const ITEM_BYTES: usize = 32;
const TEXT_BYTES: usize = 12;
/// Entries with more items have separate lanes.
const FEW_ITEMS: usize = 32;

/// The latest changes that concern an operator.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "StoredHistory", into = "StoredHistory")]
pub struct History {
    /// The entries by lane. No lane is empty.
    lanes: BTreeMap<LaneId, Lane>,
    dropped_until_ms: Option<u64>,
}

/// One effect of a change. A command that also moves tags has a second entry for that.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryEntry {
    pub(crate) change: ChangeId,
    /// The highest time up to this entry. It sorts the entries of unrelated ledgers, and never contradicts the order of one ledger.
    pub(crate) order_ms: u64,
    /// The time of the change, in milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// The name of the operator's token.
    pub token: Option<Text>,
    /// The address of the operator's client.
    pub client: Option<Text>,
    /// What has happened.
    pub action: HistoryAction,
    /// What the command has named.
    pub target: Option<HistoryTarget>,
    /// The affected items, sorted by name.
    pub items: Vec<HistoryItem>,
    /// The number of items for which the entry has no room.
    pub omitted_items: usize,
}

/// What has happened to the items of an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HistoryAction {
    /// The items have got a hold.
    Kept,
    /// The items have come from a bundle or a folder, perhaps with a hold.
    Imported,
    /// Tags that led to another version lead to the items.
    Moved,
    /// A command has ended a hold.
    Released,
    /// The time of a hold was over.
    Expired,
    /// `rm` has taken the items.
    Removed,
    /// `prune` has taken the items.
    Pruned,
    /// A purge has taken some or all of the items' files.
    Purged,
}

/// What a command that removes content has named.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HistoryTarget {
    /// Artifacts, or the beginning of their names.
    Name(Text),
    /// Responses. The text has no secrets.
    Purge(Purge),
}

/// A version or some held paths in an entry.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HistoryItem {
    /// The item's name, as an [`ItemId`](crate::ItemId) is displayed, but with its capitals.
    pub name: Text,
    /// The branches and tags that have led to the item.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub tags: BTreeSet<Text>,
    /// The version from which the tags have moved.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub from: Option<Text>,
    /// The hold that the item has got.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keep: Option<HoldLength>,
}

/// For how long a hold was set.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HoldLength {
    /// The hold has no end.
    Forever,
    /// For this many milliseconds.
    #[serde(untagged)]
    Millis(u64),
}

impl History {
    /// The history's entries, the oldest first.
    pub fn entries(&self) -> Vec<HistoryEntry> {
        let mut entries: Vec<_> = self.unsorted().cloned().collect();
        entries.sort_by_key(HistoryEntry::order);
        entries
    }

    /// The time of the latest entry that the history has dropped. `None`: it has dropped none.
    pub fn dropped_until_ms(&self) -> Option<u64> {
        self.dropped_until_ms
    }

    /// The history's bytes, in units that are about as long as a stored key.
    pub(crate) fn size(&self) -> usize {
        self.bytes() / ENTRY_BYTES
    }

    /// Appends the entry of a new change. That takes time for the lanes, and not for their entries.
    pub(crate) fn add(&mut self, mut entry: HistoryEntry) {
        let newest = self.lanes.values().filter_map(|lane| lane.entries.back());
        entry.order_ms = newest.map(|(other, _)| other.order_ms).fold(entry.time_ms, u64::max);
        let mut bytes = 0;
        let all_items = entry.items.len();
        entry.items.retain(|item| {
            bytes += item.bytes();
            bytes <= MAX_ITEMS_BYTES
        });
        entry.items.shrink_to_fit();
        entry.omitted_items = all_items - entry.items.len();
        self.push(entry);
        self.trim();
    }

    /// Takes in the entries of the changes that this copy has never had.
    pub(crate) fn merge(&mut self, theirs: &Self, our_position: &Position) {
        let unknown = theirs.unsorted().filter(|entry| !our_position.has(entry.change));
        *self = Self::from(StoredHistory {
            entries: self.unsorted().chain(unknown).cloned().collect(),
            dropped_until_ms: self.dropped_until_ms.max(theirs.dropped_until_ms),
        });
        self.trim();
    }

    fn unsorted(&self) -> impl Iterator<Item = &HistoryEntry> {
        self.lanes.values().flat_map(|lane| &lane.entries).map(|(entry, _)| entry)
    }

    fn bytes(&self) -> usize {
        self.lanes.values().map(|lane| lane.bytes).sum()
    }

    fn push(&mut self, entry: HistoryEntry) {
        let lane = self.lanes.entry(entry.lane()).or_default();
        let bytes = entry.bytes();
        lane.bytes += bytes;
        lane.entries.push_back((entry, bytes));
    }

    fn trim(&mut self) {
        while self.bytes() > MAX_BYTES {
            let Some(lane) = self.lanes.values_mut().max_by_key(|lane| lane.excess()) else {
                return;
            };
            if let Some((dropped, bytes)) = lane.entries.pop_front() {
                lane.bytes -= bytes;
                self.dropped_until_ms = self.dropped_until_ms.max(Some(dropped.time_ms));
            }
            self.lanes.retain(|_, lane| !lane.entries.is_empty());
        }
    }
}

impl HistoryEntry {
    /// The number of its change. Ledgers that were merged may each have had one with that number.
    pub fn number(&self) -> u64 {
        self.change.number
    }

    fn order(&self) -> (u64, ChangeId, HistoryAction) {
        (self.order_ms, self.change, self.action)
    }

    fn lane(&self) -> LaneId {
        let breadth = match self.items.len() {
            0 => Breadth::Nothing,
            1..=FEW_ITEMS => Breadth::Few,
            _ => Breadth::Many,
        };
        (self.action, self.token.clone(), breadth)
    }

    fn bytes(&self) -> usize {
        let target = self.target.as_ref().map(HistoryTarget::text);
        let texts = self.token.iter().chain(&self.client).chain(target);
        ENTRY_BYTES + bytes_of(texts) + self.items.iter().map(HistoryItem::bytes).sum::<usize>()
    }
}

impl HistoryTarget {
    /// The name, key, prefix or tag.
    pub fn text(&self) -> &Text {
        let (Self::Name(text)
        | Self::Purge(Purge::Key(text) | Purge::Prefix(text) | Purge::Tag(text))) = self;
        text
    }
}

impl HistoryItem {
    fn bytes(&self) -> usize {
        ITEM_BYTES + bytes_of(self.tags.iter().chain(&self.from).chain([&self.name]))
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

/// Identifies a lane by its action, the name of its token, and its breadth.
type LaneId = (HistoryAction, Option<Text>, Breadth);

/// How many items an entry has.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Breadth {
    Nothing,
    Few,
    Many,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Lane {
    /// The entries, the oldest first, each with its bytes.
    entries: VecDeque<(HistoryEntry, usize)>,
    bytes: usize,
}

impl Lane {
    /// The rank of the lane for dropping entries: the highest gives way. Its newest entry does not count, so that a large one does not
    /// displace itself.
    fn excess(&self) -> Option<(usize, Reverse<(u64, ChangeId)>)> {
        let (newest, bytes) = self.entries.back()?;
        Some((self.bytes - bytes, Reverse((newest.order_ms, newest.change))))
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
        entries.sort_by_key(HistoryEntry::order);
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
    texts.map(|text| TEXT_BYTES + text.len()).sum()
}
