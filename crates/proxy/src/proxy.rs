//! [`Proxy`]: builds the proxy's layers, and dispatches each request to the right layer.
//!
//! ```text
//! XetService -> MirrorService -> HttpCache -> BodyService -> OriginService
//! ```
use std::net::IpAddr;
use std::ops::Range;
use std::path::Path;
use std::sync::{Arc, Weak};

use arc_swap::ArcSwap;
use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use http::request::Parts;
use http::{Extensions, HeaderMap, HeaderName, HeaderValue, Response, Uri};
use serde_json::{Value, json};
use straightway_cache::{Object, Purge};
use straightway_caching::Forward;
use straightway_mirrors::package::PackageSearch;
use straightway_mirrors::record::RecordKind;

use crate::body::service::BodyService;
use crate::cache::hot::HotHit;
use crate::cache::response::{CacheResult, ProxyResponse, StoredBody};
use crate::cache::service::HttpCache;
use crate::error::ProxyError;
use crate::explain::{CheckReport, RequestExplainer, RequestPrediction, check};
use crate::limits::warn_of_limits;
use crate::logged::LoggedResult as _;
use crate::mirror::entries::StepSource;
use crate::mirror::hub::{
    CommitPins, DocumentError, PageSpanCache, StoredFileFilter, XetService, xet_request,
};
use crate::mirror::kept::transfer::{BundleOperator, HolderClient, TransferError, TransferMirror};
use crate::mirror::pulls::PullTable;
use crate::mirror::serve::{Forwarder, MirrorHit, MirrorService, answer_search};
use crate::origin::membership::{Membership, ProxyCall};
use crate::origin::peers::{Peers, StripeOffer};
use crate::origin::service::OriginService;
use crate::probe::LocalCache;
use crate::reason::Reason;
use crate::records::RecordSource;
use crate::request::ProxyRequest;
use crate::request::stripe::MISS_EXPECTED_HEADER;
use crate::route::{MirrorKeys, Route, RouteSettings, Routes};
use crate::store::responses::ResponseStore;
use crate::upstream::counters::OriginStats;
use crate::upstream::{BucketPage, OriginClient, OriginError, RequestBody};

/// A node's caching reverse proxy: its routes, mirrors and stored responses.
#[derive(Debug)]
pub struct Proxy {
    /// The routes that new requests take.
    pub routes: ArcSwap<Routes>,
    /// Held while the routes are replaced.
    routes_lock: parking_lot::Mutex<()>,
    xet: XetService,
    pub(crate) mirrors: Arc<MirrorService>,
    cache: Arc<HttpCache>,
    store: ResponseStore,
    pub(crate) origins: Arc<OriginService>,
    commit_pins: CommitPins,
}

impl Proxy {
    /// Creates a proxy that caches responses in `store`. `clients` must hold one HTTP client per network thread, and must not be empty.
    pub fn new(
        routes: Routes,
        store: ResponseStore,
        clients: Vec<OriginClient>,
        cluster: Option<Arc<dyn Membership>>,
    ) -> Self {
        warn_of_limits(&routes, &store);
        let commit_pins = CommitPins::new(cluster.clone());
        let bodies = BodyService::new(OriginService::new(clients, cluster), store);
        let cache = Arc::new(HttpCache::new(bodies));
        let mirrors = MirrorService::new(cache.clone());
        let xet = XetService::new(mirrors.entries.clone(), mirrors.server.clone());
        Self {
            routes: ArcSwap::from_pointee(routes),
            routes_lock: parking_lot::Mutex::default(),
            xet,
            mirrors,
            store: cache.store.clone(),
            origins: cache.origins.clone(),
            cache,
            commit_pins,
        }
    }

    /// Replaces the routes. Current requests keep using the old ones.
    pub fn set_routes(&self, routes: Vec<RouteSettings>, tls: &Arc<rustls::ClientConfig>) {
        self.origins.reconfigure(&routes, tls);
        let _routes_guard = self.routes_lock.lock();
        let routes: Vec<_> = routes.into_iter().map(|settings| self.new_route(settings)).collect();
        let keys = self.mirror_keys(&routes.iter().collect::<Vec<_>>());
        let routes = self.routes.load().build_successor(routes, keys);
        warn_of_limits(&routes, &self.store);
        self.routes.store(Arc::new(routes));
    }

    /// Reloads each mirror's cache key prefix from [`RecordSource::mirror_keys`]. If any prefix has changed, rebuilds the routes.
    pub fn reload_mirror_keys(&self) {
        let _routes_guard = self.routes_lock.lock();
        let current_routes = self.routes.load_full();
        let keys = self.mirror_keys(&current_routes.iter().map(Arc::as_ref).collect::<Vec<_>>());
        if !current_routes.have_keys(&keys) {
            let routes =
                current_routes.iter().map(|route| self.new_route(route.settings.clone())).collect();
            self.routes.store(Arc::new(current_routes.build_successor(routes, keys)));
        }
    }

    fn new_route(&self, settings: RouteSettings) -> Route {
        let route = Route::new(settings);
        route.restore_centre(&self.store.centres.addresses());
        route
    }

    fn mirror_keys(&self, routes: &[&Route]) -> Vec<Option<MirrorKeys>> {
        self.cache.record_source().map_or_default(|source| source.mirror_keys(routes))
    }

    /// The fast path for a `GET` or `HEAD` request that has no body. Looks in this thread's table of fresh, recently used responses. On a
    /// miss, call [`Self::get`], which also fills that table. For a mirror route, the result includes a [`MirrorHit`] to pass to
    /// [`Self::count_pull`] and [`Self::stored_body`].
    pub fn find_hot(
        &self,
        request: &Parts,
        is_https: bool,
    ) -> Option<(HotHit, Option<Arc<MirrorHit>>)> {
        if let Some(hit) = self.cache.find_hot(&self.routes, request, is_https) {
            return Some((hit, None));
        }
        let (hit, mirror_hit) = self.mirrors.hot.find_hot(&self.routes, request, is_https)?;
        Some((hit, Some(mirror_hit)))
    }

    /// Records a pull by the client at `address`, if `hit` counts as an artifact download. Call it for every mirror hit that is sent.
    pub fn count_pull(&self, hit: &MirrorHit, address: Option<IpAddr>) {
        self.mirrors.count_pull(hit, address);
    }

    /// Creates the response body for a [`HotHit`]. The body serves `range` of the cached `object`, and can fetch the rest from the origin
    /// if a cache read fails. For a mirror hit, the origin request must be rebuilt first. Returns `None` if that fails, for example because
    /// a reload has changed the route.
    pub fn stored_body(
        &self,
        request: Arc<ProxyRequest>,
        mirror_hit: Option<&MirrorHit>,
        object: Object,
        range: Range<u64>,
    ) -> Option<StoredBody> {
        let request = match mirror_hit {
            Some(hit) => self.mirrors.step_of_hit(&request, hit)?,
            None => request,
        };
        Some(StoredBody { object, range, bodies: self.cache.bodies.clone(), request })
    }

    /// Answers a `GET` or `HEAD` request from the cache or the origin. The request must have no body. Call this on the thread that serves
    /// the client's connection. `extensions` creates the HTTP extensions for any origin request.
    ///
    /// # Cancel safety
    /// Dropping the future ends its request to the origin, unless other clients wait for that.
    pub async fn get(
        &self,
        request: &Arc<ProxyRequest>,
        extensions: impl FnOnce() -> Extensions,
    ) -> Result<ProxyResponse, ProxyError> {
        if !request.route.neighbours.stricter.is_empty()
            && self.mirrors.own_names.reaches_own_file_of_other(request).boxed().await
        {
            let mut absence = ProxyResponse::no_content(request);
            *absence.head.status_mut() = http::StatusCode::NOT_FOUND;
            return Ok(absence);
        }
        let result = match request.preset() {
            Some(preset) => match xet_request(&request.route, &request.method, &request.uri) {
                Some(parsed_request) => self.xet.answer(request, parsed_request).await,
                None => self.mirrors.serve_client(request, preset).await,
            },
            None => self.cache.get(request, extensions).await,
        };
        match result {
            Err(ProxyError::NotStored)
                if request.client.is_member
                    && request.headers.contains_key(MISS_EXPECTED_HEADER) =>
            {
                Ok(ProxyResponse::no_content(request))
            }
            Err(error) => Err(self.refine_error(request, error)),
            Ok(mut response) if response.result.reason == Some(Reason::OriginError) => {
                self.origins.hidden_failures.reveal(request, response.head.headers_mut());
                Ok(response)
            }
            result => result,
        }
    }

    /// Reports the real cause of an origin failure. A member that cannot confirm that it has applied all purges must ask the origin, even
    /// for a response that may be cached. If that origin request fails, this returns [`ProxyError::NoMajority`]. Other errors are returned
    /// unchanged.
    fn refine_error(&self, request: &ProxyRequest, error: ProxyError) -> ProxyError {
        use OriginError::{Broken, Offline, OwnName, TimedOut, Unreachable};
        if let ProxyError::Origin(cause) | ProxyError::Unconfirmed(cause) = &error
            && matches!(**cause, Offline | OwnName | Unreachable(_) | TimedOut | Broken(_))
            && !self.origins.members.as_ref().is_none_or(Peers::is_surely_current)
            && (request.preset().is_some()
                || request.route.settings.offline
                || self.store.is_kept_anywhere(request.key()))
        {
            return ProxyError::NoMajority;
        }
        error
    }

    /// Decrypts the token in a request that uses Xet, Hugging Face's download protocol. The token records the URI and the `Authorization`
    /// header with which the client originally asked this node. Returns both, so that the caller can check access. Returns `None` if the
    /// request has no such token.
    pub fn decrypt_xet_ticket(&self, route: &Route, request: &Parts) -> Option<(Uri, HeaderMap)> {
        self.xet.redeem(route, request)
    }

    /// Answers a `GET` or `HEAD` from the origin, bypassing cached bodies on this node and other members. A mirror may still use cached
    /// metadata.
    pub fn bypass<'a>(
        &'a self,
        request: &'a Arc<ProxyRequest>,
        forward_reason: Forward,
        extensions: Extensions,
    ) -> BoxFuture<'a, Result<ProxyResponse, ProxyError>> {
        Box::pin(async move {
            match request.preset() {
                Some(preset) => {
                    let mut response =
                        self.mirrors.serve(request, preset, StepSource::Origin).await?;
                    self.mirrors.presenter.present(request, &mut response).await?;
                    Ok(response)
                }
                None => self.cache.bypass(request, forward_reason, extensions).await,
            }
        })
    }

    /// Sends a request to the origin, and removes the stored responses that its response invalidates.
    ///
    /// # Cancel safety
    /// A request that may change something goes on if the future is dropped, because the origin applies the change all the same.
    pub fn forward<'a>(
        &'a self,
        request: &'a Arc<ProxyRequest>,
        body: RequestBody,
        extensions: Extensions,
    ) -> BoxFuture<'a, Result<ProxyResponse, ProxyError>> {
        Box::pin(async move {
            let forwarder = Forwarder {
                mirrors: &self.mirrors,
                routes: &self.routes,
                refine_error: &|error| self.refine_error(request, error),
            };
            forwarder.forward(request, body, extensions).await
        })
    }

    /// Sets where mirrors look up artifact records, the stored file lists and metadata from which they build responses. Only the first call
    /// has an effect.
    pub fn set_record_source(&self, source: Weak<dyn RecordSource>) {
        self.cache.record_source.get_or_init(|| source);
    }

    /// A handle that stores and reads files for one import or export.
    pub fn holders(&self) -> HolderClient {
        HolderClient::new(&self.mirrors.entries)
    }

    /// Selects the mirror for an import or export. If `operator` names a mirror, that mirror is used. Otherwise the candidates are the
    /// mirrors of `kind` that the operator's requests can reach. The candidate at `path` is preferred, and the first candidate is the
    /// fallback.
    pub fn select_mirror(
        &self,
        operator: &BundleOperator,
        kind: RecordKind,
        path: Option<&str>,
    ) -> Result<TransferMirror, TransferError> {
        TransferMirror::find(
            (&self.mirrors.entries, &self.routes.load_full()),
            operator,
            kind,
            path,
        )
    }

    /// Predicts how this `GET` would be answered now.
    pub fn explain<'a>(
        &'a self,
        request: &'a Arc<ProxyRequest>,
    ) -> BoxFuture<'a, RequestPrediction> {
        Box::pin(async move { RequestExplainer::new(&self.mirrors).explain(request).await })
    }

    /// Checks whether the whole response to this `GET` is stored durably. Waits for a pending write, but never contacts the origin.
    pub fn check_stored<'a>(
        &'a self,
        request: &'a Arc<ProxyRequest>,
    ) -> BoxFuture<'a, CheckReport> {
        Box::pin(check::check(&self.mirrors, request))
    }

    /// Lists one page of the bucket objects under the request's path, which must end with a slash. `continuation_token` is the previous
    /// page's continuation token. The route's origin must be a bucket, and the caller must check the client's list permission.
    pub fn list_bucket<'a>(
        &'a self,
        request: &'a ProxyRequest,
        continuation_token: Option<&'a str>,
    ) -> BoxFuture<'a, Result<BucketPage, ProxyError>> {
        Box::pin(async move {
            let route = &request.route;
            let folder = &request.uri;
            let query = route.folder_query(folder, continuation_token);
            let query = query.map_err(|error| OriginError::Bucket(error.to_string()))?;
            let client = self.origins.client_for(request);
            let mut page = client.list_bucket(route, folder, query).await?;
            let routes = self.routes.load();
            let (host, _) = request.client_url();
            // Omit objects whose paths belong to another route, which may have different access rules. Compare routes by name, because a
            // reload may have replaced this route with an equivalent one.
            let is_same_route = |other: &Arc<Route>| other.name() == route.name();
            page.objects.retain(|object| {
                routes
                    .choose(host, &object.path)
                    .is_ok_and(|chosen_route| chosen_route.is_some_and(is_same_route))
                    && object.path.parse().is_ok_and(|uri| route.bucket_refusal(&uri).is_none())
            });
            Ok(page)
        })
    }

    /// Fetches a model hub's document (or `HEAD` response) through the cache, and buffers it for the node's own use. The body is empty
    /// unless the status is 200. The caller must drop the body before its next `.await`, so that buffered documents cannot pile up in
    /// memory.
    ///
    /// If the node generates a file list itself, the body is empty. All files of the commit are then in the response's HTTP extensions, as
    /// [`SortedFiles`](straightway_mirrors::SortedFiles).
    pub fn read_document<'a>(
        &'a self,
        request: &'a ProxyRequest,
    ) -> BoxFuture<'a, Result<(Response<Bytes>, CacheResult), DocumentError>> {
        Box::pin(async move {
            self.mirrors.buckets.read_document(request).await.map_err(|error| match error {
                DocumentError::Proxy(error) => self.refine_error(request, error).into(),
                other => other,
            })
        })
    }

    /// Whether the requested model file is allowed by the mirror's rules and was cached without client credentials. Never contacts the
    /// origin.
    pub fn is_stored_for_all<'a>(&'a self, request: &'a ProxyRequest) -> BoxFuture<'a, bool> {
        Box::pin(self.mirrors.is_stored_for_all(request))
    }

    /// Answers the `search` of `request` with the own packages whose page's path the client `may_read`, and with the service's results
    /// if it may read the search's path and those come within seconds. Returns `None` if only the service can answer.
    pub fn search<'a>(
        &'a self,
        request: &'a ProxyRequest,
        search: &'a dyn PackageSearch,
        may_read: &'a (dyn Fn(&str) -> bool + Sync),
    ) -> BoxFuture<'a, Option<ProxyResponse>> {
        Box::pin(answer_search(&self.mirrors, request, search, may_read))
    }

    /// Serves a stored blob of a reserved image, although no record may list it yet. Call it only for clients that may push that image.
    pub fn get_pushed_blob<'a>(
        &'a self,
        request: &'a ProxyRequest,
    ) -> BoxFuture<'a, Result<ProxyResponse, ProxyError>> {
        Box::pin(self.mirrors.serve_pushed_blob(request))
    }

    /// Returns the 401 of a mirror of images. A client without a login then gets an anonymous token, and goes on.
    pub fn ask_for_login(request: &ProxyRequest) -> Result<ProxyResponse, ProxyError> {
        MirrorService::ask_for_login(request)
    }

    /// Whether a mirror could answer this `GET` in full without its origin. `None` if a disk or member that may have the file is silent.
    pub fn can_serve<'a>(&'a self, request: &'a Arc<ProxyRequest>) -> BoxFuture<'a, Option<bool>> {
        Box::pin(check::can_serve(&self.mirrors, request))
    }

    /// Returns the filter for the commit whose file list `request` asks for.
    pub fn stored_file_filter<'a>(
        &'a self,
        request: &'a ProxyRequest,
    ) -> BoxFuture<'a, Option<StoredFileFilter>> {
        Box::pin(self.mirrors.buckets.stored_file_filter(request))
    }

    /// Returns the table that records which commit of a model's branch each S3 client is pinned to.
    pub fn commit_pins(&self) -> &CommitPins {
        &self.commit_pins
    }

    /// Loads the state of unfinished downloads from `data_dir`: the commit that each S3 client's branch is pinned to, the checksums of byte
    /// ranges, and the files that had a wrong digest. Later changes are saved there too. Blocks the calling thread.
    pub fn open_journals(&self, data_dir: &Path) {
        self.commit_pins.open_journal(data_dir.join("commit-pins"));
        self.cache.range_trackers.open_journal(data_dir.join("range-sums"));
        self.bodies().corrupt_deliveries.open_journal(data_dir.join("wrong-digests"));
    }

    /// Returns the table that remembers the first and last path on each page of a model hub's file list. S3 list requests use it to skip
    /// pages.
    pub fn page_spans(&self) -> &PageSpanCache {
        &self.mirrors.buckets.page_spans
    }

    /// Returns a handle that answers the artifact inventory's queries about this node's cache.
    pub fn local_cache(&self) -> LocalCache {
        LocalCache { mirrors: self.mirrors.clone(), routes: self.routes.load_full() }
    }

    /// Returns this node's download (pull) statistics per artifact version.
    pub fn pulls(&self) -> &PullTable {
        &self.mirrors.pulls
    }

    /// Returns a response header with this node's applied Raft log index, or `None` outside a cluster. The receiving member uses it to tell
    /// whether this node may have missed a purge. Call this before the cache lookup.
    pub fn applied_index_header(&self) -> Option<(HeaderName, HeaderValue)> {
        self.origins.members.as_ref().map(Peers::applied_index_header)
    }

    /// The log index of the latest purge that this member has started to apply.
    pub fn last_purge_index(&self) -> u64 {
        self.origins.members.as_ref().map_or(0, Peers::last_purge_index)
    }

    /// Handles a call from another member's proxy. Returns `None` for a malformed call, and for a certificate request, which the caller
    /// must handle.
    ///
    /// # Cancel safety
    /// Only a revocation awaits anything. Dropping the future leaves the revocation half done.
    pub fn handle_member_call(&self, call: ProxyCall) -> BoxFuture<'_, Option<Value>> {
        Box::pin(async move {
            let reply = match call {
                ProxyCall::Stripes => {
                    let store = &self.store;
                    let room_bytes = store.max_storable_bytes();
                    let slice_len = store.slice_len();
                    let rules = self.routes.load().rule_fingerprints();
                    Ok(json!(StripeOffer {
                        slice_len,
                        room_bytes,
                        decodes_gzip: true,
                        serves_own_metadata: true,
                        rules
                    }))
                }
                ProxyCall::Certificate => return None,
                ProxyCall::Revoke(revocation) => {
                    self.cache.revoke_locally(&revocation).await;
                    Ok(Value::Null)
                }
                ProxyCall::CommitPin(call) => self.commit_pins.handle_member_call(call),
                ProxyCall::RangeSums(sums) => self.cache.merge_range_sums(*sums),
                ProxyCall::Index(note) => {
                    self.mirrors.packages.indexes.index_versions.handle_member_call(&note);
                    Ok(Value::Null)
                }
                ProxyCall::XetLedger(page) => self.xet.handle_member_call(*page),
            };
            reply.ok_or_log("a member's call is malformed")
        })
    }

    /// Waits until all fully received responses are stored. The caller must apply a timeout.
    pub async fn wait_for_pending_writes(&self) {
        self.bodies().memory.wait_for_pending_writes().await;
    }

    /// The number of bodies that did not match the digest promised by their origin.
    pub fn digest_mismatches(&self) -> u64 {
        self.bodies().digest_mismatches()
    }

    /// The total number of bytes hashed to verify files against their digests.
    pub fn hashed_bytes(&self) -> u64 {
        self.bodies().hashed_bytes()
    }

    /// The number of tasks that no client waits for, such as revalidations.
    pub fn background_tasks(&self) -> usize {
        self.mirrors.background_tasks()
    }

    /// Adds the per-origin statistics to `totals`, and clears the outages that no longer affect any route.
    pub fn add_counts_to(&self, totals: &mut Vec<OriginStats>) {
        self.origins.add_counts_to(totals);
        self.origins.accounts.add_to(&self.routes.load(), totals);
        crate::origin::outages::classify_outages(&self.routes.load(), totals);
    }

    /// Prevents in-flight responses that match `purge` from being stored. Call it before the purge. Returns whether the purged key has
    /// `Vary` variants.
    pub fn before_purge<'a>(&'a self, purge: &'a Purge) -> BoxFuture<'a, bool> {
        Box::pin(async move {
            self.mirrors.mark_purged(purge);
            match purge {
                Purge::Key(key) => self.store.prepare_removal(key).await,
                _ => false,
            }
        })
    }

    /// Finishes a purge. Marks the matching in-flight responses so that they are not stored. Pass the result of [`Self::before_purge`] as
    /// `has_variants`. If it is true, this also removes the key's `Vary` variants. Returns the number of variants removed.
    pub fn after_purge<'a>(&'a self, purge: &'a Purge, has_variants: bool) -> BoxFuture<'a, u64> {
        Box::pin(async move {
            self.mirrors.mark_purged(purge);
            match purge {
                Purge::Key(key) if has_variants => self.store.remove_variants(key).await,
                _ => 0,
            }
        })
    }

    /// Keeps later requests from joining a fetch that began before a soft purge. Call it after that purge.
    pub fn after_soft_purge(&self, purge: &Purge) {
        // The facts about hubs have ended at the purge's own time. Ending them now too would hit a request in this millisecond.
        self.cache.in_flight.mark_purged(purge);
    }

    /// Records that this member is applying the cluster-wide purge at the Raft log position `index`. Also prevents in-flight responses that
    /// match `purge` from being stored.
    pub fn note_purge(&self, index: u64, purge: &Purge) {
        if let Some(members) = &self.origins.members {
            members.note_purge(index);
        }
        self.mirrors.mark_purged(purge);
    }

    /// Whether a fetch for `key` is in flight, so that its response may be stored soon.
    pub fn is_fetching(&self, key: &str) -> bool {
        self.cache.in_flight.contains(key)
    }

    fn bodies(&self) -> &BodyService {
        &self.cache.bodies
    }
}
