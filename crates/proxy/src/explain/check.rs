//! Checks for the `warm` command that the node could answer a `GET` without its origin, even after a crash.
//!
//! The check handles the request as usual, but only consults the cache. It waits for pending writes, looks for every slice and flushes the
//! disk, but neither reads nor sends file content. It also delays the eviction of the responses that it finds, so that the rest of the
//! `warm` run does not evict them.
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use futures_util::future::BoxFuture;
use http::header::{CACHE_CONTROL, CONTENT_LENGTH, ETAG};
use http::{Extensions, HeaderMap, HeaderValue, Method, StatusCode};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use straightway_caching::Forward;
use straightway_mirrors::StorageForm;
use tokio::time::{Instant, sleep, timeout_at};

use super::owner;
use crate::cache::response::ProxyResponse;
use crate::error::ProxyError;
use crate::logged::LoggedResult as _;
use crate::mirror::entries::{DryRun, StepSource};
use crate::mirror::serve::MirrorService;
use crate::origin::error::MemberError;
use crate::request::mirrored::{MirrorStep, parse_header};
use crate::request::{ProxyRequest, WARM_HEADER};
use crate::shared::sharing::{CachedResponse, Grant};
use crate::store::stored_response::StoredResponse;

/// The value of the [`EXPLAIN_HEADER`](super::EXPLAIN_HEADER) header with which an `OPTIONS` request asks for a [`CheckReport`].
pub const CHECK_COMMAND: &str = "check";
/// The request header that asks a check to fill in [`CheckReport::sizes`] too. This costs one call to each cluster member.
pub const WITH_SIZES_HEADER: &str = "straightway-with-sizes";
/// How long one check waits for pending cache writes.
const STORE_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for a whole check. It is below the one minute that CLI commands wait for a node.
const CHECK_TIMEOUT: Duration = Duration::from_secs(45);
const RETRY_DELAY: Duration = Duration::from_millis(5);
const ONLY_IF_CACHED_ANY_AGE: HeaderValue = HeaderValue::from_static("only-if-cached, max-stale");

/// The result of a `warm` check: whether the response to a `GET` is stored, and how much space the caches have.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct CheckReport {
    /// The stored response. `None` if it is missing, incomplete, or not known to be durable.
    pub stored: Option<CheckedResponse>,
    /// Whether the requested file is kept (protected from eviction). Can be true even if the file is missing.
    pub is_kept: bool,
    /// Whether the origin has recently sent the file with bytes that do not match its digest.
    pub has_wrong_digest: bool,
    /// The length of the largest body that the route stores.
    pub max_object: u64,
    /// The capacity of this node's cache, and of each owning member's cache that the check consulted.
    pub caches: Vec<CacheSpace>,
    /// The capacity ([`CacheSpace::bytes`]) of each running cluster member. Empty if the request lacks [`WITH_SIZES_HEADER`], the node is not in a
    /// cluster, or any member's capacity is unknown.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub sizes: Vec<u64>,
    /// The number of caches in the cluster, or 0 for a standalone node.
    pub members: u64,
}

/// A response that is stored with all its bytes.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct CheckedResponse {
    /// The length of the body in bytes, if it is stated.
    pub len: Option<u64>,
    /// The response's `ETag`.
    pub etag: Option<String>,
    /// Whether the origin requires revalidation for every request. If so, the response is not served during an outage, even if it is kept.
    pub needs_origin: bool,
    /// Whether this is a mirror's shared body, and all its bytes are known to have passed the digest check.
    pub is_verified: bool,
}

/// The space of one cache.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct CacheSpace {
    /// The name of the cluster member that has this cache. `None` for the node that sends the report.
    pub member: Option<String>,
    /// The maximum total size of stored files, in bytes.
    pub bytes: u64,
    /// The part of `bytes` used by kept files, which cannot be evicted.
    pub kept_bytes: u64,
}

struct WarmCheck {
    mirrors: Arc<MirrorService>,
    write_deadline: Instant,
    /// The cache capacities reported by the other members that this check consulted.
    peer_caches: Mutex<Vec<CacheSpace>>,
    is_kept: AtomicBool,
    is_verified: AtomicBool,
    has_wrong_digest: AtomicBool,
    has_silent_owner: AtomicBool,
}

pub(crate) async fn check(
    mirrors: &Arc<MirrorService>,
    request: &Arc<ProxyRequest>,
) -> CheckReport {
    let bodies = &mirrors.entries.bodies;
    let started_at = Instant::now();
    let visit = WarmCheck::new(mirrors, started_at + STORE_TIMEOUT);
    let check_future = async {
        let response = match request.preset() {
            Some(preset) => {
                let result =
                    mirrors.serve(request, preset, StepSource::DryRun(visit.clone())).await;
                let ProxyResponse { head, body, .. } =
                    result.ok_or_log("a warmed response is not found")?;
                if head.status() != StatusCode::OK {
                    return None;
                }
                let stated = CheckedResponse::from_headers(head.headers());
                CheckedResponse { len: stated.len.or(body.content_length()), ..stated }
            }
            None => visit.find(request).await?,
        };
        bodies.store.flush().await.ok_or_log("a warmed response cannot be flushed")?;
        Some(CheckedResponse { is_verified: visit.is_verified.load(Relaxed), ..response })
    };
    let stored = timeout_at(started_at + CHECK_TIMEOUT, check_future).await.ok().flatten();
    let mut caches = std::mem::take(&mut *visit.peer_caches.lock());
    let capacity_bytes = bodies.store.max_storable_bytes();
    let kept_bytes = bodies.store.kept_bytes();
    caches.push(CacheSpace { member: None, bytes: capacity_bytes, kept_bytes });
    let sizes = match bodies.members() {
        Some(members)
            if request.headers.contains_key(WITH_SIZES_HEADER) && !request.client.is_member =>
        {
            let offers = members.collect_offers().await;
            let peer_caches = offers.into_iter().map(|offer| Some(offer?.room_bytes));
            peer_caches.chain([Some(capacity_bytes)]).collect::<Option<_>>().unwrap_or_default()
        }
        _ => Vec::new(),
    };
    CheckReport {
        stored,
        is_kept: visit.is_kept.load(Relaxed),
        has_wrong_digest: visit.has_wrong_digest.load(Relaxed),
        max_object: bodies.max_object_bytes(request, Some(0)),
        caches,
        sizes,
        members: 0,
    }
}

/// Implements [`Proxy::can_serve`](crate::Proxy::can_serve).
pub(crate) async fn can_serve(
    mirrors: &Arc<MirrorService>,
    request: &Arc<ProxyRequest>,
) -> Option<bool> {
    let visit = WarmCheck::new(mirrors, Instant::now());
    let source = StepSource::DryRun(visit.clone());
    let result = mirrors.serve(request, request.preset()?, source).await;
    if result.is_ok_and(|response| response.head.status().as_u16() < 400) {
        return Some(true);
    }
    let sees_all_caches =
        !mirrors.entries.store.is_stalled()
            && !visit.has_silent_owner.load(Relaxed)
            && mirrors.entries.bodies.members().is_none_or(|members| {
                members.is_surely_current() && !members.has_unreachable_member()
            });
    sees_all_caches.then_some(false)
}

impl CheckedResponse {
    fn from_headers(headers: &HeaderMap) -> Self {
        Self {
            len: parse_header(headers, &CONTENT_LENGTH),
            etag: parse_header(headers, &ETAG),
            needs_origin: false,
            is_verified: false,
        }
    }
}

impl WarmCheck {
    fn new(mirrors: &Arc<MirrorService>, write_deadline: Instant) -> Arc<Self> {
        Arc::new(Self {
            mirrors: mirrors.clone(),
            write_deadline,
            peer_caches: Mutex::default(),
            is_kept: AtomicBool::new(false),
            is_verified: AtomicBool::new(false),
            has_wrong_digest: AtomicBool::new(false),
            has_silent_owner: AtomicBool::new(false),
        })
    }

    /// Finds a completely stored response for `request`. Asks the member that owns the key first, because other members' copies may be
    /// older.
    async fn find(&self, request: &ProxyRequest) -> Option<CheckedResponse> {
        if !request.route.settings.cache {
            return None;
        }
        // Only a file counts as kept, because a model's file list may be kept although the requested file is not.
        let form = request
            .mirror_request
            .as_ref()
            .map(|mirror_request| mirror_request.located.resource.form);
        let is_file = !matches!(form, Some(StorageForm::Document(_)));
        let is_kept = is_file && self.mirrors.entries.store.is_kept_anywhere(request.key());
        self.is_kept.fetch_or(is_kept, Relaxed);
        let bodies = &self.mirrors.entries.bodies;
        self.has_wrong_digest.fetch_or(bodies.had_corrupt_delivery(request), Relaxed);
        let response = match self
            .find_at_owner(request)
            .await
            .inspect_err(|_| self.has_silent_owner.store(true, Relaxed))
            .ok_or_log("the owner does not check a response")
            .flatten()
        {
            None => self.find_locally(request).await,
            response => response,
        };
        if response.is_some() || request.client.is_member || !bodies.may_ask_holders(request) {
            return response;
        }
        // Use `GET`, because a `HEAD` would succeed even if slices are missing.
        let holder_response =
            bodies.origins.ask_holders(request, Method::GET, request.forwarded_headers()).await?;
        Some(CheckedResponse::from_headers(&holder_response.head.headers))
    }

    async fn find_at_owner(
        &self,
        request: &ProxyRequest,
    ) -> Result<Option<CheckedResponse>, MemberError> {
        let origins = &self.mirrors.entries.origins;
        let Some(members) = origins.members_for(request) else { return Ok(None) };
        let member = members.owner_name(request.placement_key());
        if member.is_none() {
            return Ok(None);
        }
        let report = owner::ask(origins, members, request, (CHECK_COMMAND, CHECK_TIMEOUT)).await?;
        // An owner on an older release cannot run the check. Assume that the response is stored, and rely on that member's `Cache-Status`.
        let Some(CheckReport { stored, caches, is_kept, has_wrong_digest, .. }) = report else {
            return Ok(Some(CheckedResponse::default()));
        };
        self.is_kept.fetch_or(is_kept, Relaxed);
        self.has_wrong_digest.fetch_or(has_wrong_digest, Relaxed);
        let owner_cache = caches.into_iter().find(|cache| cache.member.is_none());
        self.peer_caches
            .lock()
            .extend(owner_cache.map(|owner_cache| CacheSpace { member, ..owner_cache }));
        Ok(stored)
    }

    async fn find_locally(&self, request: &ProxyRequest) -> Option<CheckedResponse> {
        let cache = &self.mirrors.entries.cache;
        let bodies = &self.mirrors.entries.bodies;
        let store = bodies.store.uncounted();
        loop {
            // Check the in-flight table before the cache. In the other order, both checks would miss a write that finishes between them.
            let mut is_in_flight = bodies.in_flight.contains(request.key());
            let is_past_deadline = Instant::now() >= self.write_deadline;
            if self.mirrors.prefetcher.is_prefetching_for_warm(request) && !is_past_deadline {
                sleep(RETRY_DELAY).await;
                continue;
            }
            let cached_response = cache.look_up_in(&store, request, true).await.response;
            if let Some(entry) = cached_response.as_ref().and_then(CachedResponse::entry) {
                // Wait for a local fill only if the body is not striped. For a striped body, each member waits for its own slices.
                if let Some(slices) = entry.slices.filter(|_| cache.striped_body(entry).is_none()) {
                    is_in_flight |= bodies.fills.find(slices.body_id).await.is_some();
                }
                if store.favor_whole(entry).await || self.is_on_members(request, entry).await {
                    // Delay the eviction of the request's own key too, because it may hold the list of variants.
                    store.favor(request.key());
                    let etag = parse_header(entry.head.headers(), &ETAG);
                    let needs_origin = cached_response
                        .as_ref()
                        .is_some_and(|response| Grant::for_kept(response, request).is_none());
                    let is_verified = request.is_for_shared_body()
                        && match entry.sliced_body() {
                            Some(body) => {
                                cache.striped_body(entry).is_none()
                                    && !store.has_unverified_slice(&body).await
                            }
                            None => true,
                        };
                    return Some(CheckedResponse {
                        len: Some(entry.len()),
                        etag,
                        needs_origin,
                        is_verified,
                    });
                }
            }
            if !is_in_flight || is_past_deadline {
                return None;
            }
            drop(cached_response);
            store.hurry();
            sleep(RETRY_DELAY).await;
        }
    }

    /// Whether the body of `entry` is striped (spread across cluster members) and every slice is stored on some member.
    async fn is_on_members(&self, request: &ProxyRequest, entry: &StoredResponse) -> bool {
        let cache = &self.mirrors.entries.cache;

        let Some(body) = cache.striped_body(entry) else {
            return false;
        };
        let mut warm_request = request.subrequest(Method::GET, request.headers.clone());
        warm_request.headers.insert(WARM_HEADER, HeaderValue::from_static("1"));
        cache.query_held_slices(&warm_request, &body.head, body.stripe_layout()).await.is_whole()
    }
}

impl DryRun for WarmCheck {
    fn get<'a>(
        &'a self,
        request: &'a ProxyRequest,
    ) -> BoxFuture<'a, Result<ProxyResponse, ProxyError>> {
        Box::pin(async move {
            let stored = self.find(request).await.ok_or(ProxyError::NotStored)?;
            self.is_verified.fetch_or(stored.is_verified, Relaxed);
            // The mirror may need the content of a name entry or a document, such as a file list. For anything else, a `HEAD` is enough.
            let needs_body = request.mirror_request.as_ref().is_some_and(|mirror_request| {
                matches!(mirror_request.step, MirrorStep::Name)
                    || matches!(mirror_request.located.resource.form, StorageForm::Document(_))
            });
            let mut headers = request.headers.clone();
            if !request.directives().only_if_cached {
                headers.insert(CACHE_CONTROL, ONLY_IF_CACHED_ANY_AGE);
            }
            let method = if needs_body { request.method.clone() } else { Method::HEAD };
            let subrequest = Arc::new(request.subrequest(method, headers));
            let cache = &self.mirrors.entries.cache;
            let purge_count = self.mirrors.entries.bodies.in_flight.purge_count();
            let response = cache.get(&subrequest, Extensions::new).await?;
            // Only the owner stores the new answer to a login, so this member's replica of a kept branch may still name the former commit.
            let etag = CheckedResponse::from_headers(response.head.headers()).etag;
            if request.is_private() && stored.etag.is_some() && stored.etag != etag {
                let extensions = Extensions::new();
                let relayed =
                    cache.relay(&subrequest, Forward::Stale, purge_count, &extensions).await;
                return relayed.unwrap_or(Ok(response));
            }
            Ok(response)
        })
    }

    fn pass(&self, _request: &ProxyRequest) -> Result<ProxyResponse, ProxyError> {
        Err(ProxyError::NotStored)
    }
}
