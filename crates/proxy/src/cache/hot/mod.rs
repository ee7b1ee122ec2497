//! A per-thread table of recently served responses, indexed by host and request target.
//!
//! Most hits are for few responses. The table holds a handle to each stored response and its prebuilt headers, so a hit builds no cache key
//! and parses no metadata. Each hit still checks that the response is fresh and has not been replaced or removed.
pub(crate) mod table;

use std::cell::RefCell;
use std::ops::Range;
use std::sync::{Arc, Weak};
use std::time::Duration;

use arc_swap::ArcSwap;
use bytes::Bytes;
use http::header::{
    CONTENT_LENGTH, CONTENT_RANGE, FORWARDED, HOST, HeaderMap, LOCATION, SET_COOKIE, VARY,
};
use http::request::Parts;
use http::{HeaderName, HeaderValue, Method, StatusCode, Uri};
use straightway_cache::{Known, Object};
use straightway_caching::structured::members;
use straightway_caching::{
    Answer, CACHE_STATUS, CacheStatus, Lookup, RequestHead, Stored, Timestamp,
};

use self::table::HotTable;
use crate::cache::lookup::LookupCandidate;
use crate::cache::response::CACHE_NAME;
use crate::cache::service::HttpCache;
use crate::origin::peers::Peers;
use crate::ranges::{content_range, remove_checksums};
use crate::request::ProxyRequest;
use crate::route::{Route, RouteId, Routes};
use crate::shared::sharing::{CachedBody, Grant};
use crate::store::responses::now;
use crate::store::stored_response::StoredResponse;
use crate::store::variants::VariantList;

/// Total memory in bytes for the per-thread tables of recently served responses, divided equally among the threads. Mirrors have separate
/// tables with an equal budget.
const ALL_THREADS_BYTES: usize = 24 << 20;
/// Minimum memory in bytes for one thread's table of recently served responses.
const MIN_THREAD_BYTES: usize = 256 << 10;
/// Maximum combined size in bytes of the response head and request target for an entry in the hot table.
pub(crate) const MAX_TEXT_BYTES: usize = 4096;
/// The memory of an entry of a `HeaderMap`, in bytes.
pub(crate) const HEADER_ENTRY_BYTES: usize = 112;
/// The estimated size in bytes of a cached object's metadata, excluding its strings and its list of parts.
const METADATA_BYTES: usize = 512;

thread_local! {
    static HOT: RefCell<Option<HotTable<HotEntry>>> = const { RefCell::new(None) };
}

/// A response served from the current thread's table of recently used responses.
#[derive(Debug)]
pub struct HotHit {
    /// The response status: 200, 206 or 304.
    pub status: StatusCode,
    /// The response headers.
    pub fields: HeaderMap,
    /// The bytes to send. There are none for `HEAD` and 304.
    pub body: HotBody,
    /// The route that matched the request.
    pub route: RouteId,
    /// The [`url_hash`] of the request.
    pub hash: u64,
}

/// The bytes of a [`HotHit`].
#[derive(Debug)]
pub enum HotBody {
    /// A range of a stored body.
    Stored(Object, Range<u64>),
    /// Bytes that a mirror has generated.
    Generated(Bytes),
}

/// Identifies the fresh cached response that answered a mirror's internal request. Attached to the response as an extension.
#[derive(Debug, Clone)]
pub(crate) struct FreshResponseHandle {
    pub(crate) object_handle: Known,
    pub(crate) head: Arc<Stored>,
    /// An estimate of the memory that this value holds, in bytes.
    pub(crate) memory_bytes: usize,
}

/// The kinds of request that the per-thread table of recent responses can answer.
#[derive(Clone, Copy, PartialEq)]
enum RequestKind {
    Plain,
    /// The request has a condition or a range.
    Conditional,
    /// The request has `Cache-Control`, and may have conditions too.
    WithDirectives,
}

/// An entry in the per-thread table of recent responses, with the host, target and `Vary` header values that a request must match.
struct HotEntry {
    /// The version of the routing table (`Routes::table_id`) when the response was remembered.
    routes_version: u64,
    /// The soft purge counter when this entry was created. The entry is valid only while the counter is unchanged.
    soft_purge_count: u64,
    /// The request's route. The reference is weak, so that a reload frees the route.
    route: Weak<Route>,
    route_id: RouteId,
    host: HeaderValue,
    target: Box<str>,
    object_handle: Known,
    /// A handle to the cached list of `Vary` variants that includes this response. `None` if the response does not vary.
    variant_list: Option<Known>,
    /// Whether the clients use HTTPS.
    is_https: bool,
    /// The request fields that `Vary` names, with the values of the client that first got the response.
    vary_values: Box<[(HeaderName, Option<HeaderValue>)]>,
    head: Arc<Stored>,
    /// The prebuilt response headers. They include `Age`, so they are valid only during `valid_ms`.
    headers: HeaderMap,
    valid_ms: Range<u64>,
}

impl HttpCache {
    /// Answers a `GET` or `HEAD` request from this thread's table of recent responses. On `None`, the caller must use the slower
    /// [`Self::get`], which also fills the table.
    pub(crate) fn find_hot(
        &self,
        routes: &ArcSwap<Routes>,
        request: &Parts,
        is_https: bool,
    ) -> Option<HotHit> {
        let Parts { method, uri, headers, .. } = request;
        let host = headers.get(HOST)?;
        let target = uri.path_and_query()?.as_str();
        HOT.with_borrow_mut(|table| {
            // Search the table before any other check, because requests for uploaded objects also get here and should leave quickly.
            let is_match =
                |entry: &HotEntry| entry.matches_request(host, target, headers, is_https);
            let table = table.as_mut()?;
            let hash = url_hash(host.as_bytes(), target);
            let entry = table.find(hash, is_match)?;
            let kind = RequestKind::classify(method, uri, headers)?;
            // Check before opening the object that this member has applied every acknowledged purge, so that a purged response is never
            // served.
            let is_current = self.origins.members.as_ref().is_none_or(Peers::is_surely_current);
            let now = now();
            if !is_current
                || entry.routes_version != routes.load().table_id
                || entry.soft_purge_count != self.store.soft_purges.update_count()
                || !entry.update_age(now)
            {
                return None;
            }
            let object =
                self.store.reopen_by_handle(&entry.object_handle, entry.variant_list.as_ref())?;
            entry.answer(request, hash, kind, object, now)
        })
    }
}

/// Adds the fresh response in `grant` to this thread's table, where [`HttpCache::find_hot`] finds it. Skips responses that the table cannot
/// serve, such as sliced or client-specific ones. `variants` is the key's list of `Vary` variants, if any.
pub(crate) fn insert_response(
    cache: &HttpCache,
    request: &ProxyRequest,
    variants: Option<&(Arc<VariantList>, Known)>,
    grant: &Grant,
) {
    let CachedBody::Stored(StoredResponse { object, slices: None, .. }) = grant.body() else {
        return;
    };
    if request.client.is_member
        || request.is_mirror_step()
        || RequestKind::classify(&request.method, &request.uri, &request.headers).is_none()
    {
        return;
    }
    let head = grant.head();
    let host = &request.original.host;
    let target = request.original.path_and_query.as_str();
    let vary_values =
        if head.varies() { collect_vary_values(head, &request.headers) } else { Box::default() };
    // Skip a key whose variants have different `Vary` headers, because a newer variant might be the better match for another request.
    let is_only_match = variants.is_none_or(|(variants, _)| variants.vary_sets.len() == 1);
    let is_personal =
        vary_values.iter().any(|(name, _)| name == FORWARDED || name == "x-forwarded-for")
            || head.headers().keys().any(|name| name == SET_COOKIE || name == LOCATION);
    let vary_bytes: usize =
        vary_values.iter().filter_map(|(_, value)| value.as_ref()).map(HeaderValue::len).sum();
    let request_bytes = host.len() + target.len() + vary_bytes;
    // A soft purge may have happened since the lookup. Read the counter before checking for one, so that any later purge invalidates the
    // entry.
    let soft_purge_count = cache.store.soft_purges.update_count();
    if !is_only_match
        || cache.store.soft_purges.stale_copy_if_purged(request.key(), head, None).is_some()
        || is_personal
        || object.is_empty()
        || head.status() != StatusCode::OK
        || head.freshness().must_validate()
        || object.attributes().len() + request_bytes > MAX_TEXT_BYTES
    {
        return;
    }
    let is_https = request.client.is_https;
    let make_entry = || HotEntry {
        routes_version: request.route.table_id,
        soft_purge_count,
        route: Arc::downgrade(&request.route),
        route_id: request.route.id(),
        host: host.clone(),
        target: target.into(),
        object_handle: object.known(),
        variant_list: variants.map(|(_, variant_list)| variant_list.clone()),
        is_https,
        vary_values,
        head: head.clone(),
        headers: HeaderMap::new(),
        valid_ms: 0..0,
    };
    // Count the headers twice, because their map doubles its capacity when `Age` is added.
    let header_bytes = (2 * head.headers().len() + 2) * HEADER_ENTRY_BYTES;
    let entry_bytes =
        size_of::<HotEntry>() + header_bytes + request_bytes + estimate_memory_bytes(head, object);
    let entry_bytes = u32::try_from(entry_bytes).unwrap_or(u32::MAX);
    HOT.with_borrow_mut(|table| {
        let table = table.get_or_insert_with(|| thread_table(cache));
        let is_match =
            |entry: &HotEntry| entry.matches_request(host, target, &request.headers, is_https);
        table.replace(url_hash(host.as_bytes(), target), is_match, entry_bytes, make_entry);
    });
}

/// Creates one thread's table of recent responses, sized to that thread's share of the memory budget.
pub(crate) fn thread_table<T>(cache: &HttpCache) -> HotTable<T> {
    HotTable::new((ALL_THREADS_BYTES / cache.origins.thread_count()).max(MIN_THREAD_BYTES))
}

/// Returns `(interval, value)`, where `value` is the `Cache-Status` for a hit at `now`. That value and `Age` stay correct during `interval`
/// (Unix milliseconds). Returns `None` if the response is stale.
pub(crate) fn cache_status_at(head: &Stored, now: Timestamp) -> Option<(Range<u64>, HeaderValue)> {
    let freshness = Some(head.freshness()).filter(|freshness| freshness.is_fresh(now))?;
    // When the age is exactly a whole second, the rounded TTL drops one millisecond later, so the value is valid only that long.
    let remaining_ms = match freshness.age(now).subsec_millis() {
        0 => 1,
        subsec_ms => 1000 - u64::from(subsec_ms),
    };
    let cache_status = CacheStatus::hit(freshness.ttl_seconds(now)).to_value(CACHE_NAME);
    Some((now.unix_ms()..now.unix_ms() + remaining_ms, cache_status))
}

impl FreshResponseHandle {
    /// The time for which the response stays fresh.
    pub(crate) fn time_to_live(&self, now: Timestamp) -> Duration {
        let freshness = self.head.freshness();
        freshness.lifetime().saturating_sub(freshness.age(now))
    }

    /// Creates a handle to the cached response in `grant`. Returns `None` if the response is not stored as one object, has `Vary` variants,
    /// is stale, or must be revalidated on each use.
    pub(crate) fn from_grant(candidate: &LookupCandidate, grant: &Grant) -> Option<Self> {
        let CachedBody::Stored(StoredResponse { object, slices: None, .. }) = grant.body() else {
            return None;
        };
        let head = grant.head();
        let freshness = grant.head().freshness();
        let is_reusable = freshness.is_fresh(candidate.now) && !freshness.must_validate();
        (is_reusable && candidate.variants.is_none()).then(|| Self {
            object_handle: object.known(),
            head: head.clone(),
            memory_bytes: estimate_memory_bytes(head, object),
        })
    }
}

/// Returns each header name in the response's `Vary`, with its value in `request_headers`.
fn collect_vary_values(
    head: &Stored,
    request_headers: &HeaderMap,
) -> Box<[(HeaderName, Option<HeaderValue>)]> {
    let names = head.headers().get_all(VARY).iter().flat_map(|line| members(line.as_bytes()));
    // Copy the values, because the originals would keep the connection's read buffer alive.
    let copy = |value: &HeaderValue| HeaderValue::from_bytes(value.as_bytes()).ok();
    names
        .filter_map(|name| HeaderName::from_bytes(name).ok())
        .map(|name| (name.clone(), request_headers.get(name).and_then(copy)))
        .collect()
}

impl RequestKind {
    /// Classifies a request. Returns `None` if the request needs a full cache lookup, for example because it has duplicate headers or comes
    /// from another member.
    fn classify(method: &Method, uri: &Uri, headers: &HeaderMap) -> Option<Self> {
        // The table compares only `Host` and the first line of each header. So reject duplicate headers, and a target with its own host,
        // which overrides `Host`.
        if !matches!(*method, Method::GET | Method::HEAD)
            || uri.authority().is_some()
            || headers.len() != headers.keys_len()
        {
            return None;
        }
        let mut kind = Self::Plain;
        for name in headers.keys() {
            let value_is =
                |option: &str| headers[name].as_bytes().eq_ignore_ascii_case(option.as_bytes());
            match name.as_str() {
                "straightway-member" | "straightway-warm" | "transfer-encoding" | "upgrade" => {
                    return None;
                }
                // `Connection` can mark any other header as hop-by-hop, and that header would then have to be ignored.
                "connection" if !value_is("keep-alive") && !value_is("close") => return None,
                "cache-control" => kind = Self::WithDirectives,
                "if-match"
                | "if-modified-since"
                | "if-none-match"
                | "if-unmodified-since"
                | "range"
                    if kind == Self::Plain =>
                {
                    kind = Self::Conditional;
                }
                _ => {}
            }
        }
        Some(kind)
    }
}

impl HotEntry {
    /// Builds the hit, applying the request's conditions and range. Returns `None` if the slow path is needed, as for revalidation or
    /// multiple ranges.
    fn answer(
        &self,
        request: &Parts,
        hash: u64,
        kind: RequestKind,
        object: Object,
        now: Timestamp,
    ) -> Option<HotHit> {
        let len = object.len();
        let answer = match kind {
            RequestKind::Plain => Answer::Whole,
            RequestKind::WithDirectives if !self.satisfies(request, now) => return None,
            _ => self.head.answer(&RequestHead::from(request), len, now),
        };
        let (status, headers, range) = match answer {
            Answer::Whole if request.method == Method::GET => {
                (StatusCode::OK, self.headers.clone(), 0..len)
            }
            Answer::Whole => (StatusCode::OK, self.headers_with(CONTENT_LENGTH, len.into()), 0..0),
            Answer::Part(range) => {
                let mut headers = self.headers_with(CONTENT_RANGE, content_range(&range, len));
                remove_checksums(&mut headers);
                (StatusCode::PARTIAL_CONTENT, headers, range)
            }
            Answer::NotModified => {
                let mut headers = self.head.not_modified_headers_at(now);
                let node_status = self.headers.get_all(CACHE_STATUS).iter().next_back()?;
                headers.append(CACHE_STATUS, node_status.clone());
                (StatusCode::NOT_MODIFIED, headers, 0..0)
            }
            Answer::Parts(_) | Answer::Unsatisfiable | Answer::Forward => return None,
        };
        Some(HotHit {
            status,
            fields: headers,
            body: HotBody::Stored(object, range),
            route: self.route_id,
            hash,
        })
    }

    /// Whether the request's `Cache-Control` allows this response to be served without revalidation.
    fn satisfies(&self, request: &Parts, now: Timestamp) -> bool {
        self.route.upgrade().is_some_and(|route| {
            let stored = std::slice::from_ref(&self.head);
            matches!(route.settings.policy.look_up(&request.into(), stored, now), Lookup::Serve(_))
        })
    }

    /// Returns a copy of the response headers with `name` set to `value`.
    fn headers_with(&self, name: HeaderName, value: HeaderValue) -> HeaderMap {
        let mut headers = self.headers.clone();
        headers.insert(name, value);
        headers
    }

    /// Whether a request has the same host, target, scheme and `Vary` fields as the one that first got the response.
    fn matches_request(
        &self,
        host: &HeaderValue,
        target: &str,
        request_headers: &HeaderMap,
        is_https: bool,
    ) -> bool {
        *self.target == *target
            && self.host == *host
            && self.is_https == is_https
            && self
                .vary_values
                .iter()
                .all(|(name, value)| request_headers.get(name) == value.as_ref())
    }

    /// Updates `Age` and `Cache-Status` if they are out of date. Returns `false` if the response is no longer fresh.
    fn update_age(&mut self, now: Timestamp) -> bool {
        if self.valid_ms.contains(&now.unix_ms()) {
            return true;
        }
        let Some((valid_ms, cache_status)) = cache_status_at(&self.head, now) else { return false };
        self.headers = self.head.headers_at(now);
        // Remove `Content-Length`, because hyper derives it from the body.
        self.headers.remove(CONTENT_LENGTH);
        self.headers.append(CACHE_STATUS, cache_status);
        self.valid_ms = valid_ms;
        true
    }
}

/// Estimates the memory in bytes used by a stored response's headers and object metadata.
fn estimate_memory_bytes(head: &Stored, object: &Object) -> usize {
    let fixed_bytes = size_of::<Stored>() + METADATA_BYTES;
    let text_bytes = object.attributes().len() + object.meta().key.len();
    // The metadata lists the body's extents, which takes at most 64 bytes per MiB of body.
    let extent_list_bytes = usize::try_from(object.len() >> 14).unwrap_or(usize::MAX / 2);
    fixed_bytes + head.headers().capacity() * HEADER_ENTRY_BYTES + text_bytes + extent_list_bytes
}

/// Hashes a host and request target. The hash is unkeyed, because a collision only evicts a hot table entry and causes a normal lookup.
pub fn url_hash(host: &[u8], target: impl AsRef<[u8]>) -> u64 {
    let mut hash = 0_u64;
    let mut add =
        |word: u64| hash = (hash.rotate_left(5) ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    for text in [host, target.as_ref()] {
        let (words, rest) = text.as_chunks::<8>();
        for word in words {
            add(u64::from_le_bytes(*word));
        }
        add(rest.iter().fold(1, |word, byte| word << 8 | u64::from(*byte)));
    }
    hash
}
