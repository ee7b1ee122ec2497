//! [`Proxy`]: the state that all requests behind routes share, and the one way by which they reach an origin.
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use arc_swap::ArcSwap;
use http::header::CONTENT_RANGE;
use http::{HeaderName, HeaderValue, Request, StatusCode, response};
use http_body::Body as _;
use straightway_cache::Purge;
use straightway_caching::{ContentRange, Stored, Times, Timestamp, remove_hop_by_hop};
use straightway_cluster::Cluster;
use straightway_cluster::catalogue::Scope;

use crate::background::Background;
use crate::collapse::budget::MemoryBudget;
use crate::collapse::hints::{Hint, Hints};
use crate::collapse::in_flight::InFlightTable;
use crate::heat::Heat;
use crate::mirrored::VERIFIED;
use crate::peers::Peers;
use crate::refusals::Refusals;
use crate::request::ProxyRequest;
use crate::route::{RouteSettings, Routes};
use crate::store::responses::{ResponseStore, now};
use crate::too_large::TooLarge;
use crate::transfer::fill_table::FillTable;
use crate::upstream::counters::OriginStats;
use crate::upstream::{
    OriginBody, OriginClient, OriginError, RequestBody, SignedIn, Tokens, fields,
    keep_refusal_private, make_immutable,
};

/// The origins of a node, and their stored responses.
#[derive(Debug)]
pub struct Proxy {
    /// The routes that new requests take.
    pub routes: ArcSwap<Routes>,
    /// One for each network thread.
    clients: Box<[OriginClient]>,
    pub(crate) store: ResponseStore,
    pub(crate) in_flight: Arc<InFlightTable>,
    pub(crate) fills: FillTable,
    pub(crate) hints: Hints,
    pub(crate) refusals: Refusals,
    pub(crate) memory: MemoryBudget,
    pub(crate) background: Background,
    /// The cluster that this node is a member of.
    pub(crate) members: Option<Peers>,
    pub(crate) heat: Heat,
    pub(crate) tokens: Tokens,
    too_large: TooLarge,
    /// When the log last named a store that was dropped.
    pub(crate) dropped_store: parking_lot::Mutex<Option<std::time::Instant>>,
    wrong_digests: AtomicU64,
}

/// Where a request goes first.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Via {
    /// To the member of the cluster that owns the response, if that is another one.
    Owner,
    Origin,
}

/// The extension of a response to a request with a body, which cannot be sent again.
#[derive(Debug, Clone, Copy)]
pub(crate) struct HadBody;

/// A response of an origin, after the route's changes and without the fields of its connection.
#[derive(Debug)]
pub(crate) struct OriginResponse {
    pub(crate) head: response::Parts,
    pub(crate) body: OriginBody,
    pub(crate) times: Times,
    /// The member that it came through.
    pub(crate) owner: Option<u64>,
}

impl OriginResponse {
    /// Every response of an origin or a member enters here.
    fn new(
        request: &ProxyRequest,
        response: http::Response<OriginBody>,
        requested: Timestamp,
        owner: Option<u64>,
    ) -> Self {
        let (mut head, body) = response.into_parts();
        remove_hop_by_hop(&mut head.headers);
        if owner.is_some() && request.mirrored.is_some() {
            // It speaks of the other member's slices.
            head.headers.remove(VERIFIED);
        }
        request.cookies.note(&head.headers);
        Self { head, body, times: Times::new(requested, now()), owner }
    }

    /// Whether it came over a connection that the origin has signed in, so that it is for one client whatever it says.
    pub(crate) fn is_signed_in(&self) -> bool {
        self.head.extensions.get::<SignedIn>().is_some()
    }

    /// The range of a 206, and the length of the whole body if that is known.
    pub(crate) fn extent(&self) -> (Option<ContentRange>, Option<u64>) {
        let part = match self.head.status {
            StatusCode::PARTIAL_CONTENT => self.head.headers.get(CONTENT_RANGE),
            _ => None,
        };
        let part = part.and_then(|range| ContentRange::parse(range.as_bytes()));
        (part, part.map_or(self.body.size_hint().exact(), |part| Some(part.complete_len())))
    }

    /// A stored head as this 304 or 206 updates it.
    pub(crate) fn update(&self, request: &ProxyRequest, head: &Stored) -> Stored {
        head.updated(
            request.policy(),
            &request.head(),
            &(&self.head).into(),
            self.times.requested,
            self.times.received,
        )
    }

    /// Whether this 304 or 206 may add to a stored response: only if it could be stored as a whole response to this request.
    pub(crate) fn may_extend(&self, request: &ProxyRequest, head: &Stored) -> bool {
        !self.is_signed_in() && request.may_store(&self.update(request, head))
    }
}

impl Proxy {
    /// A proxy that keeps responses in `store`. `clients` has one client for each network thread, and at least one.
    pub fn new(
        routes: Routes,
        store: ResponseStore,
        clients: Vec<OriginClient>,
        cluster: Option<Cluster>,
    ) -> Self {
        warn_of_limits(&routes, &store);
        Self {
            routes: ArcSwap::from_pointee(routes),
            clients: clients.into(),
            heat: Heat::new(store.capacity()),
            store,
            in_flight: Arc::default(),
            fills: FillTable::default(),
            hints: Hints::default(),
            refusals: Refusals::default(),
            memory: MemoryBudget::default(),
            background: Background::default(),
            members: cluster.map(Peers::new),
            tokens: Tokens::default(),
            too_large: TooLarge::default(),
            dropped_store: parking_lot::Mutex::default(),
            wrong_digests: AtomicU64::new(0),
        }
    }

    /// Replaces the routes. Current requests keep using the old ones.
    pub fn set_routes(&self, routes: Vec<RouteSettings>, tls: &Arc<rustls::ClientConfig>) {
        for client in &self.clients {
            client.prepare(&routes, tls);
        }
        let routes = self.routes.load().followed_by(routes);
        warn_of_limits(&routes, &self.store);
        self.routes.store(Arc::new(routes));
    }

    /// The header for a response to another member of the cluster. Must be called before the response is looked up.
    pub fn applied(&self) -> Option<(HeaderName, HeaderValue)> {
        self.members.as_ref().map(Peers::applied)
    }

    /// Sends `outgoing` on behalf of `request`.
    pub(crate) async fn send(
        self: &Arc<Self>,
        request: &ProxyRequest,
        outgoing: Request<RequestBody>,
        via: Via,
    ) -> Result<OriginResponse, OriginError> {
        if via == Via::Owner
            && self.members.is_some()
            && let Some(response) = Box::pin(self.send_to_owner(request, &outgoing)).await
        {
            return Ok(response);
        }
        let requested = now();
        let response = match request.preset().zip(request.mirrored.as_deref()) {
            Some(mirror) => self.ask_service(request, mirror, outgoing.into_parts().0).await?,
            None if request.route.settings.changes_caching() => {
                Box::pin(self.send_and_change(request, outgoing)).await?
            }
            None => self.client_for(request).send(&request.route, outgoing).await?,
        };
        Ok(OriginResponse::new(request, response, requested, None))
    }

    /// Asks the origin of a route with `follow_redirects`, `immutable` or `unkeyed_query`.
    async fn send_and_change(
        &self,
        request: &ProxyRequest,
        outgoing: Request<RequestBody>,
    ) -> Result<http::Response<OriginBody>, OriginError> {
        let (client, route) = (self.client_for(request), &*request.route);
        if !fields::only_reads(outgoing.method(), outgoing.headers())
            || !outgoing.body().is_end_stream()
        {
            return client.send(route, outgoing).await;
        }
        let mut response = if route.settings.follow_redirects {
            let had_credentials = request.head().has_credentials();
            client
                .send_and_follow(route, outgoing, &request.redirect, had_credentials, now())
                .await?
        } else {
            client.send(route, outgoing).await?
        };
        let (status, headers) = (response.status(), response.headers_mut());
        if route.settings.immutable {
            make_immutable(request.policy(), &request.as_get(), status, headers, now());
        }
        if !route.settings.unkeyed_query.is_empty() {
            keep_refusal_private(request.policy(), status, headers);
        }
        Ok(response)
    }

    /// Sends a copy of `outgoing` to the member that owns the response. `None`: this node has to ask the origin.
    pub(crate) fn send_to_owner<'a>(
        &'a self,
        request: &'a ProxyRequest,
        outgoing: &Request<RequestBody>,
    ) -> impl Future<Output = Option<OriginResponse>> + use<'a> {
        // Copied here, because a future that holds a reference to a body could not be sent to another thread.
        let asked = self.members_for(request).map(|members| (members, request.to_member(outgoing)));
        async move {
            let ((members, outgoing), requested) = (asked?, now());
            let (response, owner) =
                ask_owner(members, self.client_for(request), request, outgoing).await?;
            Some(OriginResponse::new(request, response, requested, Some(owner)))
        }
    }

    /// The cluster, if this request may go to another member of it.
    pub(crate) fn members_for(&self, request: &ProxyRequest) -> Option<&Peers> {
        self.members.as_ref().filter(|_| !request.client.is_member && !request.signs_in())
    }

    /// Returns once the responses whose bytes have arrived are stored. The caller limits the wait.
    pub async fn stores_finished(&self) {
        self.memory.stores_finished().await;
    }

    /// The number of network threads.
    pub(crate) fn threads(&self) -> usize {
        self.clients.len().max(1)
    }

    pub(crate) fn client_for(&self, request: &ProxyRequest) -> &OriginClient {
        &self.clients[request.client.worker % self.clients.len()]
    }

    /// Awaits the next bytes of a body. Fails if the member `owner` sends none, and another one has taken its place.
    pub(crate) async fn while_owner<T>(
        &self,
        request: &ProxyRequest,
        owner: Option<u64>,
        read: impl Future<Output = Result<T, OriginError>>,
    ) -> Result<T, OriginError> {
        let replaced = async {
            match self.members.as_ref().zip(owner) {
                Some((members, owner)) => {
                    Box::pin(members.owner_replaced(request.placement(), owner)).await;
                }
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            read = read => read,
            () = replaced => Err(OriginError::TimedOut),
        }
    }

    /// The length of the largest body that is stored for a request, whole or in slices. `len` is that of the body, if it is known. One of
    /// unknown length may never end, so by default it gets less of the cache.
    pub(crate) fn max_object(&self, request: &ProxyRequest, len: Option<u64>) -> u64 {
        match request.route.settings.max_object {
            Some(own) => own.min(self.store.largest_possible()),
            None if len.is_some() && self.store.has_default_limit() => {
                self.store.largest_possible()
            }
            None => self.store.max_object(),
        }
    }

    /// Warns of a response of at least `len` bytes, if it is the size of the cache that keeps it from being stored.
    pub(crate) fn note_too_large(&self, request: &ProxyRequest, len: u64, limit: u64) {
        if len > limit && request.route.settings.max_object.is_none_or(|own| len <= own) {
            self.too_large.note(&request.logged_url(), len, limit, self.store.capacity());
        }
    }

    /// Logs and counts that the body for a request does not have its digest.
    pub(crate) fn note_wrong_digest(&self, request: &ProxyRequest) -> OriginError {
        tracing::error!(
            url = &*request.logged_url(),
            "a file does not have the digest that the origin promises; it is not stored, and its downloads are cut"
        );
        self.wrong_digests.fetch_add(1, Ordering::Relaxed);
        if let Some(mirrored) = &request.mirrored {
            self.hints.note(&mirrored.located.target.key, Hint::WrongDigest);
            // Clients of the same transfer may know the body by other names.
            if let Some(digest) = mirrored.step.digest() {
                self.hints.note(&digest.to_string(), Hint::WrongDigest);
            }
        }
        OriginError::WrongDigest
    }

    /// The number of bodies that did not have the digest which their origin promised.
    pub fn wrong_digests(&self) -> u64 {
        self.wrong_digests.load(Ordering::Relaxed)
    }

    /// Adds the counters of each origin.
    pub fn add_counts_to(&self, totals: &mut Vec<OriginStats>) {
        for client in &self.clients {
            client.counters().add_to(totals);
        }
        crate::outages::judge(&self.routes.load(), totals);
    }

    /// To be called before a purge: responses under way that it covers are not stored. Whether the key has variants.
    pub async fn before_purge(&self, what: &Purge) -> bool {
        self.in_flight.outdate(what);
        match what {
            Purge::Key(key) => self.store.varies(key).await,
            _ => false,
        }
    }

    /// To be called after a purge, because a request to the origin may have started from a response that was found in between. If the key
    /// had variants, no request finds them any more; they are removed, and counted.
    pub async fn after_purge(&self, what: &Purge, varied: bool) -> u64 {
        self.in_flight.outdate(what);
        match what {
            Purge::Key(key) if varied => self.store.remove_variants(key).await,
            _ => 0,
        }
    }

    /// To be called after a soft purge, so that no later request joins a fetch from before it.
    pub fn after_soft_purge(&self, what: &Purge) {
        self.in_flight.outdate(what);
    }

    /// As [`Self::before_purge`], for a purge that this member of the cluster applies.
    pub fn note_purge(&self, index: u64, what: &Purge) {
        if let Some(members) = &self.members {
            members.note_purge(index);
        }
        self.in_flight.outdate(what);
    }

    /// Whether a response with this key may be stored soon.
    pub fn is_asking_for(&self, key: &str) -> bool {
        self.in_flight.contains(key)
    }

    /// Removes the stored responses with a key, and keeps those in flight from being stored. Returns as how many purges that
    /// counts in the in-flight table.
    pub(crate) async fn invalidate(&self, key: &str) -> u64 {
        let what = Purge::Key(key.to_owned());
        self.in_flight.outdate(&what);
        self.store.invalidate(key).await;
        self.in_flight.outdate(&what);
        2
    }

    /// Removes the names and other forms that a mirror keeps of a URL, on all members.
    pub(crate) async fn invalidate_forms(&self, key: &str) {
        let prefix = format!("{key}#");
        self.in_flight.outdate(&Purge::Prefix(prefix.clone()));
        self.store.remove_variants(key).await;
        if let Some(members) = &self.members {
            members.remove(Scope::Prefix, &prefix).await;
        }
    }

    /// Removes the stored responses for a request, which the origin no longer sends.
    pub(crate) async fn invalidate_stale(&self, request: &ProxyRequest) {
        Box::pin(self.store.remove(request.key())).await;
    }
}

fn warn_of_limits(routes: &Routes, store: &ResponseStore) {
    let (wanted, possible) = (routes.largest_max_object(), store.largest_possible());
    if wanted > possible {
        tracing::warn!(
            "max_object of a route is {} MiB, but the cache can hold objects of at most {} MiB; lower it, or raise --size",
            wanted.div_ceil(1 << 20),
            possible >> 20,
        );
    }
}

/// The response of the member that owns it, and that member's number. `None`: this node has to ask the origin.
async fn ask_owner(
    members: &Peers,
    client: &OriginClient,
    request: &ProxyRequest,
    mut outgoing: Request<RequestBody>,
) -> Option<(http::Response<OriginBody>, u64)> {
    let key = request.placement();
    let (owner, way) = members.owner(key, &request.route.settings)?;
    members.mark(owner, outgoing.headers_mut());
    let client = client.to_members();
    let sent = tokio::select! {
        sent = client.send(&way, outgoing) => sent,
        () = members.owner_replaced(key, owner) => Err(OriginError::TimedOut),
    };
    let failed = |error: &OriginError| tracing::debug!(key, %error, "the member that owns a response failed; asking the origin");
    let mut response = sent.inspect_err(failed).ok()?;
    (!members.may_be_purged(response.headers_mut())).then_some((response, owner))
}
