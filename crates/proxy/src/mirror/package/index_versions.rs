//! [`IndexVersionTracker`]: tracks recently served package indexes, when each version was first seen, and which files it lists.
//!
//! Cluster members share this information, because a client may request an index from one member and its files from another.
use std::hash::{BuildHasher as _, RandomState};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::join_all;
use http::header::{AGE, AUTHORIZATION, DATE, ETAG, LAST_MODIFIED};
use http::{HeaderMap, HeaderValue};
use parking_lot::Mutex;
use straightway_mirrors::IndexedFile;
use tokio::time::{Instant, timeout};

use crate::bounded_table::BoundedTable;
use crate::cache::response::ProxyResponse;
use crate::changes::{ChangeCounter, ChangeSnapshot};
use crate::clock::now_ms;
use crate::mirror::responses::ServedIndex;
use crate::origin::membership::ProxyCall;
use crate::origin::peers::Peers;
use crate::payloads::index::IndexNotification;
use crate::reason::served::ProxyCacheOutcome;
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
/// Minimum interval between notifications to other members that an unchanged index was served.
const NOTIFY_INTERVAL: Duration = Duration::from_secs(5);
/// Before a package index is sent to a client, the other members are notified of its version. This is the timeout for that notification.
const NOTIFY_TIMEOUT: Duration = Duration::from_millis(500);

/// Tracks which versions of package indexes clients have recently received. Versions are tracked per set of credentials, because the
/// service may return a different index to each user.
#[derive(Debug, Default)]
pub(crate) struct IndexVersionTracker {
    /// Caches whether an index lists a file, keyed by index version and file path.
    pub(super) findings: BoundedTable<IndexSearchResult, MAX_VERSIONS>,
    /// The signed links that were found in an index.
    pub(super) signed_links: BoundedTable<(), MAX_FAMILIES>,
    /// The files with signed links that a recheck has found to be still listed in the origin's index.
    pub(super) confirmed_files: BoundedTable<(), MAX_FAMILIES>,
    /// For each package index, the listed files whose content changes together with the index. Taken from the index's latest version. The
    /// field's name means members of an index, not of the cluster.
    pub(crate) members: BoundedTable<Arc<[IndexedFile]>, MAX_INDEXES>,
    /// The indexes in each family (a group of indexes that may list the same files), most recently served first.
    families: BoundedTable<Vec<Arc<ServedIndex>>, MAX_FAMILIES>,
    family_changes: FamilyCounters,
    /// For each index, the hash of its `ETag` or `Last-Modified`, and when that version was first seen (Unix milliseconds).
    validators: BoundedTable<(u64, u64), MAX_VERSIONS>,
    /// The index versions that this member has reported to the other members. An entry's age is the time since the last report.
    reported_versions: BoundedTable<(), MAX_VERSIONS>,
    hasher: RandomState,
    update_lock: Mutex<()>,
}

#[derive(Debug)]
struct FamilyCounters(Box<[ChangeCounter]>);

/// The result of recording that an index was served to a client.
pub(super) struct TrackedIndex {
    /// Whether the index's version is new to the clients of this member.
    pub(super) is_new: bool,
    /// The entry for the served index. The reference dies when [`IndexVersionTracker`] drops that entry.
    pub(super) index: Weak<ServedIndex>,
    /// One watch for each family (a group of indexes that may list the same files) of this index. A watch detects when another index or
    /// index version is served in that family.
    pub(super) watches: Vec<ChangeSnapshot>,
    /// The time until the other members must be notified again that this index is in use. `None` outside a cluster.
    pub(super) next_notify_in: Option<Duration>,
}

/// What a version of an index says about a file.
#[derive(Debug, Clone)]
pub(super) enum IndexSearchResult {
    /// The index lists the file. `query` is a hash of the query string in the link to the file.
    Listed {
        digest: Option<String>,
        query: Option<[u8; 16]>,
    },
    Unlisted,
    Unsearchable,
}

impl Default for FamilyCounters {
    fn default() -> Self {
        Self((0..FAMILY_COUNTERS).map(|_| ChangeCounter::default()).collect())
    }
}

impl IndexVersionTracker {
    /// Records that an index was served, and notifies the other members. Returns `None` if the index path is too long to track.
    pub(super) async fn record_served(
        &self,
        note: IndexNotification,
        members: Option<&Peers>,
    ) -> Option<TrackedIndex> {
        let (id, mut recorded_index) = self.apply(&note)?;
        let Some(members) = members else { return Some(recorded_index) };
        let last_report = self.reported_versions.get((id, note.is_stale));
        let remaining = last_report.and_then(|((), age)| NOTIFY_INTERVAL.checked_sub(age));
        recorded_index.is_new = false;
        recorded_index.next_notify_in = remaining.or(Some(NOTIFY_INTERVAL));
        if remaining.is_none_or(|remaining| remaining.is_zero()) {
            let call = ProxyCall::Index(Box::new(note.clone()));
            let calls =
                members.other_ids().into_iter().map(|id| members.call_member(id, call.clone()));
            drop(timeout(NOTIFY_TIMEOUT, join_all(calls)).await);
            // Mark the index as reported only after the calls, so that no concurrent client gets the index before the other members know of
            // it.
            recorded_index.is_new = self.reported_versions.get((id, note.is_stale)).is_none();
            self.reported_versions.insert((id, note.is_stale), ());
        }
        Some(recorded_index)
    }

    /// Records that `index` was served again, without moving it to the front of the most-recently-served list. The caller must therefore
    /// ensure that `index` is still the last index served for its files.
    pub(crate) fn record_served_again(&self, index: &ServedIndex) {
        index.mark_served();
        self.validators.touch(index.validator_entry);
        index.family_entries.iter().for_each(|entry| self.families.touch(*entry));
    }

    /// Watches `family`, a group of package indexes that may list the same files. The watch fires when a different index or index version
    /// from that group is served to `requester`, which is `(route name, client credentials)`.
    pub(super) fn watch(
        &self,
        requester: (&str, Option<&HeaderValue>),
        family: &str,
    ) -> ChangeSnapshot {
        self.changes_of(requester, family).snapshot()
    }

    fn changes_of(&self, requester: (&str, Option<&HeaderValue>), family: &str) -> &ChangeCounter {
        let slot = self.hasher.hash_one((requester, family)) % FAMILY_COUNTERS as u64;
        &self.family_changes.0[usize::try_from(slot).unwrap_or_default()]
    }

    /// Handles another member's notification that it has served an index ([`ProxyCall::Index`]).
    pub(crate) fn handle_member_call(&self, note: &IndexNotification) {
        self.apply(note);
    }

    /// Records a served index in this node's tables, and returns its [`ServedIndex::id`] and tracking state. Returns `None` if the index
    /// path is too long or the credentials are malformed.
    fn apply(&self, note: &IndexNotification) -> Option<(u64, TrackedIndex)> {
        let page = Some(&note.page).filter(|page| page.target.len() <= MAX_TARGET_BYTES)?;
        let credentials = note.login.as_deref().map(HeaderValue::from_bytes).transpose().ok()?;
        let requester = (&*note.route, credentials.as_ref());
        let validator = note.validator.as_deref();
        let validator_hash = self.hasher.hash_one(validator.or(note.date.as_deref()));
        let key = (requester, &page.path, &page.accept);
        let _update_guard = self.update_lock.lock();
        let previous_version =
            self.validators.get(key).map(|(previous_version, _)| previous_version);
        let known = previous_version
            .filter(|(known, _)| {
                *known == validator_hash && (validator.is_some() || !note.is_from_origin)
            })
            .map(|(_, first_seen_ms)| first_seen_ms);
        // After a restart, only `Age` shows when a cached index was fetched, and so which files are older than the index. Subtract a
        // second, because `Age` may be rounded up.
        let age_secs =
            note.age_seconds.filter(|_| previous_version.is_none() && !note.is_from_origin);
        let age_ms = age_secs.unwrap_or_default().saturating_sub(1).saturating_mul(1000);
        let first_seen_ms = known.unwrap_or_else(|| now_ms().saturating_sub(age_ms));
        if known.is_none() {
            self.validators.insert(key, (validator_hash, first_seen_ms));
        }
        let id = self.hasher.hash_one((key, validator_hash, first_seen_ms));
        let is_stale = note.is_stale;
        let latest_in =
            |family: &String| self.families.get((requester, family.as_str()))?.0.into_iter().next();
        // Reuse the existing entry if the index is unchanged, so that the remembered responses for its files stay valid.
        let unchanged_index = note.families.first().and_then(latest_in);
        let unchanged_index = unchanged_index.filter(|latest| {
            (latest.id, latest.is_stale) == (id, is_stale) && latest.page == *page
        });
        let index = unchanged_index
            .inspect(|unchanged_index| unchanged_index.mark_served())
            .unwrap_or_else(|| {
                let validator_hash = validator.map(|_| validator_hash);
                let last_served = Instant::now().into();
                let family_hash =
                    |family: &String| self.families.hash_of((requester, family.as_str()));
                Arc::new(ServedIndex {
                    page: page.clone(),
                    id,
                    first_seen_ms,
                    is_stale,
                    validator_hash,
                    last_served,
                    validator_entry: self.validators.hash_of(key),
                    family_entries: note.families.iter().map(family_hash).collect(),
                })
            });
        for family in &note.families {
            if latest_in(family).is_none_or(|latest| !Arc::ptr_eq(&latest, &index)) {
                let mut indexes = self.indexes_except(requester, family, page);
                indexes.truncate(MAX_INDEXES - 1);
                indexes.insert(0, index.clone());
                self.set_family(requester, family, indexes);
            }
        }
        let watches = note.families.iter().map(|family| self.watch(requester, family)).collect();
        let index = Arc::downgrade(&index);
        Some((id, TrackedIndex { is_new: known.is_none(), index, watches, next_notify_in: None }))
    }

    fn set_family(
        &self,
        requester: (&str, Option<&HeaderValue>),
        family: &str,
        indexes: Vec<Arc<ServedIndex>>,
    ) {
        self.families.insert((requester, family), indexes);
        self.changes_of(requester, family).bump();
    }

    /// Whether the `ETag` or `Last-Modified` in `headers` belongs to a different version than `index`.
    pub(super) fn is_other_version(&self, index: &ServedIndex, headers: &HeaderMap) -> bool {
        index.validator_hash.is_some_and(|validator_hash| {
            validator_hash != self.hasher.hash_one(validator(headers).map(HeaderValue::as_bytes))
        })
    }

    /// Returns the indexes in the group `family` that were recently served on the same route with the same credentials as `client_request`.
    pub(super) fn served_indexes(
        &self,
        client_request: &ProxyRequest,
        family: &str,
    ) -> Vec<Arc<ServedIndex>> {
        self.families
            .get((route_and_credentials(client_request), family))
            .map_or_default(|(indexes, _)| indexes)
    }

    /// Forgets an index that cannot be read any more.
    pub(crate) fn forget(&self, client_request: &ProxyRequest, family: &str, page: &IndexPage) {
        let _update_guard = self.update_lock.lock();
        self.set_family(
            route_and_credentials(client_request),
            family,
            self.indexes_except(route_and_credentials(client_request), family, page),
        );
    }

    fn indexes_except(
        &self,
        requester: (&str, Option<&HeaderValue>),
        family: &str,
        page: &IndexPage,
    ) -> Vec<Arc<ServedIndex>> {
        let mut indexes = self.families.get((requester, family)).map_or_default(|(all, _)| all);
        indexes
            .retain(|index| (&index.page.path, &index.page.accept) != (&page.path, &page.accept));
        indexes
    }
}

pub(super) fn index_notification(
    client_request: &ProxyRequest,
    families: Vec<String>,
    page: IndexPage,
    response: &ProxyResponse,
) -> IndexNotification {
    let headers = response.head.headers();
    let served = response.result.served;
    let (route, credentials) = route_and_credentials(client_request);
    let [credentials, validator, date] = [credentials, validator(headers), headers.get(DATE)]
        .map(|value| value.map(|value| value.as_bytes().to_vec()));
    IndexNotification {
        route: route.to_owned(),
        login: credentials,
        families,
        page,
        validator,
        date,
        age_seconds: parse_header(headers, &AGE),
        is_from_origin: served.waits_for_origin(),
        is_stale: served == ProxyCacheOutcome::Stale,
    }
}

fn validator(headers: &HeaderMap) -> Option<&HeaderValue> {
    headers.get(ETAG).or_else(|| headers.get(LAST_MODIFIED))
}

/// Returns the request's route name and `Authorization` header. Served indexes are tracked separately for each such pair.
pub(super) fn route_and_credentials(client_request: &ProxyRequest) -> (&str, Option<&HeaderValue>) {
    (client_request.route.name(), client_request.headers.get(AUTHORIZATION))
}
