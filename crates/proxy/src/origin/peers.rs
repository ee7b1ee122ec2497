//! Responses of origins in a cluster: one member asks the origin and keeps the response, the others ask that member.
//!
//! Nothing of this is in the log, except purges. A member applies a purge to its responses before it reports the purge as applied. A
//! response from a member that has not applied it yet is not used, since it may be purged already.
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, join_all};
use http::uri::{Authority, Scheme};
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response, StatusCode, Uri};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

use super::membership::{Membership, PeerMember, ProxyCall, PurgeScope};
use crate::bounded_table::BoundedTable;
use crate::clock::now_ms;
use crate::redact::redacted;
use crate::request::stripe::OPTIONAL;
use crate::route::{OriginAddress, Route, RouteSettings};
use crate::upstream::{MemberIdentity, OriginBody, OriginClient, RequestBody};

/// Marks a request of another member, which is not sent to a third one. The value proves that the sender is a member.
pub const FROM_MEMBER: HeaderName = HeaderName::from_static("straightway-member");
/// The header with the log index up to which a member had applied purges before it looked for the response.
const APPLIED: HeaderName = HeaderName::from_static("straightway-applied");
/// Additional time for a member, which itself waits for the origin.
const MARGIN: Duration = Duration::from_secs(5);
/// How often a request to another member checks that this member can still be reached.
const OWNER_CHECK: Duration = Duration::from_millis(500);
/// How long a member without a serve lease waits for confirmation by a majority.
const MAJORITY_TIMEOUT: Duration = Duration::from_secs(2);

/// How long the first requests to a member wait for the cluster's connection to it, and how often they look.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(2);
const CONNECTION_CHECK: Duration = Duration::from_millis(20);

/// How long a client waits until the others have removed a response. Longer than the serve lease of a member that is cut off.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum number of removals that continue after their requests were answered, each of one key. The cluster itself
/// limits how many are proposed at a time.
const MAX_REMOVALS: usize = 16 * 1024;
/// Pause between two attempts to remove a response.
const REMOVAL_PAUSE: Duration = Duration::from_secs(5);

/// How long a member may take to answer [`ProxyCall::Stripes`]. The origin's response is left unread meanwhile.
const OFFER_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a member may take to answer [`ProxyCall::Certificate`]. Two calls fit into the time limit of one connection.
const CERTIFICATE_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a client waits while a member answers a question from its memory.
const QUESTION_TIMEOUT: Duration = Duration::from_secs(2);

/// Maximum number of members that are asked for a response that one of them may have owned.
const MAX_FORMER_OWNERS: usize = 3;
/// Former owners are no longer asked for each miss after they lacked this many responses in a row. The responses have
/// then moved, or the members have not changed.
const MAX_ASKED_IN_VAIN: u64 = 256;
/// After [`MAX_ASKED_IN_VAIN`], former owners are still asked for one in this many misses, because they may have stood
/// in while this member was cut off without knowing it.
const ASKED_ONE_IN: u64 = 64;

/// The answer to [`ProxyCall::Stripes`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct StripeOffer {
    /// The length of the member's slices.
    pub(crate) slice_len: u64,
    /// The most bytes that the member's share of one body may take.
    pub(crate) room_bytes: u64,
}

/// The proxy's view of its cluster: finds the owners of responses, calls other members and tracks purges.
#[derive(Debug)]
pub(crate) struct Peers {
    cluster: Arc<dyn Membership>,
    /// The log index of the last purge that was applied here.
    purged: AtomicU64,
    /// When the last purge was applied, in milliseconds since the Unix epoch.
    purged_at_ms: AtomicU64,
    removals: Arc<Semaphore>,
    /// Misses since a former owner last had a response.
    misses_in_vain: AtomicU64,
    /// The members for whose connection no request waits any more.
    met: BoundedTable<(), 1024>,
}

impl Peers {
    pub(crate) fn new(cluster: Arc<dyn Membership>) -> Self {
        let purged = AtomicU64::new(cluster.applied());
        let removals = Arc::new(Semaphore::new(MAX_REMOVALS));
        Self {
            cluster,
            purged,
            purged_at_ms: AtomicU64::default(),
            removals,
            misses_in_vain: AtomicU64::default(),
            met: BoundedTable::default(),
        }
    }

    /// Whether this member has applied all purges that were answered. If not, a stored response must be validated.
    pub(crate) async fn is_current(&self) -> bool {
        self.is_surely_current() || self.cluster.ready(MAJORITY_TIMEOUT).await
    }

    /// As [`Self::is_current`], without waiting for the other members.
    pub(crate) fn is_surely_current(&self) -> bool {
        self.cluster.may_serve()
    }

    /// Whether this member knows that it lacks a majority. Does not wait.
    pub(crate) fn is_cut_off(&self) -> bool {
        self.cluster.ready(MAJORITY_TIMEOUT).now_or_never() == Some(false)
    }

    /// See [`Membership::serves_without_majority`].
    pub(crate) fn serves_without_majority(&self) -> bool {
        self.cluster.serves_without_majority()
    }

    /// The member that owns the responses with this key, and a route to it; `None`: this one does.
    pub(crate) fn owner(&self, key: &str, route: &RouteSettings) -> Option<(u64, Route)> {
        way_to(&self.cluster.keeper(key)?, route)
    }

    /// Whether these members may decide for the cluster. `None` stands for this one. They need most voters of both sets of a joint
    /// configuration, unless the operator has this member serve without a majority.
    pub(crate) fn is_quorum(&self, members: impl Iterator<Item = Option<u64>>) -> bool {
        let members: Vec<_> = members.collect();
        let has_most = |voters: &[Option<u64>]| {
            voters.iter().filter(|voter| members.contains(voter)).count() > voters.len() / 2
        };
        let [voters, outgoing] = self.cluster.voter_sets();
        has_most(&voters) && (outgoing.is_empty() || has_most(&outgoing))
            || self.serves_without_majority()
    }

    /// Whether any member does not answer.
    pub(crate) fn lacks_member(&self) -> bool {
        self.cluster.lacks_member()
    }

    /// The other members that answer, and a route to each.
    pub(crate) fn others(&self, route: &RouteSettings) -> Vec<(u64, Route)> {
        self.cluster.others().iter().filter_map(|member| way_to(member, route)).collect()
    }

    /// The other members that answer.
    pub(crate) fn other_ids(&self) -> Vec<u64> {
        self.cluster.others().iter().map(|member| member.id).collect()
    }

    /// Calls a member. `None`: the member does not answer in time, or does not know the call.
    pub(crate) async fn ask(&self, member: u64, call: ProxyCall) -> Option<Value> {
        self.meet(member).await;
        self.cluster.ask(member, call, QUESTION_TIMEOUT).await
    }

    /// The members that may have owned a key before this one, the latest first. Empty if it is not worth asking them.
    pub(crate) fn former_owners(&self, key: &str, route: &RouteSettings) -> Vec<(u64, Route)> {
        let misses = self.misses_in_vain.fetch_add(1, Ordering::Relaxed);
        if misses >= MAX_ASKED_IN_VAIN && !misses.is_multiple_of(ASKED_ONE_IN) {
            return Vec::new();
        }
        // A member was never the owner if one that has joined before it ranks higher.
        let mut earliest = u64::MAX;
        let mut members = self.cluster.ranking(key);
        members.retain(|member| {
            earliest = earliest.min(member.joined);
            earliest == member.joined
        });
        members.iter().take(MAX_FORMER_OWNERS).filter_map(|member| way_to(member, route)).collect()
    }

    /// The other members that may have a replica of a key or may have owned it, the most likely one first.
    pub(crate) fn holders(&self, key: &str, route: &RouteSettings) -> Vec<(u64, Route)> {
        let ranked = self.cluster.ranking(key).into_iter().enumerate();
        let likely = ranked
            .filter(|(at, member)| *at <= MAX_FORMER_OWNERS || self.cluster.is_lasting(member.id));
        likely.filter_map(|(_, member)| way_to(&member, route)).collect()
    }

    /// Sends a call to the other members that may hold replicas, and waits a moment for them.
    pub(crate) async fn tell_holders(&self, call: ProxyCall) {
        let mut others = self.cluster.others();
        others.retain(|member| self.cluster.is_lasting(member.id));
        join_all(
            others.iter().map(|member| self.cluster.ask(member.id, call.clone(), REMOVAL_TIMEOUT)),
        )
        .await;
    }

    /// Notes that a former owner has had a response, so that it is asked for further ones.
    pub(crate) fn note_taken_over(&self) {
        self.misses_in_vain.store(0, Ordering::Relaxed);
    }

    /// The number of members that answer, and the least room that another one has for its share of a body. `None`: this member is
    /// alone, or one of them does not take slices of this length.
    pub(crate) async fn room(&self, slice_len: u64) -> Option<(u64, u64)> {
        let offers = self.offers().await;
        let members = offers.len() as u64 + 1;
        let room = |offer: Option<StripeOffer>| {
            offer.filter(|offer| offer.slice_len == slice_len).map(|offer| offer.room_bytes)
        };
        // `None` is the least.
        let least = offers.into_iter().map(room).min()??;
        Some((members, least))
    }

    /// The offer of each other member that answers. `None`: it has made none in time.
    pub(crate) async fn offers(&self) -> Vec<Option<StripeOffer>> {
        let others = self.cluster.others();
        let asked = others
            .iter()
            .map(|member| self.cluster.ask(member.id, ProxyCall::Stripes, OFFER_TIMEOUT));
        let answers = join_all(asked).await;
        answers.into_iter().map(|answer| serde_json::from_value(answer?).ok()).collect()
    }

    /// The name of the member that owns the responses with this key; `None`: this one does.
    pub(crate) fn owner_name(&self, key: &str) -> Option<String> {
        self.cluster.keeper(key).map(|owner| owner.name)
    }

    /// As [`Self::owner_name`], for its ID.
    pub(crate) fn owner_id(&self, key: &str) -> Option<u64> {
        self.cluster.keeper(key).map(|owner| owner.id)
    }

    /// The name of another member that answers, and a route to it.
    pub(crate) fn name_and_way(&self, id: u64, route: &RouteSettings) -> Option<(String, Route)> {
        let member = self.cluster.others().into_iter().find(|member| member.id == id)?;
        let (_, way) = way_to(&member, route)?;
        Some((member.name, way))
    }

    /// See [`Membership::has_room_for_slices`].
    pub(crate) fn has_room_for_slices(&self, stem: &str) -> bool {
        self.cluster.has_room_for_slices(stem)
    }

    /// See [`Membership::is_in_ledger`].
    pub(crate) fn is_in_ledger(&self, key: &str) -> bool {
        self.cluster.is_in_ledger(key)
    }

    pub(crate) fn has_other_owner(&self, key: &str) -> bool {
        self.cluster.keeper(key).is_some()
    }

    /// Returns once another member is responsible for the key. A frozen member, or one without power, closes no connection, so a request
    /// to it would otherwise wait as long as one to a slow origin.
    pub(crate) async fn owner_replaced(&self, key: &str, owner: u64) {
        loop {
            // Before the check, so that a former owner can finish a transfer as long as it keeps sending.
            sleep(OWNER_CHECK).await;
            if self.cluster.keeper(key).is_none_or(|now| now.id != owner) {
                return;
            }
        }
    }

    /// Waits for the first connection to a member. Its heartbeats may come earlier, and [`Self::mark`] would then have no proof.
    pub(crate) async fn meet(&self, member: u64) {
        if self.met.get(member).is_none() {
            let connected = async {
                while self.cluster.proof_for(member).is_none() {
                    sleep(CONNECTION_CHECK).await;
                }
            };
            drop(Box::pin(timeout(CONNECTION_TIMEOUT, connected)).await);
            self.met.insert(member, ());
        }
    }

    /// Marks a request to the member `owner` as that of a member. Returns the client to send it with, which authenticates `owner`.
    ///
    /// Without a valid proof, `owner` treats this node as a client. Its response then lacks [`APPLIED`], and is not used.
    #[must_use]
    pub(crate) fn mark(
        &self,
        client: &OriginClient,
        owner: u64,
        headers: &mut HeaderMap,
    ) -> OriginClient {
        let proof = self.cluster.proof_for(owner).and_then(|proof| proof.try_into().ok());
        let mut value = proof.unwrap_or(HeaderValue::from_static("1"));
        value.set_sensitive(true);
        headers.insert(FROM_MEMBER, value);
        client.to_member(Arc::new(PeerIdentity { cluster: self.cluster.clone(), id: owner }))
    }

    pub(crate) fn last_purge(&self) -> u64 {
        self.purged.load(Ordering::Acquire)
    }

    /// Notes that this member has applied a purge.
    pub(crate) fn note_purge(&self, index: u64) {
        if self.purged.fetch_max(index, Ordering::AcqRel) < index {
            self.purged_at_ms.store(now_ms(), Ordering::Release);
        }
    }

    /// Whether another member may not have applied the last purge yet. Unlike its responses, its lists do not tell.
    pub(crate) fn is_purge_spreading(&self) -> bool {
        let elapsed_ms = now_ms().abs_diff(self.purged_at_ms.load(Ordering::Acquire));
        Duration::from_millis(elapsed_ms) < REMOVAL_TIMEOUT
    }

    /// Removes the responses with a key that other members keep, by a purge of the cluster. If they keep none, that is one
    /// query to each of them. Without a majority, the purge continues after the request was answered. Meanwhile, members
    /// validate responses before they serve them.
    pub(crate) async fn invalidate(&self, key: &str) {
        if self.cluster.others_may_keep(key).await {
            self.remove(PurgeScope::Key, key).await;
        }
    }

    /// Purges a key or a prefix on all members, and waits a moment for that.
    pub(crate) async fn remove(&self, scope: PurgeScope, key: &str) {
        let Ok(place) = self.removals.clone().try_acquire_owned() else {
            tracing::warn!(
                key = &*redacted(key),
                "{MAX_REMOVALS} outdated responses wait for a leader; purge this one once there is one"
            );
            return;
        };
        let cluster = self.cluster.clone();
        let key = key.to_owned();
        let removal = tokio::spawn(async move {
            remove(&*cluster, scope, &key).await;
            drop(place);
        });
        if timeout(REMOVAL_TIMEOUT, removal).await.is_err() {
            tracing::warn!("an outdated response could not be removed from all members in time");
        }
    }

    /// Makes the responses with a prefix stale on all members. `false`: that has not happened in time.
    pub(crate) async fn purge_softly(&self, prefix: &str) -> bool {
        timeout(REMOVAL_TIMEOUT, self.cluster.purge_softly(prefix)).await.unwrap_or(false)
    }

    /// The header for a response to another member. Must be called before the response is looked up.
    pub(crate) fn applied(&self) -> (HeaderName, HeaderValue) {
        (APPLIED, self.cluster.applied().into())
    }

    /// Removes the headers for members from a member's response. Returns whether the response may have been purged since.
    pub(crate) fn may_be_purged(&self, headers: &mut HeaderMap) -> bool {
        let applied = headers.remove(APPLIED);
        let applied = applied.and_then(|value| value.to_str().ok()?.parse::<u64>().ok());
        applied.is_none_or(|applied| applied < self.purged.load(Ordering::Acquire))
    }
}

#[derive(Debug)]
struct PeerIdentity {
    cluster: Arc<dyn Membership>,
    id: u64,
}

impl MemberIdentity for PeerIdentity {
    fn id(&self) -> u64 {
        self.id
    }

    fn certificate(&self) -> BoxFuture<'_, Option<Bytes>> {
        Box::pin(async {
            let answer = self.cluster.ask(self.id, ProxyCall::Certificate, CERTIFICATE_TIMEOUT);
            serde_json::from_value::<Vec<u8>>(answer.await?).ok().map(Bytes::from)
        })
    }
}

/// Sends a request with `only-if-cached` to a member. `None`: it has no such response, or one that may have been purged.
pub(crate) async fn ask_stored(
    members: &Peers,
    client: &OriginClient,
    (member, way): &(u64, Route),
    mut outgoing: Request<RequestBody>,
) -> Option<Response<OriginBody>> {
    members.meet(*member).await;
    let client = members.mark(client, *member, outgoing.headers_mut());
    outgoing.headers_mut().insert(OPTIONAL, HeaderValue::from_static("1"));
    let mut response = client.send(way, outgoing).await.ok()?;
    let is_found = response.status().as_u16() < 400 && response.status() != StatusCode::NO_CONTENT;
    (is_found && !members.may_be_purged(response.headers_mut())).then_some(response)
}

/// Purges a key, however long it takes until there is a leader.
async fn remove(cluster: &dyn Membership, scope: PurgeScope, key: &str) {
    while !cluster.purge(scope, key).await {
        sleep(REMOVAL_PAUSE).await;
    }
}

fn way_to(member: &PeerMember, route: &RouteSettings) -> Option<(u64, Route)> {
    let mut settings = RouteSettings::new(vec![address_of(member)?]);
    // It waits for the origin itself.
    settings.response_timeout = route.response_timeout + route.connect_timeout + MARGIN;
    settings.stall_timeout = route.stall_timeout + MARGIN;
    Some((member.id, Route::new(settings)))
}

/// Where a member serves. If it listens on all its addresses, or behind a proxy on its own machine, that of its cluster listener is
/// tried.
fn address_of(member: &PeerMember) -> Option<OriginAddress> {
    let uri: Uri = member.http.parse().ok()?;
    let scheme: Scheme = uri.scheme()?.clone();
    let mut authority: Authority = uri.authority()?.clone();
    if let Ok(address) = authority.as_str().parse::<SocketAddr>()
        && (address.ip().is_unspecified() || address.ip().is_loopback())
    {
        authority = SocketAddr::new(member.cluster_ip?, address.port()).to_string().parse().ok()?;
    }
    Some(OriginAddress::Server { scheme, authority, path: None })
}
