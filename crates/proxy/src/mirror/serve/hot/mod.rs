//! A per-thread table of recent mirror responses, so that a repeated request skips the mirror's lookups.
//!
//! A response is reused for requests with the same [selector], which includes the credentials, until a part of its basis changes. Most
//! responses are built from one or two fresh cache entries that the client may read:
//!
//! | reuse ends on | detected through |
//! |---|---|
//! | expiry of either cache entry | the stored headers |
//! | a purge, an eviction, a newer response, revoked credentials | the cache's index |
//! | a soft purge, a reload, a change of the artifact records | change counters |
//! | a new version of a package index that may list the file | the change counter of that group of indexes |
//! | loss of this member's lease to serve | the cluster |
//!
//! *Derived* responses are generated from artifact records and any number of cache entries. They are used for offline mirrors, models
//! imported from a folder, and pages to which kept versions were added. They are reused for a second, unless a purge or any change to this
//! node's cache comes first.
mod selector;

use std::cell::RefCell;
use std::ops::Range;
use std::sync::{Arc, Weak};

use arc_swap::ArcSwap;
use bytes::Bytes;
use http::header::{AGE, Entry, HeaderMap};
use http::request::Parts;
use http::{Method, StatusCode};
use straightway_cache::Known;
use straightway_caching::{CACHE_STATUS, Timestamp};

use self::selector::{OwnedSelector, RequestSelector};
use crate::cache::hot::table::HotTable;
use crate::cache::hot::{self, FreshResponseHandle, HotBody, HotHit, MAX_TEXT_BYTES};
use crate::cache::response::{CacheResult, ProxyBody, ProxyResponse};
use crate::changes::ChangeSnapshot;
use crate::mirror::entries::{MirrorEntries, StoredRevision};
use crate::mirror::package::PackageIndexes;
use crate::mirror::pulls::Pull;
use crate::mirror::responses::{ResponseDependencies, RewrittenFromStore, ServedIndex};
use crate::origin::peers::Peers;
use crate::reason::served::ProxyCacheOutcome;
use crate::request::ProxyRequest;
use crate::request::mirrored::MirrorStep;
use crate::route::{RouteId, Routes};
use crate::store::responses::now;

/// Maximum size of a generated page in a thread's table of recent responses. A larger page would evict many entries and save little time,
/// because sending it costs more than looking it up.
pub(super) const MAX_GENERATED_PAGE_BYTES: usize = 256 << 10;

thread_local! {
    static ANSWERS: RefCell<Option<HotTable<HotMirrorEntry>>> = const { RefCell::new(None) };
}

/// Accompanies a mirror response from a thread's table of recent responses ([`HotHit`]). Used to update the download statistics, and to
/// fetch the rest of the body from the origin if necessary.
#[derive(Debug)]
pub struct MirrorHit {
    /// Whether the answer counts as a hit, and if not, why.
    pub result: CacheResult,
    /// How to fetch the body from the origin again, as `(kind of request, whether it carries the client's credentials)`. Set only if the
    /// body is read from a fresh cached response.
    pub(super) refetch_step: Option<(MirrorStep, bool)>,
    pub(super) pull: Option<Pull>,
}

/// A snapshot of the node's change counters, taken before a request is handled. The response may be remembered for repeated requests, and
/// becomes invalid when the counters change.
pub(super) struct NodeChangeCounts {
    soft_purge_count: u64,
    records_watch: Option<ChangeSnapshot>,
    cache_revision: Option<StoredRevision>,
}

struct HotMirrorEntry {
    selector: OwnedSelector,
    /// The version of the routing table (`Routes::table_id`) when the answer was remembered.
    routes_version: u64,
    route_id: RouteId,
    soft_purge_count: u64,
    watches: Box<[ChangeSnapshot]>,
    served_index: Option<Weak<ServedIndex>>,
    source: HotEntrySource,
    body: HotEntryBody,
    /// The time at which this entry expires, in Unix milliseconds. It expires earlier if the cached response in `source` becomes stale.
    expires_ms: u64,
    status: StatusCode,
    /// The response headers. Their `Age` must be updated when the current time leaves the interval `valid_ms`.
    headers: HeaderMap,
    valid_ms: Range<u64>,
    hit: Arc<MirrorHit>,
}

enum HotEntrySource {
    /// The headers come from the fresh stored response `head`. `is_name` is true if `head` is a *name*: a cache entry that only maps the
    /// URL to a separately stored body.
    Fresh {
        head: FreshResponseHandle,
        is_name: bool,
    },
    Derived(StoredRevision),
}

enum HotEntryBody {
    Stored(Known, Range<u64>),
    Generated(Bytes),
    /// A stored page, and a copy that was decoded or has the links of the client's public address.
    Rewritten(Known, Bytes),
}

/// Fills and checks the tables of all threads.
#[derive(Debug)]
pub(crate) struct HotResponses {
    pub(crate) entries: Arc<MirrorEntries>,
    pub(crate) indexes: Arc<PackageIndexes>,
}

impl HotResponses {
    /// Looks up a bodiless request in this thread's table of recent responses. On `None`, the caller must serve it in full.
    pub(crate) fn find_hot(
        &self,
        routes: &ArcSwap<Routes>,
        request: &Parts,
        is_https: bool,
    ) -> Option<(HotHit, Arc<MirrorHit>)> {
        ANSWERS.with_borrow_mut(|table| {
            let table = table.as_mut()?;
            let selector = RequestSelector::from_parts(request, is_https)?;
            let hash = selector.url_hash();
            let is_match = |entry: &HotMirrorEntry| selector.matches(&entry.selector);
            let entry = table.find(selector.table_hash(hash), is_match)?;
            // Reuse the response only while this member is up to date with the cluster. Otherwise it could have missed an acknowledged
            // purge of the response.
            let is_valid =
                self.entries.origins.members.as_ref().is_none_or(Peers::is_surely_current)
                    && entry.routes_version == routes.load().table_id
                    && entry.soft_purge_count == self.entries.store.soft_purges.update_count()
                    && entry.watches.iter().all(ChangeSnapshot::is_unchanged)
                    && entry.served_index.as_ref().is_none_or(|index| index.strong_count() > 0)
                    && entry.update_age(now(), self);
            if !is_valid {
                return None;
            }
            let name_handle = match &entry.source {
                HotEntrySource::Fresh { head, is_name } => is_name.then_some(&head.object_handle),
                HotEntrySource::Derived(revision)
                    if self.entries.stored_revision()? == *revision =>
                {
                    None
                }
                HotEntrySource::Derived(_) => return None,
            };
            let body = match &entry.body {
                HotEntryBody::Stored(object_handle, range) => HotBody::Stored(
                    self.entries.store.reopen_by_handle(object_handle, name_handle)?,
                    range.clone(),
                ),
                HotEntryBody::Generated(bytes) => HotBody::Generated(bytes.clone()),
                HotEntryBody::Rewritten(object_handle, bytes) => {
                    self.entries.store.reopen_by_handle(object_handle, name_handle)?;
                    HotBody::Generated(bytes.clone())
                }
            };
            let headers = entry.headers.clone();
            let hit =
                HotHit { status: entry.status, fields: headers, body, route: entry.route_id, hash };
            Some((hit, entry.hit.clone()))
        })
    }

    /// Reads the change counters that invalidate remembered responses. Returns `None` if this member's artifact records are not up to date.
    pub(super) fn node_change_counts(&self) -> Option<NodeChangeCounts> {
        let records_watch = match self.entries.cache.record_source() {
            Some(source) => Some(source.watch_changes()?),
            None => None,
        };
        let soft_purge_count = self.entries.store.soft_purges.update_count();
        Some(NodeChangeCounts {
            soft_purge_count,
            records_watch,
            cache_revision: self.entries.settled_revision(),
        })
    }

    /// Adds `response` to this thread's table of recent responses, if attached [`ResponseDependencies`] mark it as reusable.
    pub(super) fn insert_hot(
        &self,
        request: &ProxyRequest,
        counters: NodeChangeCounts,
        response: &mut ProxyResponse,
    ) {
        let Some(basis) = response.head.extensions_mut().remove::<ResponseDependencies>() else {
            return;
        };
        let Some(selector) = RequestSelector::from_request(request) else { return };
        let Some((source, body)) = source_and_body(&basis, counters.cache_revision, response)
        else {
            return;
        };
        let refetch_step = match (&source, &response.body) {
            (HotEntrySource::Fresh { .. }, ProxyBody::Stored(body)) => {
                body.request.mirror_request.as_ref()
            }
            _ => None,
        };
        let refetch_step = refetch_step.map(|mirror_request| {
            (mirror_request.step.clone(), mirror_request.credentials.is_some())
        });
        let (body_len, generated_bytes) = match &body {
            HotEntryBody::Stored(_, range) => (range.end - range.start, 0),
            HotEntryBody::Generated(bytes) | HotEntryBody::Rewritten(_, bytes) => {
                (bytes.len() as u64, bytes.len())
            }
        };
        let status = response.head.status();
        let headers = response.head.headers();
        let header_bytes: usize =
            headers.iter().map(|(name, value)| name.as_str().len() + value.len()).sum();
        if !matches!(status, StatusCode::OK | StatusCode::NOT_MODIFIED)
            || request.method == Method::HEAD && body_len > 0
            || generated_bytes > MAX_GENERATED_PAGE_BYTES
            || selector.text_len() + header_bytes > MAX_TEXT_BYTES
        {
            return;
        }
        let sources = basis.head.iter().chain(&basis.body);
        let bytes = size_of::<HotMirrorEntry>()
            + size_of::<MirrorHit>()
            + hot::HEADER_ENTRY_BYTES * headers.capacity()
            + header_bytes
            + generated_bytes
            + 2 * selector.text_len()
            + sources.map(|source| source.memory_bytes).sum::<usize>();
        let now = now();
        let make_entry = || HotMirrorEntry {
            selector: selector.to_owned(),
            routes_version: request.route.table_id,
            route_id: request.route.id(),
            soft_purge_count: counters.soft_purge_count,
            expires_ms: reuse_deadline_ms(&basis, now),
            watches: basis.watches.into_iter().chain(counters.records_watch).collect(),
            served_index: basis.served_index,
            source,
            body,
            status,
            headers: headers.clone(),
            valid_ms: now.unix_ms()..now.unix_ms(),
            hit: Arc::new(MirrorHit { result: response.result, refetch_step, pull: basis.pull }),
        };
        ANSWERS.with_borrow_mut(|table| {
            let table = table.get_or_insert_with(|| hot::thread_table(&self.entries.cache));
            let is_match = |response: &HotMirrorEntry| selector.matches(&response.selector);
            let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
            table.replace(selector.table_hash(selector.url_hash()), is_match, bytes, make_entry);
        });
    }
}

impl HotMirrorEntry {
    /// Returns whether this entry is still valid at `now`. An entry that comes from a fresh cached response is also refreshed once per
    /// second. The refresh updates `Age` and `Cache-Status`, and marks the cached response as used to delay its eviction.
    fn update_age(&mut self, now: Timestamp, responses: &HotResponses) -> bool {
        if self.valid_ms.contains(&now.unix_ms()) {
            return true;
        }
        let HotEntrySource::Fresh { head: FreshResponseHandle { head, object_handle, .. }, .. } =
            &self.source
        else {
            return self.valid_ms.start <= now.unix_ms() && now.unix_ms() < self.expires_ms;
        };
        let store = &responses.entries.store;
        let Some((valid_ms, cache_status)) = hot::cache_status_at(head, now) else { return false };
        // Reopen the entry with the headers to mark it as used. Otherwise the cache would evict that entry while its body is still in
        // demand.
        if now.unix_ms() >= self.expires_ms || store.reopen_by_handle(object_handle, None).is_none()
        {
            return false;
        }
        if let Some(index) = self.served_index.as_ref().and_then(Weak::upgrade) {
            responses.indexes.index_versions.record_served_again(&index);
        }
        if let Some(age) = head.headers_at(now).remove(AGE) {
            self.headers.insert(AGE, age);
        }
        if let Entry::Occupied(mut lines) = self.headers.entry(CACHE_STATUS)
            && let Some(last_line) = lines.iter_mut().last()
        {
            *last_line = cache_status;
        }
        self.valid_ms = valid_ms.start..valid_ms.end.min(self.expires_ms);
        true
    }
}

/// Extracts the source and body of `response`, to store them in this thread's table of recent responses. Returns `None` if `response`
/// cannot be reused. `revision` is the cache's change counter. The caller must read it before building `response`.
fn source_and_body(
    basis: &ResponseDependencies,
    revision: Option<StoredRevision>,
    response: &ProxyResponse,
) -> Option<(HotEntrySource, HotEntryBody)> {
    let Some(head) = &basis.head else {
        let body = match &response.body {
            ProxyBody::Stored(body) => {
                HotEntryBody::Stored(body.object.known(), body.range.clone())
            }
            ProxyBody::Bytes(bytes) => HotEntryBody::Generated(bytes.clone()),
            ProxyBody::Empty => HotEntryBody::Generated(Bytes::new()),
            _ => return None,
        };
        return Some((HotEntrySource::Derived(revision?), body));
    };
    let object_handle = basis.body.as_ref().unwrap_or(head).object_handle.clone();
    let body = match &response.body {
        _ if response.result.served != ProxyCacheOutcome::Hit => return None,
        ProxyBody::Stored(body) => HotEntryBody::Stored(object_handle, body.range.clone()),
        ProxyBody::Empty => HotEntryBody::Stored(object_handle, 0..0),
        ProxyBody::Bytes(bytes)
            if response.head.extensions().get::<RewrittenFromStore>().is_some() =>
        {
            HotEntryBody::Rewritten(object_handle, bytes.clone())
        }
        _ => return None,
    };
    let source = HotEntrySource::Fresh { head: head.clone(), is_name: basis.body.is_some() };
    Some((source, body))
}

/// Returns the deadline for reusing a response, in Unix milliseconds. Two optional limits apply, and the earlier one wins:
/// `now + basis.lifetime`, and the expiry of the body if it is stored separately. Returns `u64::MAX` if there is no limit.
fn reuse_deadline_ms(basis: &ResponseDependencies, now: Timestamp) -> u64 {
    let body_ttl = basis.body.as_ref().map(|body| body.time_to_live(now));
    let remaining = body_ttl.into_iter().chain(basis.lifetime).min();
    let remaining_ms = remaining.and_then(|remaining| u64::try_from(remaining.as_millis()).ok());
    now.unix_ms().saturating_add(remaining_ms.unwrap_or(u64::MAX))
}
