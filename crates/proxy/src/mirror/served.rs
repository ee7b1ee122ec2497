//! [`VersionTables`]: tracks recently served package indexes, when each version was first seen, and which files it lists.
//!
//! Cluster members share this information, because a client may request an index from one member and its files from another.
use std::hash::{BuildHasher as _, RandomState};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::join_all;
use http::header::{AGE, AUTHORIZATION, DATE, ETAG, LAST_MODIFIED};
use http::{HeaderMap, HeaderValue};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use straightway_mirrors::IndexMember;
use tokio::time::{Instant, timeout};

use crate::bounded_table::BoundedTable;
use crate::cache::response::ProxyResponse;
use crate::changes::{ChangeCounter, ChangeWatch};
use crate::clock::now_ms;
use crate::origin::membership::ProxyCall;
use crate::origin::peers::Peers;
use crate::reason::served::Served;
use crate::request::ProxyRequest;
use crate::request::mirrored::parse_header;
use crate::route::IndexPage;

/// Maximum number of tracked families (groups of package indexes that may list the same files). An evicted index is tracked again the next
/// time it is served.
const MAX_FAMILIES: usize = 8192;
const MAX_INDEXES: usize = 32;
const MAX_VERSIONS: usize = 32 * 1024;
/// Number of counters that signal changes to package indexes. Each family (a group of indexes that may list the same files) is hashed to
/// one counter.
const FAMILY_COUNTERS: usize = 4096;
/// Maximum path length of a tracked package index, in bytes.
const MAX_TARGET_BYTES: usize = 256;
/// How long after receiving an index a client is expected to request the files that belong to that index version.
const INDEX_IN_USE_PERIOD: Duration = Duration::from_mins(1);
/// Minimum interval between notifications to other members that an unchanged index was served.
const NOTIFY_INTERVAL: Duration = Duration::from_secs(5);
/// Before a package index is sent to a client, the other members are notified of its version. This is the timeout for that notification.
const NOTIFY_TIMEOUT: Duration = Duration::from_millis(500);

/// Tracks which versions of package indexes clients have recently received. Versions are tracked per set of credentials, because the
/// service may return a different index to each user.
#[derive(Debug, Default)]
pub(crate) struct VersionTables {
    /// Caches whether an index lists a file, keyed by index version and file path.
    pub(super) findings: BoundedTable<IndexFinding, MAX_VERSIONS>,
    /// The signed links that were found in an index.
    pub(super) links: BoundedTable<(), MAX_FAMILIES>,
    /// The files with signed links that a recheck has found to be still listed in the origin's index.
    pub(super) confirmed: BoundedTable<(), MAX_FAMILIES>,
    /// For each package index, the listed files whose content changes together with the index. Taken from the index's latest version. The
    /// field's name means members of an index, not of the cluster.
    pub(super) members: BoundedTable<Arc<[IndexMember]>, MAX_INDEXES>,
    /// The indexes in each family (a group of indexes that may list the same files), most recently served first.
    families: BoundedTable<Vec<Arc<ServedIndex>>, MAX_FAMILIES>,
    family_changes: FamilyCounters,
    /// For each index, the hash of its `ETag` or `Last-Modified`, and when that version was first seen (Unix milliseconds).
    tags: BoundedTable<(u64, u64), MAX_VERSIONS>,
    /// The index versions that this member has reported to the other members. An entry's age is the time since the last report.
    reported: BoundedTable<(), MAX_VERSIONS>,
    hasher: RandomState,
    changing: Mutex<()>,
}

#[derive(Debug)]
struct FamilyCounters(Box<[ChangeCounter]>);

/// The result of recording that an index was served to a client.
pub(super) struct NotedIndex {
    /// Whether the index's version is new to the clients of this member.
    pub(super) is_new: bool,
    /// The entry for the served index. The reference dies when [`VersionTables`] drops that entry.
    pub(super) index: Weak<ServedIndex>,
    /// One watch for each family (a group of indexes that may list the same files) of this index. A watch detects when another index or
    /// index version is served in that family.
    pub(super) watches: Vec<ChangeWatch>,
    /// The time until the other members must be notified again that this index is in use. `None` outside a cluster.
    pub(super) next_note: Option<Duration>,
}

/// What a version of an index says about a file.
#[derive(Debug, Clone)]
pub(super) enum IndexFinding {
    /// The index lists the file. `query` is a hash of the query string in the link to the file.
    Listed {
        digest: Option<String>,
        query: Option<[u8; 16]>,
    },
    Unlisted,
    Unsearchable,
}

/// One version of a package index that was served to a client.
#[derive(Debug)]
pub(super) struct ServedIndex {
    pub(super) page: IndexPage,
    /// A hash that identifies the index, its version, and the route and credentials that it was served for.
    pub(super) id: u64,
    /// When the node first saw this version.
    pub(super) since_ms: u64,
    /// Whether the index was served stale, because the origin had failed.
    pub(super) is_stale: bool,
    /// The hash of the index's `ETag` or `Last-Modified`, if it has either.
    tag: Option<u64>,
    served: Mutex<Instant>,
    /// The hash of this index's key in `VersionTables::tags`, used to mark that entry as recently used.
    tag_entry: u64,
    /// The hashes of this index's keys in `VersionTables::families`, used to mark those entries as recently used.
    family_entries: Box<[u64]>,
}

/// The message by which a member reports that a client has received an index.
#[derive(Serialize, Deserialize)]
pub(super) struct IndexNote {
    route: String,
    login: Option<Vec<u8>>,
    families: Vec<String>,
    page: IndexPage,
    validator: Option<Vec<u8>>,
    date: Option<Vec<u8>>,
    age_seconds: Option<u64>,
    is_from_origin: bool,
    is_stale: bool,
}

impl IndexNote {
    pub(super) fn new(
        client: &ProxyRequest,
        families: Vec<String>,
        page: IndexPage,
        response: &ProxyResponse,
    ) -> Self {
        let fields = response.head.headers();
        let served = response.result.served;
        let (route, login) = route_and_credentials(client);
        let [login, validator, date] = [login, validator(fields), fields.get(DATE)]
            .map(|value| value.map(|value| value.as_bytes().to_vec()));
        Self {
            route: route.to_owned(),
            login,
            families,
            page,
            validator,
            date,
            age_seconds: parse_header(fields, &AGE),
            is_from_origin: served.waits_for_origin(),
            is_stale: served == Served::Stale,
        }
    }
}

impl ServedIndex {
    /// Whether the index was served so recently that its client may still request the files of this version.
    pub(super) fn is_recently_served(&self) -> bool {
        self.age() < INDEX_IN_USE_PERIOD
    }

    /// The time since a client last received the index.
    pub(super) fn age(&self) -> Duration {
        self.served.lock().elapsed()
    }

    fn note_served(&self) {
        *self.served.lock() = Instant::now();
    }
}

impl Default for FamilyCounters {
    fn default() -> Self {
        Self((0..FAMILY_COUNTERS).map(|_| ChangeCounter::default()).collect())
    }
}

impl VersionTables {
    /// Records that an index was served, and notifies the other members. Returns `None` if the index path is too long to track.
    pub(super) async fn record_served(
        &self,
        note: IndexNote,
        members: Option<&Peers>,
    ) -> Option<NotedIndex> {
        let (id, mut noted) = self.apply(&note)?;
        let Some(members) = members else { return Some(noted) };
        let last_report = self.reported.get((id, note.is_stale));
        let left = last_report.and_then(|((), age)| NOTIFY_INTERVAL.checked_sub(age));
        noted.is_new = false;
        noted.next_note = left.or(Some(NOTIFY_INTERVAL));
        if left.is_none_or(|left| left.is_zero()) {
            let call = ProxyCall::Index(json!(note));
            let all =
                members.other_ids().into_iter().map(|id| members.call_member(id, call.clone()));
            drop(timeout(NOTIFY_TIMEOUT, join_all(all)).await);
            // Mark the index as reported only after the calls, so that no concurrent client gets the index before the other members know of
            // it.
            noted.is_new = self.reported.get((id, note.is_stale)).is_none();
            self.reported.insert((id, note.is_stale), ());
        }
        Some(noted)
    }

    /// Records that `index` was served again, without moving it to the front of the most-recently-served list. The caller must therefore
    /// ensure that `index` is still the last index served for its files.
    pub(super) fn record_served_again(&self, index: &ServedIndex) {
        index.note_served();
        self.tags.touch(index.tag_entry);
        index.family_entries.iter().for_each(|entry| self.families.touch(*entry));
    }

    /// Watches `family`, a group of package indexes that may list the same files. The watch fires when a different index or index version
    /// from that group is served to `reader`, which is `(route name, client credentials)`.
    pub(super) fn watch(&self, reader: (&str, Option<&HeaderValue>), family: &str) -> ChangeWatch {
        self.changes_of(reader, family).watch()
    }

    fn changes_of(&self, reader: (&str, Option<&HeaderValue>), family: &str) -> &ChangeCounter {
        let place = self.hasher.hash_one((reader, family)) % FAMILY_COUNTERS as u64;
        &self.family_changes.0[usize::try_from(place).unwrap_or_default()]
    }

    /// Handles another member's notification that it has served an index ([`ProxyCall::Index`]). Fails if `note` cannot be parsed.
    pub(crate) fn answer_member(&self, note: Value) -> serde_json::Result<Value> {
        self.apply(&serde_json::from_value(note)?);
        Ok(Value::Null)
    }

    /// Records a served index in this node's tables, and returns its [`ServedIndex::id`] and tracking state. Returns `None` if the index
    /// path is too long or the credentials are malformed.
    fn apply(&self, note: &IndexNote) -> Option<(u64, NotedIndex)> {
        let page = Some(&note.page).filter(|page| page.target.len() <= MAX_TARGET_BYTES)?;
        let login = note.login.as_deref().map(HeaderValue::from_bytes).transpose().ok()?;
        let reader = (&*note.route, login.as_ref());
        let validator = note.validator.as_deref();
        let tag = self.hasher.hash_one(validator.or(note.date.as_deref()));
        let key = (reader, &page.path, &page.accept);
        let _changing = self.changing.lock();
        let former = self.tags.get(key).map(|(former, _)| former);
        let known = former
            .filter(|(known, _)| *known == tag && (validator.is_some() || !note.is_from_origin))
            .map(|(_, since_ms)| since_ms);
        // After a restart, only `Age` shows when a cached index was fetched, and so which files are older than the index. Subtract a
        // second, because `Age` may be rounded up.
        let age = note.age_seconds.filter(|_| former.is_none() && !note.is_from_origin);
        let age_ms = age.unwrap_or_default().saturating_sub(1).saturating_mul(1000);
        let since_ms = known.unwrap_or_else(|| now_ms().saturating_sub(age_ms));
        if known.is_none() {
            self.tags.insert(key, (tag, since_ms));
        }
        let id = self.hasher.hash_one((key, tag, since_ms));
        let is_stale = note.is_stale;
        let first_of =
            |family: &String| self.families.get((reader, family.as_str()))?.0.into_iter().next();
        // Reuse the existing entry if the index is unchanged, so that the remembered responses for its files stay valid.
        let same = note.families.first().and_then(first_of);
        let same = same
            .filter(|first| (first.id, first.is_stale) == (id, is_stale) && first.page == *page);
        let index = same.inspect(|same| same.note_served()).unwrap_or_else(|| {
            let tag = validator.map(|_| tag);
            let served = Instant::now().into();
            let in_families = |family: &String| self.families.hash_of((reader, family.as_str()));
            Arc::new(ServedIndex {
                page: page.clone(),
                id,
                since_ms,
                is_stale,
                tag,
                served,
                tag_entry: self.tags.hash_of(key),
                family_entries: note.families.iter().map(in_families).collect(),
            })
        });
        for family in &note.families {
            if first_of(family).is_none_or(|first| !Arc::ptr_eq(&first, &index)) {
                let mut indexes = self.indexes_except(reader, family, page);
                indexes.truncate(MAX_INDEXES - 1);
                indexes.insert(0, index.clone());
                self.set_family(reader, family, indexes);
            }
        }
        let watches = note.families.iter().map(|family| self.watch(reader, family)).collect();
        let index = Arc::downgrade(&index);
        Some((id, NotedIndex { is_new: known.is_none(), index, watches, next_note: None }))
    }

    fn set_family(
        &self,
        reader: (&str, Option<&HeaderValue>),
        family: &str,
        indexes: Vec<Arc<ServedIndex>>,
    ) {
        self.families.insert((reader, family), indexes);
        self.changes_of(reader, family).bump();
    }

    /// Whether the `ETag` or `Last-Modified` in `fields` belongs to a different version than `index`.
    pub(super) fn is_other_version(&self, index: &ServedIndex, fields: &HeaderMap) -> bool {
        index.tag.is_some_and(|tag| {
            tag != self.hasher.hash_one(validator(fields).map(HeaderValue::as_bytes))
        })
    }

    /// Returns the indexes in the group `family` that were recently served on the same route with the same credentials as `client`.
    pub(super) fn served_indexes(
        &self,
        client: &ProxyRequest,
        family: &str,
    ) -> Vec<Arc<ServedIndex>> {
        self.families
            .get((route_and_credentials(client), family))
            .map(|(all, _)| all)
            .unwrap_or_default()
    }

    /// Forgets an index that cannot be read any more.
    pub(super) fn forget(&self, client: &ProxyRequest, family: &str, page: &IndexPage) {
        let _changing = self.changing.lock();
        self.set_family(
            route_and_credentials(client),
            family,
            self.indexes_except(route_and_credentials(client), family, page),
        );
    }

    fn indexes_except(
        &self,
        reader: (&str, Option<&HeaderValue>),
        family: &str,
        page: &IndexPage,
    ) -> Vec<Arc<ServedIndex>> {
        let mut indexes =
            self.families.get((reader, family)).map(|(all, _)| all).unwrap_or_default();
        indexes
            .retain(|known| (&known.page.path, &known.page.accept) != (&page.path, &page.accept));
        indexes
    }
}

fn validator(fields: &HeaderMap) -> Option<&HeaderValue> {
    fields.get(ETAG).or_else(|| fields.get(LAST_MODIFIED))
}

/// Returns the request's route name and `Authorization` header. Served indexes are tracked separately for each such pair.
pub(super) fn route_and_credentials(client: &ProxyRequest) -> (&str, Option<&HeaderValue>) {
    (client.route.name(), client.headers.get(AUTHORIZATION))
}
