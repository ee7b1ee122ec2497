//! [`OriginService`]: sends a request to its origin, or to the member that owns its cache key.
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use http::header::{CACHE_CONTROL, VIA};
use http::{HeaderMap, HeaderValue, Method, Request};
use http_body::Body as _;
use tokio::time::{sleep, timeout};

use super::accounts::Accounts;
use super::hidden_failures::HiddenFailures;
use super::membership::Membership;
use super::peers::{MemberLookup, Peers, fetch_cached_from_member};
use super::response::OriginResponse;
use crate::logged::LoggedResult as _;
use crate::request::ProxyRequest;
use crate::request::stripe::{STRIPE_ROLE_HEADER, StripeRole};
use crate::route::{Route, RouteSettings};
use crate::store::responses::now;
use crate::upstream::counters::OriginStats;
use crate::upstream::{
    OriginBody, OriginClient, OriginError, RequestBody, fields, make_error_private, make_immutable,
    no_body,
};

/// The `Cache-Control` value that asks another member for a cached response of any age.
const ONLY_CACHED_ANY_AGE: HeaderValue =
    HeaderValue::from_static("only-if-cached, max-stale=2147483647");
/// The `Cache-Control` value that asks another member for a fresh cached response.
const ONLY_CACHED_FRESH: HeaderValue = HeaderValue::from_static("only-if-cached");
/// How long a member may take to answer a request for a stored response.
const MEMBER_LOOKUP_TIMEOUT: Duration = Duration::from_secs(3);

/// The lowest layer of the proxy, which sends requests to origins and other members. It does not use the cache.
#[derive(Debug)]
pub(crate) struct OriginService {
    /// One HTTP client for each network thread.
    clients: Box<[OriginClient]>,
    /// The cluster that this node is a member of.
    pub(crate) members: Option<Peers>,
    pub(crate) accounts: Accounts,
    pub(crate) hidden_failures: HiddenFailures,
}

/// Where a request goes first.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FirstHop {
    /// To the cluster member that owns the cache key, unless that is the local member.
    Owner,
    /// To the cluster member that owns the cache key. That member returns only the headers if the body is split across members.
    OwnerAllowHeadOnly,
    Origin,
}

impl OriginService {
    pub(crate) fn new(clients: Vec<OriginClient>, cluster: Option<Arc<dyn Membership>>) -> Self {
        Self {
            clients: clients.into(),
            members: cluster.map(Peers::new),
            accounts: Accounts::default(),
            hidden_failures: HiddenFailures::default(),
        }
    }

    /// Applies new routes and TLS settings to each thread's HTTP client, and drops outdated pooled connections.
    pub(crate) fn reconfigure(&self, routes: &[RouteSettings], tls: &Arc<rustls::ClientConfig>) {
        for client in &self.clients {
            client.reconfigure(routes, tls);
        }
    }

    /// Adds each thread's per-origin statistics to `totals`.
    pub(crate) fn add_counts_to(&self, totals: &mut Vec<OriginStats>) {
        for client in &self.clients {
            client.counters().add_to(totals);
        }
    }

    /// Sends `outgoing` to the origin of `request`. Unless `first_hop` is `Origin`, first tries the cluster member that owns the cache key.
    pub(crate) async fn send(
        &self,
        request: &ProxyRequest,
        outgoing: Request<RequestBody>,
        first_hop: FirstHop,
    ) -> Result<OriginResponse, OriginError> {
        if first_hop != FirstHop::Origin
            && self.members.is_some()
            && let Some(response) = Box::pin(self.send_to_owner(
                request,
                &outgoing,
                first_hop == FirstHop::OwnerAllowHeadOnly,
            ))
            .await
        {
            return Ok(response);
        }

        let requested_at = now();
        // A mirror's step may need no request, or several, so the mirror charges those itself.
        let has_account = !request.is_mirror_step()
            && (request.preset().is_some() || request.route.settings.credentials.is_some());
        let account = has_account.then(|| {
            Box::new(self.accounts.of_step(request, outgoing.method(), outgoing.headers()))
        });
        let mut response = match request.origin() {
            Some(origin) => origin.make_entry(request, outgoing.into_parts().0).await?,
            None if request.route.settings.changes_caching() => {
                Box::pin(self.send_with_route_rules(request, outgoing)).await?
            }
            None => self.client_for(request).send(&request.route, outgoing).await?,
        };
        if let Some(account) = account {
            account.read(&mut response);
        }
        let response = OriginResponse::new(request, response, requested_at, None);
        self.hidden_failures.note(request, &response.head);
        Ok(response)
    }

    /// Sends a request to the origin, and applies the route's `follow_redirects`, `immutable` and `unkeyed_query` settings to the response.
    async fn send_with_route_rules(
        &self,
        request: &ProxyRequest,
        outgoing: Request<RequestBody>,
    ) -> Result<http::Response<OriginBody>, OriginError> {
        let client = self.client_for(request);
        let route = &*request.route;
        if !fields::is_read_only(outgoing.method(), outgoing.headers())
            || !outgoing.body().is_end_stream()
        {
            return client.send(route, outgoing).await;
        }
        let mut response = if route.settings.follow_redirects {
            let had_credentials = request.head().has_credentials();
            client
                .send_and_follow(route, outgoing, &request.last_redirect, had_credentials, now())
                .await?
        } else {
            client.send(route, outgoing).await?
        };
        let status = response.status();
        let headers = response.headers_mut();
        if route.settings.immutable {
            make_immutable(request.policy(), &request.as_get(), status, headers, now());
        }
        if !route.settings.unkeyed_query.is_empty() {
            make_error_private(request.policy(), status, headers);
        }
        Ok(response)
    }

    /// Sends a copy of `outgoing` to the member that owns the cache key. Returns `None` if this node must ask the origin itself. If
    /// `accepts_head_only` is set and the body is split across members, only the headers are returned, and the caller fetches the body.
    pub(crate) fn send_to_owner<'a>(
        &'a self,
        request: &'a ProxyRequest,
        outgoing: &Request<RequestBody>,
        accepts_head_only: bool,
    ) -> impl Future<Output = Option<OriginResponse>> + use<'a> {
        // Copy the request outside the future, because a future that borrows the request body would not be `Send`.
        let prepared_request = self
            .members_for(request)
            .map(|members| (members, build_member_request(request, outgoing, accepts_head_only)));
        async move {
            let (members, outgoing) = prepared_request?;
            let requested_at = now();
            let result = ask_owner(members, self.client_for(request), request, outgoing).await;
            let (response, owner) = result.unwrap_or_else(|error| {
                let key = &*request.owner_key();
                tracing::debug!(key, %error, "the member that owns a response failed; asking the origin");
                None
            })?;
            let response = OriginResponse::new(request, response, requested_at, Some(owner));
            self.hidden_failures.note(request, &response.head);
            Some(response)
        }
    }

    /// Asks the other members for a cached response, using the request headers `headers`. Normally a response of any age is accepted. If
    /// the client sent `only-if-cached`, its `Cache-Control` is forwarded instead, so that its age limit applies.
    pub(crate) async fn ask_holders(
        &self,
        request: &ProxyRequest,
        method: Method,
        mut headers: HeaderMap,
    ) -> Option<OriginResponse> {
        let members = self.members.as_ref()?;
        let directive =
            headers.get(CACHE_CONTROL).filter(|_| request.directives().only_if_cached).cloned();
        // Remove `Via`. The request may go back to the member that forwarded it, which would find its own name there and report a loop.
        headers.remove(VIA);
        let outgoing =
            || request.to_member(&request.to_origin(method.clone(), headers.clone(), no_body()));
        let directive = directive.unwrap_or(ONLY_CACHED_ANY_AGE);
        let ask = async |holders: Vec<(u64, Route)>| {
            let member_requests = holders.into_iter().map(|holder| (holder, outgoing())).collect();
            self.find_stored_on_members(request, member_requests, directive.clone()).await
        };
        let mut outcome = ask(members.holders(&request.owner_key(), &request.route.settings)).await;
        for pause in members.catch_up_pauses() {
            match outcome {
                Err(lagging) if !lagging.is_empty() => {
                    sleep(pause).await;
                    outcome = ask(lagging).await;
                }
                _ => break,
            }
        }
        outcome.ok()
    }

    /// Asks one member for a cached response, with `directive` as `Cache-Control`.
    pub(crate) async fn ask_member(
        &self,
        request: &ProxyRequest,
        member: u64,
        directive: HeaderValue,
    ) -> Option<OriginResponse> {
        let (_, route) = self.members.as_ref()?.name_and_route(member, &request.route.settings)?;
        let outgoing = request.to_member(&request.as_outgoing());
        self.find_stored_on_members(request, vec![((member, route), outgoing)], directive)
            .await
            .ok()
    }

    /// Sends the control request `call` to all other reachable members, and ignores their answers. May run on any thread.
    pub(crate) async fn notify_members(&self, call: &ProxyRequest) {
        let Some(members) = &self.members else { return };
        let client = &self.client_for(call).for_another_thread();
        let calls =
            members.other_members(&call.route.settings).into_iter().map(|member| async move {
                let mut outgoing = call.to_member(&call.as_outgoing());
                outgoing.headers_mut().remove(VIA);
                outgoing.headers_mut().insert(CACHE_CONTROL, ONLY_CACHED_ANY_AGE);
                let answer = timeout(
                    MEMBER_LOOKUP_TIMEOUT,
                    fetch_cached_from_member(members, client, &member, outgoing),
                )
                .await;
                answer.unwrap_or(Err(OriginError::TimedOut)).ok_or_log("a member misses a notice");
            });
        join_all(calls).await;
    }

    /// Requests a fresh cached response from the members that owned the cache key before this member joined or returned. `outgoing` builds
    /// the request as it would be sent to the origin. If `accepts_head_only` is set and the body is split across members, only the headers
    /// are returned.
    pub(crate) fn ask_former_owners<'a, F: Fn() -> Request<RequestBody>>(
        &'a self,
        request: &'a ProxyRequest,
        accepts_head_only: bool,
        outgoing: F,
    ) -> impl Future<Output = Option<OriginResponse>> + use<'a, F> {
        // Never fetch a user's private response from a previous owner. That copy would still exist after a refusal that only this member
        // has seen.
        let members = self.members.as_ref().filter(|members| {
            !request.is_private()
                && !request.uses_connection_auth()
                && !members.has_other_owner(&request.owner_key())
        });
        let former_owners =
            members.map(|peers| peers.former_owners(&request.owner_key(), &request.route.settings));
        let member_requests =
            |member| (member, build_member_request(request, &outgoing(), accepts_head_only));
        let member_requests = former_owners.into_iter().flatten().map(member_requests).collect();
        async move {
            let response = self
                .find_stored_on_members(request, member_requests, ONLY_CACHED_FRESH)
                .await
                .ok()?;
            members?.record_former_owner_hit();
            Some(response)
        }
    }

    /// Sends each request in `member_requests` to its member in turn, with `directive` as `Cache-Control`. Returns the first cached
    /// response found, or else the members that have one but are [lagging](MemberLookup::Lagging).
    async fn find_stored_on_members(
        &self,
        request: &ProxyRequest,
        member_requests: Vec<((u64, Route), Request<RequestBody>)>,
        directive: HeaderValue,
    ) -> Result<OriginResponse, Vec<(u64, Route)>> {
        let mut lagging = Vec::new();
        let Some(members) = &self.members else { return Err(lagging) };
        let client = self.client_for(request);
        for (member, mut outgoing) in member_requests {
            outgoing.headers_mut().insert(CACHE_CONTROL, directive.clone());
            let requested_at = now();
            let lookup = fetch_cached_from_member(members, client, &member, outgoing);
            let lookup =
                timeout(MEMBER_LOOKUP_TIMEOUT, lookup).await.unwrap_or(Err(OriginError::TimedOut));
            match lookup.ok_or_log("a member's copy is unavailable") {
                Some(MemberLookup::Found(response)) => {
                    let response =
                        OriginResponse::new(request, response, requested_at, Some(member.0));
                    // Clear `owner`. The sender does not own the key, so the check for a change of owner would otherwise abort the transfer.
                    return Ok(OriginResponse { owner: None, ..response });
                }
                Some(MemberLookup::Lagging) => lagging.push(member),
                Some(MemberLookup::Absent) | None => {}
            }
        }
        Err(lagging)
    }

    /// Returns the cluster peers if `request` may be forwarded to another member.
    pub(crate) fn members_for(&self, request: &ProxyRequest) -> Option<&Peers> {
        self.members
            .as_ref()
            .filter(|_| !request.client.is_member && !request.uses_connection_auth())
    }

    /// Whether this request would go to another member first.
    pub(crate) fn has_other_owner(&self, request: &ProxyRequest) -> bool {
        self.members_for(request).is_some_and(|peers| peers.has_other_owner(&request.owner_key()))
    }

    /// The number of network threads.
    pub(crate) fn thread_count(&self) -> usize {
        self.clients.len().max(1)
    }

    pub(crate) fn client_for(&self, request: &ProxyRequest) -> &OriginClient {
        &self.clients[request.client.worker % self.clients.len()]
    }

    /// Awaits `read`, which reads body bytes from the member `owner`. Fails with a timeout if another member takes over the key while the
    /// read is stalled.
    pub(crate) async fn read_from_owner<T>(
        &self,
        request: &ProxyRequest,
        owner: Option<u64>,
        read: impl Future<Output = Result<T, OriginError>>,
    ) -> Result<T, OriginError> {
        let owner_changed = async {
            match self.members.as_ref().zip(owner) {
                Some((members, owner)) => {
                    Box::pin(members.wait_for_owner_change(&request.owner_key(), owner)).await;
                }
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            read = read => read,
            () = owner_changed => Err(OriginError::TimedOut),
        }
    }
}

fn build_member_request(
    request: &ProxyRequest,
    outgoing: &Request<RequestBody>,
    accepts_head_only: bool,
) -> Request<RequestBody> {
    let mut member_request = request.to_member(outgoing);
    if accepts_head_only && !request.stripe_role.is_slice() {
        member_request
            .headers_mut()
            .extend(StripeRole::AcceptsHeadOnly.to_value().map(|role| (STRIPE_ROLE_HEADER, role)));
    }
    member_request
}

/// Forwards the request to the member that owns its cache key, and returns the response and that member's ID. Returns `None` if no other
/// member owns the key, or if its response may have been purged.
async fn ask_owner(
    members: &Peers,
    client: &OriginClient,
    request: &ProxyRequest,
    mut outgoing: Request<RequestBody>,
) -> Result<Option<(http::Response<OriginBody>, u64)>, OriginError> {
    let key = &*request.owner_key();
    let Some((owner, route)) = members.owner(key, &request.route.settings) else { return Ok(None) };
    members.wait_for_connection(owner).await;
    let client = members.authenticate_to(client, owner, outgoing.headers_mut());
    let result = tokio::select! {
        result = client.send(&route, outgoing) => result,
        () = members.wait_for_owner_change(key, owner) => Err(OriginError::TimedOut),
    };
    let mut response = result?;
    if members.may_be_purged(response.headers_mut()) {
        // Save the cookies from the discarded response. The origin may have set them for this client, which may now get a response fetched
        // for another client.
        request.collected_headers.note_cookies(response.headers());
        return Ok(None);
    }
    Ok(Some((response, owner)))
}
