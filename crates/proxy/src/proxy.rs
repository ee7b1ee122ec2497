//! The state of a node's origins, and the steps that all requests to them share.
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use arc_swap::ArcSwap;
use http::header::{AUTHORIZATION, UPGRADE};
use http::{HeaderName, HeaderValue, Method, Request, Response};
use straightway_cache::{CacheError, Purge, RawDiskCache};
use straightway_caching::{CacheStatus, remove_hop_by_hop};
use straightway_cluster::Cluster;

use crate::collapse::in_flight::{InFlightTable, authorized};
use crate::peers::Peers;
use crate::request::{CacheResult, ProxyError, ProxyRequest, ProxyResponse, no_body};
use crate::route::RouteSettings;
use crate::route::Routes;
use crate::served::Served;
use crate::store::responses::{ResponseStore, now};
use crate::store::stored_response::Found;
use crate::upstream::counters::OriginStats;
use crate::upstream::{OriginBody, OriginClient, OriginError, RequestBody};

/// The origins of a node, and their stored responses.
#[derive(Debug)]
pub struct Proxy {
    pub routes: ArcSwap<Routes>,
    /// One for each network thread.
    pub(crate) clients: Box<[OriginClient]>,
    pub(crate) store: ResponseStore,
    pub(crate) fills: Arc<InFlightTable>,
    /// The cluster that this node is a member of.
    pub(crate) members: Option<Peers>,
}

impl Proxy {
    pub fn new(
        routes: Routes,
        cache: RawDiskCache,
        clients: Vec<OriginClient>,
        cluster: Option<Cluster>,
    ) -> Self {
        let (store, members) = (ResponseStore::new(cache), cluster.map(Peers::new));
        let routes = ArcSwap::from_pointee(routes);
        Self { routes, clients: clients.into(), store, fills: Arc::default(), members }
    }

    /// Replaces the routes. Current requests keep using the old ones.
    pub fn set_routes(&self, routes: Vec<RouteSettings>, tls: &Arc<rustls::ClientConfig>) {
        for client in &self.clients {
            client.prepare(&routes, tls);
        }
        self.routes.store(Arc::new(Routes::new(routes)));
    }

    /// The header for a response to another member of the cluster. Must be called before the response is looked up.
    pub fn applied(&self) -> Option<(HeaderName, HeaderValue)> {
        self.members.as_ref().map(Peers::applied)
    }

    /// Sends a request to the member that keeps its response, if that is another one, or else to an origin.
    pub(crate) async fn send(
        &self,
        client: &OriginClient,
        question: &ProxyRequest,
        request: Request<RequestBody>,
    ) -> Result<Response<OriginBody>, OriginError> {
        if let Some(members) = &self.members
            && !question.is_from_member
            && matches!(question.method, Method::GET | Method::HEAD)
            // Nothing is kept of a WebSocket.
            && !question.headers.contains_key(UPGRADE)
            && let Some((keeper, way)) = members.keeper(&question.target.key, &question.route.settings)
        {
            let request = question.for_member(request.headers());
            let to_members = client.to_members();
            let sent = tokio::select! {
                sent = to_members.send(&way, request) => sent,
                () = members.keeper_replaced(&question.target.key, keeper) => Err(OriginError::TimedOut),
            };
            match sent {
                Ok(mut response) => {
                    if !members.may_be_purged(response.headers_mut()) {
                        return Ok(response);
                    }
                }
                Err(error) => {
                    tracing::debug!(key = question.target.key, %error, "the member that keeps a response failed; asking the origin");
                }
            }
        }
        client.send(&question.route, request).await
    }

    /// Adds the counters of each origin.
    pub fn add_counts_to(&self, totals: &mut Vec<OriginStats>) {
        for client in &self.clients {
            client.counters().add_to(totals);
        }
    }

    /// To be called before a purge: responses under way that it covers are not stored. Whether the key has variants.
    pub async fn before_purge(&self, what: &Purge) -> Result<bool, CacheError> {
        self.fills.outdate(what);
        match what {
            Purge::Key(key) => self.store.varies(key).await,
            _ => Ok(false),
        }
    }

    /// To be called after a purge, because a request to the origin may have started from a response that was found in between. If the key
    /// had variants, no request finds them any more; they are removed, and counted.
    pub async fn after_purge(&self, what: &Purge, varied: bool) -> Result<u64, CacheError> {
        self.fills.outdate(what);
        match what {
            Purge::Key(key) if varied => self.store.remove_variants(key).await,
            _ => Ok(0),
        }
    }

    /// Validates stored responses before each use while there are such purges.
    pub fn validate_while(&self, overdue: &Arc<AtomicUsize>) {
        if let Some(members) = &self.members {
            members.validate_while(overdue);
        }
    }

    /// As [`Self::before_purge`], for a purge that this member of the cluster applies.
    pub fn note_purge(&self, index: u64, what: &Purge) {
        if let Some(members) = &self.members {
            members.note_purge(index);
        }
        self.fills.outdate(what);
    }

    /// Whether a response with this key may be stored soon.
    pub fn is_asking_for(&self, key: &str) -> bool {
        self.fills.is_asking_for(key)
    }

    pub(crate) async fn find(&self, question: &ProxyRequest) -> Result<Found, CacheError> {
        // Checked first, because a response that is found while this holds cannot be covered by an earlier acknowledged purge.
        let is_current = match &self.members {
            Some(members) => members.is_current().await,
            None => true,
        };
        self.look_up(question, is_current).await
    }

    /// As [`Self::find`], right after it: a member that is cut off does not wait for the others a second time.
    pub(crate) async fn find_again(&self, question: &ProxyRequest) -> Result<Found, CacheError> {
        self.look_up(question, self.members.as_ref().is_none_or(Peers::is_surely_current)).await
    }

    async fn look_up(
        &self,
        question: &ProxyRequest,
        is_current: bool,
    ) -> Result<Found, CacheError> {
        let by_language = question.policy().match_language;
        let purges = self.fills.purges();
        let found = self.store.find(&question.target.key, &question.headers, by_language).await?;
        let found = Found { purges, ..found };
        Ok(if is_current { found } else { found.invalidated() })
    }

    /// Sends a request for one client. Its response is not stored. In a cluster too it goes straight to the origin.
    pub(crate) fn alone(
        &self,
        client: &OriginClient,
        question: &ProxyRequest,
        status: CacheStatus,
    ) -> impl Future<Output = Result<ProxyResponse, ProxyError>> {
        // Boxed, so that a miss that is stored does not carry this state.
        Box::pin(async move {
            let request = question.request(question.headers.clone(), no_body());
            let requested = now();
            let mut response = client.send(&question.route, request).await?;
            remove_hop_by_hop(response.headers_mut());
            let head = question.head();
            if question.policy().store(&head, &(&response).into(), requested, now()).is_ok() {
                let key = &question.target.key;
                self.fills.note_shared(key);
                if question.headers.contains_key(AUTHORIZATION) {
                    self.fills.note_shared(&authorized(key));
                }
            }
            Ok(ProxyResponse::Passing(
                Box::new(response),
                CacheResult { status, served: Served::Bypass },
            ))
        })
    }

    /// Removes the stored responses with a key, and keeps those under way from being stored.
    pub(crate) async fn invalidate(&self, key: &str) {
        let what = Purge::Key(key.to_owned());
        let is_asked_for = self.fills.outdate(&what);
        if let Err(error) = self.store.invalidate(key, is_asked_for).await {
            tracing::warn!(key, %error, "an outdated response was not removed");
        }
        self.fills.outdate(&what);
    }
}
