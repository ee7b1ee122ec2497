//! Reads a slice of a cold body from its delegate ([`DelegatePlan`]), and answers as a delegate.
//!
//! A delegate copies a slice from its owner as it would a hot one, but only if clients at this member and at another one are reading the
//! unverified body. Otherwise it serves only a copy that it has. Whatever goes wrong at a delegate, the reader turns to the owner.
use std::future::poll_fn;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::{StreamExt as _, stream};
use http::header::{CACHE_CONTROL, RANGE};
use http::{Extensions, HeaderValue, Method, StatusCode};
use http_body::Body as _;
use straightway_caching::Stored;
use tokio::time::timeout;

use super::source::{ACCEPT_ANY_AGE, ONLY_IF_CACHED_ANY_AGE, StripeSource, is_hit_at_sender};
use crate::body::delivery::stream::Delivery;
use crate::body::fill::reader::SHORT_RANGE_BYTES;
use crate::cache::response::ProxyResponse;
use crate::cache::service::HttpCache;
use crate::error::ProxyError;
use crate::logged::LoggedResult as _;
use crate::ranges::range_header;
use crate::request::ProxyRequest;
use crate::request::mirrored::{DIGEST_HEADER, VERIFIED_HEADER};
use crate::request::stripe::StripeRole;
use crate::shared::transfer::delegates::{DelegatePlan, MIN_MEMBERS};
use crate::store::stored_response::SlicedBody;
use crate::upstream::{BodyReader, OriginError};

/// The `Cache-Control` value that lets a delegate (a member that passes on a slice for its busy owner) copy the slice. A member on an older
/// release ignores the last directive, and so answers only from its cache.
const COPY_IF_DELEGATE: &str = "only-if-cached, max-stale=2147483647, straightway-delegate";
/// Maximum number of slices in a body for which a [`DelegatePlan`] evens out the members' load. Hashing spreads a longer body evenly
/// enough. The limit also bounds the cost of a plan.
const MAX_PLANNED_SLICES: u64 = 512;
/// How often a reader of an unverified body recomputes which members pass on its slices, to follow changes of the membership.
const PLAN_RENEWAL_INTERVAL: Duration = Duration::from_secs(10);
/// How long a [`DelegatePlan`] (which members pass on which slices) lasts without renewal. It is not renewed once the body is known as
/// verified, so later readers use those members' copies for at most this long.
const PLAN_LIFETIME: Duration = Duration::from_mins(1);
/// How long a reader waits for the next bytes from a member that passes on a slice, before it asks the slice's owner instead.
const STALL_TIMEOUT: Duration = Duration::from_secs(5);

impl StripeSource {
    /// Opens `range` at the slice's delegate, a member that passes the slice on for its busy owner. `request` must ask for that range.
    /// Returns `None` if the slice should be read in the usual way.
    pub(super) async fn open_at_delegate(
        self: &Arc<Self>,
        request: &Arc<ProxyRequest>,
        range: &Range<u64>,
    ) -> Option<Delivery> {
        // A copy may be older than the owner's slice, which would then pass the check without being hashed.
        if self.is_digest_check {
            return None;
        }
        let slice_len = self.stripes.slice_len;
        let plan = self.delegate_plan(request)?;
        let delegate = *plan.delegates.get(&(range.start / slice_len))?;
        if !self.cache.origins.has_other_owner(request)
            || self.should_read_locally(request, false).await
        {
            return None;
        }
        let may_copy =
            !self.is_read_only && range.end - range.start > SHORT_RANGE_BYTES.min(slice_len / 2);
        let (slice, is_hit) = match delegate {
            Some(member) => self.ask_delegate(member, request, range, may_copy).await?,
            None if may_copy && plan.has_remote_reader.load(Relaxed) => {
                self.copy_as_delegate(&plan, request, range).await?
            }
            None => return None,
        };
        // The copy may have made the owner fetch the slice, and the digest check has to know that.
        self.has_fetched.fetch_or(!is_hit, Relaxed);
        Some(self.clone().with_owner_fallback(slice, range.clone()))
    }

    /// Returns which members pass on slices of this body for their busy owners, or `None` if there is no such plan. Makes or renews the
    /// plan unless the body was known as verified when the read began.
    fn delegate_plan(&self, request: &ProxyRequest) -> Option<Arc<DelegatePlan>> {
        let cache = &self.cache;
        if self.is_known_verified.load(Relaxed) {
            return cache
                .plan_younger_than(request, PLAN_LIFETIME)
                .filter(|_| self.may_use_delegates(request));
        }
        let members = cache.origins.members_for(request)?;
        let slice_count = self.stripes.len.div_ceil(self.stripes.slice_len);
        if slice_count > MAX_PLANNED_SLICES || !self.may_use_delegates(request) {
            return None;
        }
        if let Some(plan) = cache.plan_younger_than(request, PLAN_RENEWAL_INTERVAL) {
            return Some(plan);
        }
        if members.other_ids().len() + 1 < MIN_MEMBERS {
            return None;
        }
        let owners: Vec<_> = (0..slice_count)
            .map(|index| members.owner_id(&request.slice_owner_key(index)))
            .collect();
        let plan = Arc::new(DelegatePlan::new(&owners));
        if let Some(previous) = cache.plan_younger_than(request, PLAN_LIFETIME) {
            plan.has_remote_reader.store(previous.has_remote_reader.load(Relaxed), Relaxed);
        }
        cache.delegate_plans.insert(request.key(), plan.clone());
        Some(plan)
    }

    fn may_use_delegates(&self, request: &ProxyRequest) -> bool {
        self.fallback.head.headers().contains_key(DIGEST_HEADER)
            && !request.is_warming()
            && !self.cache.bodies.may_ask_holders(request)
    }

    /// Returns the bytes of `range` from another member, and whether they were a hit there.
    async fn ask_delegate(
        &self,
        member: u64,
        request: &ProxyRequest,
        range: &Range<u64>,
        may_copy: bool,
    ) -> Option<(Delivery, bool)> {
        let directive = if may_copy {
            HeaderValue::from_static(COPY_IF_DELEGATE)
        } else {
            ONLY_IF_CACHED_ANY_AGE
        };
        let response = self.cache.origins.ask_member(request, member, directive).await?;
        let len = range.end - range.start;
        if response.head.status != StatusCode::PARTIAL_CONTENT
            || response.body.size_hint().exact() != Some(len)
            || self.fallback.range_in_response(&response).as_ref() != Some(range)
            || !self.fallback.has_witness_in(&response.head.headers)
        {
            return None;
        }
        let is_hit = is_hit_at_sender(&response);
        // Read the bare body, because an `OriginStream` would resume from the origin instead of the owner.
        let body = Box::new(BodyReader::new(response.body));
        let chunks = stream::try_unfold(body, move |mut body| async move {
            let chunk = timeout(STALL_TIMEOUT, poll_fn(|cx| body.poll_chunk(cx, len))).await;
            let chunk = chunk.map_err(|_| OriginError::TimedOut)??;
            Ok::<_, ProxyError>(chunk.map(|chunk| (chunk, body)))
        });
        Some((Delivery::from_stream(chunks, Some(len)), is_hit))
    }

    /// Starts copying a slice from its owner to this member, or joins a running copy. Returns the bytes of `range`, and whether they were a
    /// cache hit.
    async fn copy_as_delegate(
        &self,
        plan: &DelegatePlan,
        request: &ProxyRequest,
        range: &Range<u64>,
    ) -> Option<(Delivery, bool)> {
        if !self.cache.prepare_copy(plan, request).await {
            return None;
        }
        let request = Arc::new(as_local_request(request));
        let response = Box::pin(self.cache.get(&request, Extensions::new)).await;
        let response = response.ok_or_log("a delegated slice cannot be copied")?;
        let is_hit = response.result.served.is_from_cache();
        Some((self.extract_matching_body(Some(response), range).ok()?, is_hit))
    }

    /// Continues `range` at the slice's owner if `slice` fails or ends early.
    fn with_owner_fallback(self: Arc<Self>, slice: Delivery, range: Range<u64>) -> Delivery {
        let len = range.end - range.start;
        let chunks = stream::try_unfold(
            (slice, range, Some(self)),
            |(mut slice, mut remaining, mut source)| async move {
                let mut next = slice.next().await.transpose();
                let is_cut = !matches!(next, Ok(Some(_))) && !remaining.is_empty();
                if let Some(source) = source.take_if(|_| is_cut) {
                    let request = source.request(&remaining, false, source.read_directive());
                    let response = Box::pin(source.send_and_record_miss(request, false)).await;
                    slice = source
                        .extract_matching_body(response, &remaining)
                        .map_err(OriginError::broken)?;
                    next = slice.next().await.transpose();
                }
                let Some(chunk) = next? else { return Ok(None) };
                remaining.start += chunk.len() as u64;
                Ok::<_, ProxyError>(Some((chunk, (slice, remaining, source))))
            },
        );
        Delivery::from_stream(chunks, Some(len))
    }
}

impl HttpCache {
    /// Whether `request` asks this member to act as a delegate, which copies a slice from its busy owner and passes it on.
    pub(in crate::cache) fn is_for_delegate(request: &ProxyRequest) -> bool {
        request.stripe_role.is_slice()
            && request.headers.get(CACHE_CONTROL).is_some_and(|value| value == COPY_IF_DELEGATE)
    }

    /// Answers another member's slice request in place of the slice's busy owner. Copies the slice from the owner if this member's
    /// [`DelegatePlan`] also assigns it here, and otherwise answers only from the cache. The owner gets an ordinary slice request, which it
    /// never passes on.
    pub(in crate::cache) fn answer_as_delegate<'a>(
        self: &'a Arc<Self>,
        request: &'a ProxyRequest,
    ) -> BoxFuture<'a, Result<ProxyResponse, ProxyError>> {
        Box::pin(async move {
            let mut local_request = as_local_request(request);
            if !self.accepts_delegation(&local_request).await {
                let mut headers = request.headers.clone();
                headers.insert(CACHE_CONTROL, ONLY_IF_CACHED_ANY_AGE);
                local_request = request.subrequest(Method::GET, headers);
                local_request.stripe_role = request.stripe_role;
            }
            self.get(&Arc::new(local_request), Extensions::new).await
        })
    }

    async fn accepts_delegation(self: &Arc<Self>, request: &ProxyRequest) -> bool {
        let StripeRole::Slice { index, .. } = request.stripe_role else { return false };
        let Some(plan) = self.plan_younger_than(request, PLAN_LIFETIME) else { return false };
        plan.has_remote_reader.store(true, Relaxed);
        plan.delegates.get(&index) == Some(&None)
            && !self.bodies.may_ask_holders(request)
            && self.prepare_copy(&plan, request).await
    }

    /// Returns whether this member can copy a slice from its owner, which requires stored response headers and a body that is still
    /// unverified. Without the headers, a slice request would go to the origin, so the member first gets them by prefetching a slice that
    /// it owns.
    async fn prepare_copy(self: &Arc<Self>, plan: &DelegatePlan, request: &ProxyRequest) -> bool {
        if let Some(body) = self.local_sliced_body(request).await {
            return !has_passed_check(&body.head);
        }
        let Some(index) = plan.first_owned_slice else { return false };
        let start = index * self.store.slice_len();
        let mut prefetch = as_local_request(request);
        prefetch.headers.insert(RANGE, range_header(&(start..start + 1)));
        prefetch.stripe_role = StripeRole::Slice { index, is_use: false };
        if self.origins.has_other_owner(&prefetch) {
            return false;
        }
        let fetch_head = async move {
            drop(Box::pin(self.get(&Arc::new(prefetch), Extensions::new)).await);
        };
        plan.head_fetch.get_or_init(|| fetch_head).await;
        self.local_sliced_body(request).await.is_some()
    }

    /// Whether this member was recently assigned slices of the body to pass on for their owners, and so may still be copying them.
    pub(super) fn is_recent_delegate(&self, request: &ProxyRequest) -> bool {
        self.plan_younger_than(request, PLAN_LIFETIME)
            .is_some_and(|plan| plan.delegates.values().any(Option::is_none))
    }

    fn plan_younger_than(
        &self,
        request: &ProxyRequest,
        max_age: Duration,
    ) -> Option<Arc<DelegatePlan>> {
        let (plan, age) = self.delegate_plans.get(request.key())?;
        (age < max_age).then_some(plan)
    }

    /// Returns the sliced body that `request` asks for, if this member stores the response's headers.
    pub(super) async fn local_sliced_body(&self, request: &ProxyRequest) -> Option<SlicedBody> {
        let store = self.store.uncounted();
        self.look_up_in(&store, request, false).await.response?.entry()?.sliced_body()
    }
}

pub(super) fn has_passed_check(head: &Stored) -> bool {
    head.headers().contains_key(VERIFIED_HEADER)
}

/// Converts a slice request into one that this member handles like a local client's, so that it can copy the slice from its owner. The
/// credentials stay the same.
fn as_local_request(request: &ProxyRequest) -> ProxyRequest {
    let mut headers = request.headers.clone();
    headers.insert(CACHE_CONTROL, ACCEPT_ANY_AGE);
    let mut local_request = request.subrequest(Method::GET, headers);
    local_request.stripe_role = request.stripe_role;
    local_request.client.is_member = false;
    local_request.is_delegated = true;
    local_request
}
