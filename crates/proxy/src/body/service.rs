//! [`BodyService`]: the shared state for moving bodies from an origin to the store and to clients.
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use straightway_cache::{CacheError, Purge};
use straightway_caching::Timestamp;
use straightway_mirrors::Hasher;
use tokio::time::timeout;

use crate::bounded_table::BoundedTable;
use crate::logged::LoggedResult as _;
use crate::origin::peers::Peers;
use crate::origin::service::OriginService;
use crate::reason::refusals::UnstoredResponseTable;
use crate::reason::too_large::TooLargeWarnings;
use crate::request::ProxyRequest;
use crate::request::listed::IndexComparison;
use crate::request::stripe::StripeRole;
use crate::route::Route;
use crate::shared::background::BackgroundTasks;
use crate::shared::collapse::budget::MemoryBudget;
use crate::shared::collapse::hints::UrlHints;
use crate::shared::collapse::in_flight::InFlightTable;
use crate::shared::corrupt_deliveries::CorruptDeliveries;
use crate::shared::transfer::fill_table::FillTable;
use crate::store::key_locks::KeyLockGuard;
use crate::store::responses::ResponseStore;
use crate::store::timed::DISK_TIMEOUT;
use crate::upstream::OriginError;

/// Maximum number of bodies that are remembered for not matching their publisher's checksum file. They are remembered because such a body
/// is cached only if a second download yields the same bytes.
const MAX_TOLERATED_MISMATCHES: usize = 4096;

/// The layer between the cache and the origins. It moves bytes, and does not decide which response answers a request.
#[derive(Debug)]
pub(crate) struct BodyService {
    pub(crate) origins: Arc<OriginService>,
    pub(crate) store: ResponseStore,
    pub(crate) in_flight: Arc<InFlightTable>,
    pub(crate) fills: FillTable,
    pub(crate) hints: Arc<UrlHints>,
    pub(crate) corrupt_deliveries: CorruptDeliveries,
    pub(crate) refusals: UnstoredResponseTable,
    pub(crate) memory: MemoryBudget,
    pub(crate) background: BackgroundTasks,
    size_warnings: TooLargeWarnings,
    /// When the last warning about a response that could not be stored was logged.
    pub(super) last_store_warning: Mutex<Option<Instant>>,
    wrong_digests: AtomicU64,
    hashed_bytes: AtomicU64,
    /// The keys and digests of bodies that were delivered although they did not match their publisher's checksum.
    tolerated_mismatches: BoundedTable<(), MAX_TOLERATED_MISMATCHES>,
}

impl BodyService {
    /// Whether to look for the response on all other cluster members, because one of them may have the only copy. This applies to offline
    /// routes, and to files that are kept (protected from eviction) or imported. It never applies to connection-based authentication, or to
    /// another member's `only-if-cached` request.
    pub(crate) fn may_ask_holders(&self, request: &ProxyRequest) -> bool {
        let Some(members) = self.members() else { return false };
        (request.route.settings.offline
            || self.store.is_kept_anywhere(request.key())
            || members.is_in_ledger(request.key()))
            && !request.uses_connection_auth()
            && !(request.client.is_member && request.directives().only_if_cached)
    }

    pub(crate) fn new(origins: OriginService, store: ResponseStore) -> Self {
        Self {
            origins: Arc::new(origins),
            store,
            in_flight: Arc::default(),
            fills: FillTable::default(),
            hints: Arc::default(),
            corrupt_deliveries: CorruptDeliveries::default(),
            refusals: UnstoredResponseTable::default(),
            memory: MemoryBudget::default(),
            background: BackgroundTasks::default(),
            size_warnings: TooLargeWarnings::default(),
            last_store_warning: Mutex::default(),
            wrong_digests: AtomicU64::new(0),
            hashed_bytes: AtomicU64::new(0),
            tolerated_mismatches: BoundedTable::default(),
        }
    }

    /// The cluster that this node is a member of.
    pub(crate) fn members(&self) -> Option<&Peers> {
        self.origins.members.as_ref()
    }

    /// Runs `read`, and fails with [`CacheError::Stalled`] if the disk does not answer in time.
    pub(super) fn with_disk_timeout<T, F: Future<Output = Result<T, CacheError>>>(
        &self,
        read: impl FnOnce() -> F,
    ) -> impl Future<Output = Result<T, CacheError>> {
        self.store.disk_watch().limit(DISK_TIMEOUT, read)
    }

    /// Returns the maximum cacheable body size for `request`. `len` is the body's length, if known. The default limit is lower for a body
    /// of unknown length, which may never end.
    pub(crate) fn max_object_bytes(&self, request: &ProxyRequest, len: Option<u64>) -> u64 {
        self.route_max_object_bytes(&request.route, len)
    }

    /// Returns the maximum cacheable body size on `route`. `len` is the body's length, if known. The default limit is lower for a body of
    /// unknown length.
    pub(crate) fn route_max_object_bytes(&self, route: &Route, len: Option<u64>) -> u64 {
        match route.settings.max_object {
            Some(limit) => limit.min(self.store.max_storable_bytes()),
            None if len.is_some() && self.store.has_default_limit() => {
                self.store.max_storable_bytes()
            }
            None => self.store.max_object(),
        }
    }

    /// The maximum body length in bytes that the operator has set for the route or the node. `None` if the default
    /// applies.
    pub(crate) fn configured_limit(&self, route: &Route) -> Option<u64> {
        let node_limit = || (!self.store.has_default_limit()).then(|| self.store.max_object());
        route.settings.max_object.or_else(node_limit)
    }

    /// Logs a warning that a body of at least `len` bytes exceeds the cache's `limit`. Stays silent if the body also exceeds the route's
    /// own limit.
    pub(crate) fn warn_too_large(&self, request: &ProxyRequest, len: u64, limit: u64) {
        if len > limit
            && request.route.settings.max_object.is_none_or(|route_limit| len <= route_limit)
        {
            self.size_warnings.warn_once(&request.logged_url(), len, limit, self.store.capacity());
        }
    }

    /// Checks the digest of a body after `hasher` has seen all its bytes. A mismatch is logged, counted and returned as an error. The
    /// exception is an advisory checksum (a `.sha1` file), whose mismatch is [tolerated](Self::tolerate_mismatch).
    pub(crate) async fn verify(
        &self,
        request: &ProxyRequest,
        hasher: &Hasher,
    ) -> Result<(), OriginError> {
        self.hashed_bytes.fetch_add(hasher.hashed_bytes(), Ordering::Relaxed);
        if hasher.matches() {
            return Ok(());
        }
        if !hasher.is_mandatory() {
            self.tolerate_mismatch(request, hasher);
            return Ok(());
        }
        self.record_digest_mismatch(request).await;
        Err(OriginError::WrongDigest)
    }

    /// Logs and counts a digest mismatch, and [records](Self::record_corrupt_delivery) it.
    pub(crate) fn record_digest_mismatch(&self, request: &ProxyRequest) -> BoxFuture<'_, ()> {
        tracing::error!(
            url = &*request.logged_url(),
            "a file does not have the digest that the origin promises; it is not stored, and its downloads are cut"
        );
        self.wrong_digests.fetch_add(1, Ordering::Relaxed);
        self.record_corrupt_delivery(request)
    }

    /// Records that clients may have received corrupt bytes of this body, so that they cannot resume and complete a corrupt file. Also
    /// notifies the other members, because a client may resume at any of them. The result waits until a restart would remember it.
    pub(crate) fn record_corrupt_delivery(&self, request: &ProxyRequest) -> BoxFuture<'_, ()> {
        let journal_write = self.corrupt_deliveries.record(request.body_identifiers());
        let mut call = request.for_range(None);
        call.stripe_role = StripeRole::Damaged;
        let origins = self.origins.clone();
        self.background.spawn(async move { origins.notify_members(&call).await });
        journal_write
    }

    /// Whether clients may recently have received wrong bytes of this request's body.
    pub(crate) fn had_corrupt_delivery(&self, request: &ProxyRequest) -> bool {
        self.corrupt_deliveries.is_recent(request.body_identifiers())
    }

    /// Accepts a body that does not match its publisher's checksum file. The body or the checksum could be wrong, so the body is delivered,
    /// but cached only if the same bytes arrive a second time.
    fn tolerate_mismatch(&self, request: &ProxyRequest, hasher: &Hasher) {
        let key = request.key().to_owned();
        let actual_digest = hasher.actual().hex();
        let is_repeated = self.tolerated_mismatches.get((&key, &actual_digest)).is_some();
        tracing::warn!(
            url = &*request.logged_url(),
            sha1 = actual_digest,
            "a file does not have the checksum in its .sha1 at the origin; it is delivered, and stored if it arrives twice with these bytes"
        );
        if !is_repeated {
            self.tolerated_mismatches.insert((&key, &actual_digest), ());
            self.in_flight.mark_purged(&Purge::Key(key.clone()));
            // Remove the key too, because the head of a sliced body has already been stored.
            let store = self.store.clone();
            self.background.spawn(async move {
                store.remove(&key).await;
            });
        }
    }

    /// Locks the request's key so that the caller can store a response. Returns `None` if a successful response was stored since the
    /// caller's cache lookup. This stops a slow fetch from overwriting a newer response that is protected from eviction.
    /// `seen_response_time` is the receive time of the response that the lookup found.
    pub(crate) async fn lock_unless_superseded(
        &self,
        request: &ProxyRequest,
        seen_response_time: Option<Timestamp>,
    ) -> Result<Option<KeyLockGuard>, CacheError> {
        let key_lock = timeout(DISK_TIMEOUT, self.store.lock_key(request.key()))
            .await
            .map_err(|_| CacheError::Stalled)?;
        let current_entry = self.store.uncounted().find(request).await?.entry;
        let is_superseded = current_entry.is_some_and(|entry| {
            entry.supersedes(seen_response_time)
                && request.compare_with_index(&entry.head) != Some(IndexComparison::Replaced)
                && !self.fills.is_unjoinable_for(request, entry.slices)
        });
        Ok((!is_superseded).then_some(key_lock))
    }

    /// Whether the stored response for `request` was requested from the origin after `requested`.
    pub(crate) async fn has_later_response(
        &self,
        request: &ProxyRequest,
        requested: Timestamp,
    ) -> bool {
        let lookup = self.store.uncounted().find(request).await;
        let lookup = lookup.ok_or_log("the response to be replaced cannot be read");
        let entry = lookup.and_then(|lookup| lookup.entry);
        entry.is_some_and(|entry| entry.head.times().requested > requested)
    }

    /// The total length in bytes of the bodies that [`Self::verify`] has checked.
    pub(crate) fn hashed_bytes(&self) -> u64 {
        self.hashed_bytes.load(Ordering::Relaxed)
    }

    /// The number of bodies that did not match the digest promised by their origin.
    pub(crate) fn digest_mismatches(&self) -> u64 {
        self.wrong_digests.load(Ordering::Relaxed)
    }
}

/// Logs that transferred bytes do not match the checksum of the verified body, and returns the error for their readers.
pub(crate) fn log_checksum_mismatch(request: &ProxyRequest) -> OriginError {
    tracing::error!(
        url = &*request.logged_url(),
        "a download is cut because its bytes differ from the verified file; check the network between the members"
    );
    OriginError::WrongDigest
}
