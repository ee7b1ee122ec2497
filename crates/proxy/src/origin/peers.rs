//! Shares origin responses in a cluster. The member that owns a key fetches and caches the response, and the others request it from that
//! member.
//!
//! Only purges go through the Raft log. A member removes the purged responses before it reports a purge as applied. Responses from a member
//! that has not applied the latest purge are discarded, because they may be purged content.
use std::collections::BTreeMap;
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
use tokio::sync::{Mutex, Semaphore};
use tokio::time::{Instant, sleep, timeout};

use super::membership::{Membership, PeerMember, ProxyCall, PurgeScope};
use crate::bounded_table::BoundedTable;
use crate::clock::now_ms;
use crate::logged::LoggedResult as _;
use crate::redact::redacted;
use crate::request::stripe::MISS_EXPECTED_HEADER;
use crate::route::{OriginAddress, Route, RouteSettings};
use crate::upstream::{MemberIdentity, OriginBody, OriginClient, OriginError, RequestBody};

/// The header that marks a request from another cluster member, so that it is not forwarded to a third member. Its value authenticates the
/// sender.
pub const MEMBER_AUTH_HEADER: HeaderName = HeaderName::from_static("straightway-member");
/// The response header with the Raft log index that a member had applied before its cache lookup. The receiver uses it to detect missed
/// purges.
const APPLIED_INDEX_HEADER: HeaderName = HeaderName::from_static("straightway-applied");
/// Extra response timeout for a request to another member, which may itself be waiting for the origin.
const MEMBER_TIMEOUT_MARGIN: Duration = Duration::from_secs(5);
/// The interval at which a pending request to another member checks whether that member still owns the key.
const OWNER_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// How long to wait for a majority to confirm that this member is up to date and may serve from its cache.
const MAJORITY_TIMEOUT: Duration = Duration::from_secs(2);

/// How long the first requests to a member wait for the cluster connection to that member.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(2);
const CONNECTION_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// How long a client's request waits for the other members to purge a response. The timeout is long enough for a partitioned member, which
/// cannot receive the purge, to stop serving.
const PURGE_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum number of purges running in the background after their requests were answered. The cluster separately limits how many are
/// proposed at once.
const MAX_BACKGROUND_PURGES: usize = 16 * 1024;
/// Pause between two attempts to remove a response.
const PURGE_RETRY_DELAY: Duration = Duration::from_secs(5);

/// Timeout for asking a member whether it can store slices of a large body ([`ProxyCall::Stripes`]). The origin's response stays unread
/// during the wait.
const OFFER_TIMEOUT: Duration = Duration::from_secs(2);

/// How often the members are asked whether they are upgraded, until all are.
const UPGRADE_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Timeout for requesting a member's TLS certificate ([`ProxyCall::Certificate`]). It is short enough for two attempts within the connect
/// timeout.
const CERTIFICATE_TIMEOUT: Duration = Duration::from_secs(2);

/// Timeout for a call that another member answers from memory while a client is waiting.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// Maximum number of a key's previous owners that are queried on a cache miss.
const MAX_FORMER_OWNERS: usize = 3;
/// After this many consecutive cache misses that no previous owner of the key could serve, previous owners are no longer queried on every
/// miss. By then, either the responses have migrated or the membership never changed.
const MAX_FORMER_OWNER_MISSES: u64 = 256;
/// After [`MAX_FORMER_OWNER_MISSES`] unsuccessful lookups, a key's previous owners are queried on only one in this many cache misses.
/// Queries never stop entirely, because other members may have cached responses during a partition that this member did not notice.
const MISSES_PER_OWNER_QUERY: u64 = 64;

/// A member's offer to store slices of a large body that is spread across the cluster. It is the response to [`ProxyCall::Stripes`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct StripeOffer {
    /// The size in bytes of the slices into which the member splits large bodies.
    pub(crate) slice_len: u64,
    /// The maximum number of bytes of one body that the member can store.
    pub(crate) room_bytes: u64,
    /// Whether the member decodes a mirror's compressed documents for the clients that need it.
    #[serde(default)]
    pub(crate) decodes_gzip: bool,
    /// Whether the member serves the metadata of own wheels.
    #[serde(default)]
    pub(crate) serves_own_metadata: bool,
    /// The fingerprint of each mirror's rules, by the name of its route. An earlier release states none.
    #[serde(default)]
    pub(crate) rules: BTreeMap<String, String>,
}

/// The proxy's view of its cluster: finds the owners of responses, calls other members and tracks purges.
#[derive(Debug)]
pub(crate) struct Peers {
    cluster: Arc<dyn Membership>,
    /// The log index of the last purge that was applied here.
    last_purge_index: AtomicU64,
    /// When the last purge was applied, in milliseconds since the Unix epoch.
    purged_at_ms: AtomicU64,
    removal_permits: Arc<Semaphore>,
    /// The number of consecutive cache misses for which no previous owner of the key supplied a response. Previous owners are queried less
    /// often once this number is high.
    former_owner_misses: AtomicU64,
    /// The members whose first connection has been established or has timed out, so that requests no longer wait for it.
    contacted_members: BoundedTable<(), 1024>,
    /// The last result of [`Self::all_decode_gzip`], and its time.
    gzip_support: Mutex<Option<(bool, Instant)>>,
    /// The same for [`Self::all_serve_own_metadata`].
    own_metadata_support: Mutex<Option<(bool, Instant)>>,
}

impl Peers {
    pub(crate) fn new(cluster: Arc<dyn Membership>) -> Self {
        let last_purge_index = AtomicU64::new(cluster.applied());
        let removal_permits = Arc::new(Semaphore::new(MAX_BACKGROUND_PURGES));
        Self {
            cluster,
            last_purge_index,
            purged_at_ms: AtomicU64::default(),
            removal_permits,
            former_owner_misses: AtomicU64::default(),
            contacted_members: BoundedTable::default(),
            gzip_support: Mutex::default(),
            own_metadata_support: Mutex::default(),
        }
    }

    /// Whether this member has applied every acknowledged purge. Waits up to `MAJORITY_TIMEOUT` for confirmation. If `false`, cached
    /// responses must be revalidated before use.
    pub(crate) async fn is_current(&self) -> bool {
        self.is_surely_current() || self.cluster.ready(MAJORITY_TIMEOUT).await
    }

    /// Whether this member is known to have applied every acknowledged purge. Does not wait for the other members.
    pub(crate) fn is_surely_current(&self) -> bool {
        self.cluster.may_serve()
    }

    /// Whether this member knows that it lacks a majority. Does not wait.
    pub(crate) fn lacks_majority(&self) -> bool {
        self.cluster.ready(MAJORITY_TIMEOUT).now_or_never() == Some(false)
    }

    /// Whether this member has lost contact with the majority but is configured to serve kept responses anyway, at the risk of missing
    /// purges.
    pub(crate) fn serves_without_majority(&self) -> bool {
        self.cluster.serves_without_majority()
    }

    /// Returns the ID of the member that owns `key`, and a route to that member. Returns `None` if the local member owns the key, or if the
    /// owner has no usable address.
    pub(crate) fn owner(&self, key: &str, route: &RouteSettings) -> Option<(u64, Route)> {
        route_to(&self.cluster.keeper(key)?, route)
    }

    /// Whether `members` form a majority of the Raft voters. `None` stands for the local member. During joint consensus, both voter sets
    /// need a majority. If this member has lost the majority and is configured to serve anyway, the result is always `true`.
    pub(crate) fn is_quorum(&self, members: impl Iterator<Item = Option<u64>>) -> bool {
        let members: Vec<_> = members.collect();
        let has_majority = |voters: &[Option<u64>]| {
            voters.iter().filter(|voter| members.contains(voter)).count() > voters.len() / 2
        };
        let [voters, outgoing] = self.cluster.voter_sets();
        has_majority(&voters) && (outgoing.is_empty() || has_majority(&outgoing))
            || self.serves_without_majority()
    }

    /// Whether any cluster member is unreachable.
    pub(crate) fn has_unreachable_member(&self) -> bool {
        self.cluster.lacks_member()
    }

    /// Returns the ID of each other reachable member, with a route to it.
    pub(crate) fn other_members(&self, route: &RouteSettings) -> Vec<(u64, Route)> {
        self.cluster.others().iter().filter_map(|member| route_to(member, route)).collect()
    }

    /// Returns the IDs of the other reachable members.
    pub(crate) fn other_ids(&self) -> Vec<u64> {
        self.cluster.others().iter().map(|member| member.id).collect()
    }

    /// Sends an RPC to a member and returns the result. Returns `None` if the member does not respond in time or does not support the call.
    pub(crate) async fn call_member(&self, member: u64, call: ProxyCall) -> Option<Value> {
        self.wait_for_connection(member).await;
        self.cluster.ask(member, call, CALL_TIMEOUT).await
    }

    /// Returns the members to query on a cache miss because they may have owned `key` earlier, most recent owner first. After
    /// `MAX_FORMER_OWNER_MISSES` unsuccessful queries in a row, most calls return an empty list.
    pub(crate) fn former_owners(&self, key: &str, route: &RouteSettings) -> Vec<(u64, Route)> {
        let misses = self.former_owner_misses.fetch_add(1, Ordering::Relaxed);
        if misses >= MAX_FORMER_OWNER_MISSES && !misses.is_multiple_of(MISSES_PER_OWNER_QUERY) {
            return Vec::new();
        }
        // Skip a member if a higher-ranked member joined before it, because it can then never have owned the key.
        let mut earliest_join = u64::MAX;
        let mut members = self.cluster.ranking(key);
        members.retain(|member| {
            earliest_join = earliest_join.min(member.joined);
            earliest_join == member.joined
        });
        members
            .iter()
            .take(MAX_FORMER_OWNERS)
            .filter_map(|member| route_to(member, route))
            .collect()
    }

    /// Returns the ID of, and a route to, each other member that may store `key` as a replica holder or previous owner. The most likely
    /// member comes first.
    pub(crate) fn holders(&self, key: &str, route: &RouteSettings) -> Vec<(u64, Route)> {
        let ranked = self.cluster.ranking(key).into_iter().enumerate();
        let candidates = ranked.filter(|(rank, member)| {
            *rank <= MAX_FORMER_OWNERS || self.cluster.is_lasting(member.id)
        });
        candidates.filter_map(|(_, member)| route_to(&member, route)).collect()
    }

    /// Sends `call` to the other members that may hold replicas, and waits up to `PURGE_TIMEOUT` for their replies.
    pub(crate) async fn notify_holders(&self, call: ProxyCall) {
        let mut holders = self.cluster.others();
        holders.retain(|member| self.cluster.is_lasting(member.id));
        join_all(
            holders.iter().map(|member| self.cluster.ask(member.id, call.clone(), PURGE_TIMEOUT)),
        )
        .await;
    }

    /// Records that a key's previous owner supplied a response, so that previous owners are queried on later misses too.
    pub(crate) fn record_former_owner_hit(&self) {
        self.former_owner_misses.store(0, Ordering::Relaxed);
    }

    /// Returns the number of reachable members, and the smallest space in bytes that any other member offers for one body. Returns `None`
    /// if there are no other members, or if any does not accept slices of `slice_len` bytes.
    pub(crate) async fn stripe_capacity(&self, slice_len: u64) -> Option<(u64, u64)> {
        let offers = self.collect_offers().await;
        let member_count = offers.len() as u64 + 1;
        let offered_bytes = |offer: Option<StripeOffer>| {
            offer.filter(|offer| offer.slice_len == slice_len).map(|offer| offer.room_bytes)
        };
        // `None` sorts before `Some`, so one missing offer makes the minimum `None`.
        let min_capacity = offers.into_iter().map(offered_bytes).min()??;
        Some((member_count, min_capacity))
    }

    /// Whether all members have stated [`StripeOffer::decodes_gzip`].
    pub(crate) async fn all_decode_gzip(&self) -> bool {
        self.all_state(&self.gzip_support, |offer| offer.decodes_gzip).await
    }

    /// Whether all members have stated [`StripeOffer::serves_own_metadata`].
    pub(crate) async fn all_serve_own_metadata(&self) -> bool {
        self.all_state(&self.own_metadata_support, |offer| offer.serves_own_metadata).await
    }

    /// Whether the offers of all members have a feature. Once true, it stays so while members are away.
    async fn all_state(
        &self,
        support: &Mutex<Option<(bool, Instant)>>,
        has_feature: fn(StripeOffer) -> bool,
    ) -> bool {
        let mut support = support.lock().await;
        match *support {
            Some((true, _)) => true,
            Some((false, asked_at)) if asked_at.elapsed() < UPGRADE_CHECK_INTERVAL => false,
            _ if self.has_unreachable_member() => false,
            _ => {
                let mut offers = self.collect_offers().await.into_iter();
                let all_have_it = offers.all(|offer| offer.is_some_and(has_feature));
                *support = Some((all_have_it, Instant::now()));
                all_have_it
            }
        }
    }

    /// Asks every other reachable member for its [`StripeOffer`]. An element is `None` if that member made no offer in time.
    pub(crate) async fn collect_offers(&self) -> Vec<Option<StripeOffer>> {
        self.offers_by_member(OFFER_TIMEOUT).await.into_iter().map(|(_, offer)| offer).collect()
    }

    /// Like [`Self::collect_offers`], with the ID of each member.
    pub(crate) async fn offers_by_member(
        &self,
        timeout: Duration,
    ) -> Vec<(u64, Option<StripeOffer>)> {
        let members = self.cluster.others();
        let calls =
            members.iter().map(|member| self.cluster.ask(member.id, ProxyCall::Stripes, timeout));
        let replies = join_all(calls).await;
        let parse =
            |reply| serde_json::from_value(reply).ok_or_log("a member's offer is malformed");
        members
            .iter()
            .zip(replies)
            .map(|(member, reply)| (member.id, reply.and_then(parse)))
            .collect()
    }

    /// Returns the name of the member that owns `key`, or `None` if the local member owns it.
    pub(crate) fn owner_name(&self, key: &str) -> Option<String> {
        self.cluster.keeper(key).map(|owner| owner.name)
    }

    /// Returns the ID of the member that owns `key`, or `None` if the local member owns it.
    pub(crate) fn owner_id(&self, key: &str) -> Option<u64> {
        self.cluster.keeper(key).map(|owner| owner.id)
    }

    /// Returns the name of the member `id` and a route to it, or `None` if that member is unreachable.
    pub(crate) fn name_and_route(&self, id: u64, route: &RouteSettings) -> Option<(String, Route)> {
        let member = self.cluster.others().into_iter().find(|member| member.id == id)?;
        let (_, member_route) = route_to(&member, route)?;
        Some((member.name, member_route))
    }

    /// Whether members have reserved space for the slices of the body with this cache key prefix. Space is reserved for bodies that are
    /// protected from eviction, either permanently (kept) or temporarily (leased).
    pub(crate) fn has_slice_reservation(&self, stem: &str) -> bool {
        self.cluster.has_room_for_slices(stem)
    }

    /// Whether the key belongs to a kept or imported artifact. Such a file may be stored on a member that does not own its key.
    pub(crate) fn is_in_ledger(&self, key: &str) -> bool {
        self.cluster.is_in_ledger(key)
    }

    pub(crate) fn has_other_owner(&self, key: &str) -> bool {
        self.cluster.keeper(key).is_some()
    }

    /// Waits until `owner` no longer owns `key`. This lets a request to a frozen or powered-off member, which never closes its connections,
    /// be abandoned before the origin timeout.
    pub(crate) async fn wait_for_owner_change(&self, key: &str, owner: u64) {
        loop {
            // Sleep before the first check, so that a previous owner can finish a transfer as long as it keeps sending.
            sleep(OWNER_CHECK_INTERVAL).await;
            if self.cluster.keeper(key).is_none_or(|current_owner| current_owner.id != owner) {
                return;
            }
        }
    }

    /// Waits for the first cluster connection to `member`. Heartbeats can arrive before the connection exists, but
    /// [`Self::authenticate_to`] needs the connection to authenticate a request.
    pub(crate) async fn wait_for_connection(&self, member: u64) {
        if self.contacted_members.get(member).is_none() {
            let connected = async {
                while self.cluster.proof_for(member).is_none() {
                    sleep(CONNECTION_POLL_INTERVAL).await;
                }
            };
            drop(Box::pin(timeout(CONNECTION_TIMEOUT, connected)).await);
            self.contacted_members.insert(member, ());
        }
    }

    /// Adds the header that authenticates this node to the member `owner`. Returns the HTTP client to use, which verifies the identity of
    /// `owner`.
    ///
    /// If authentication fails, `owner` treats this node as an ordinary client. The response then lacks [`APPLIED_INDEX_HEADER`], so this
    /// node discards it.
    #[must_use]
    pub(crate) fn authenticate_to(
        &self,
        client: &OriginClient,
        owner: u64,
        headers: &mut HeaderMap,
    ) -> OriginClient {
        let proof = self.cluster.proof_for(owner).and_then(|proof| proof.try_into().ok());
        let mut value = proof.unwrap_or(HeaderValue::from_static("1"));
        value.set_sensitive(true);
        headers.insert(MEMBER_AUTH_HEADER, value);
        client.for_member(Arc::new(PeerIdentity { cluster: self.cluster.clone(), id: owner }))
    }

    pub(crate) fn last_purge_index(&self) -> u64 {
        self.last_purge_index.load(Ordering::Acquire)
    }

    /// Records that this member is applying the purge at the Raft log position `index`.
    pub(crate) fn note_purge(&self, index: u64) {
        if self.last_purge_index.fetch_max(index, Ordering::AcqRel) < index {
            self.purged_at_ms.store(now_ms(), Ordering::Release);
        }
    }

    /// Whether the last purge is so recent that another member may not have applied it yet. Key listings from other members carry no
    /// applied log index, so only the elapsed time shows whether they may include purged keys.
    pub(crate) fn is_purge_spreading(&self) -> bool {
        let elapsed_ms = now_ms().abs_diff(self.purged_at_ms.load(Ordering::Acquire));
        Duration::from_millis(elapsed_ms) < PURGE_TIMEOUT
    }

    /// The pauses between the requests to a [lagging](MemberLookup::Lagging) member whose copy may be the only one. They take at most 2.5
    /// seconds. There are none once the last purge has had its time to spread, so a member that stays behind does not slow down each slice.
    pub(crate) fn catch_up_pauses(&self) -> impl Iterator<Item = Duration> {
        let pauses = (0..8).map(|round| Duration::from_millis(10 << round));
        pauses.take_while(|_| self.is_purge_spreading())
    }

    /// Asks the other members whether they may have `key` cached, and if so purges it across the cluster. Without a majority, the purge is
    /// retried in the background, and members revalidate responses before serving them.
    pub(crate) async fn invalidate(&self, key: &str) {
        if self.cluster.others_may_keep(key).await {
            self.purge(PurgeScope::Key, key).await;
        }
    }

    /// Purges a key or prefix on all members. Waits up to `PURGE_TIMEOUT`, after which the purge continues in the background. If
    /// `MAX_BACKGROUND_PURGES` purges are already pending, only logs a warning.
    pub(crate) async fn purge(&self, scope: PurgeScope, key: &str) {
        let Ok(permit) = self.removal_permits.clone().try_acquire_owned() else {
            tracing::warn!(
                key = &*redacted(key),
                "{MAX_BACKGROUND_PURGES} outdated responses wait for a leader; purge this one once there is one"
            );
            return;
        };
        let cluster = self.cluster.clone();
        let key = key.to_owned();
        let removal = tokio::spawn(async move {
            purge_with_retries(&*cluster, scope, &key).await;
            drop(permit);
        });
        if timeout(PURGE_TIMEOUT, removal).await.is_err() {
            tracing::warn!("an outdated response could not be removed from all members in time");
        }
    }

    /// Marks the responses under a key prefix as stale on all members. Returns `false` if the other members may not have applied the
    /// change.
    pub(crate) async fn purge_softly(&self, prefix: &str) -> bool {
        timeout(PURGE_TIMEOUT, self.cluster.purge_softly(prefix)).await.unwrap_or(false)
    }

    /// Returns the [`APPLIED_INDEX_HEADER`] header, from which another member can tell whether this member's response predates a purge.
    /// Must be called before the cache lookup.
    pub(crate) fn applied_index_header(&self) -> (HeaderName, HeaderValue) {
        (APPLIED_INDEX_HEADER, self.cluster.applied().into())
    }

    /// Removes the [`APPLIED_INDEX_HEADER`] header from another member's response. Returns true if that member may have missed a purge that
    /// was applied locally.
    pub(crate) fn may_be_purged(&self, headers: &mut HeaderMap) -> bool {
        let applied_index = headers.remove(APPLIED_INDEX_HEADER);
        let applied_index =
            applied_index.and_then(|value| value.to_str().ok()?.parse::<u64>().ok());
        applied_index.is_none_or(|applied_index| {
            applied_index < self.last_purge_index.load(Ordering::Acquire)
        })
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
            let reply = self.cluster.ask(self.id, ProxyCall::Certificate, CERTIFICATE_TIMEOUT);
            serde_json::from_value::<Vec<u8>>(reply.await?)
                .ok_or_log("a member's certificate is malformed")
                .map(Bytes::from)
        })
    }
}

/// What a member answers to an `only-if-cached` request.
pub(crate) enum MemberLookup {
    Found(Response<OriginBody>),
    Absent,
    /// It has a response, but may not have applied a purge that this member has. It usually does so a moment later.
    Lagging,
}

/// Sends an `only-if-cached` request to a member.
pub(crate) async fn fetch_cached_from_member(
    members: &Peers,
    client: &OriginClient,
    (member, route): &(u64, Route),
    mut outgoing: Request<RequestBody>,
) -> Result<MemberLookup, OriginError> {
    members.wait_for_connection(*member).await;
    let client = members.authenticate_to(client, *member, outgoing.headers_mut());
    outgoing.headers_mut().insert(MISS_EXPECTED_HEADER, HeaderValue::from_static("1"));
    let mut response = client.send(route, outgoing).await?;
    if response.status().as_u16() >= 400 || response.status() == StatusCode::NO_CONTENT {
        return Ok(MemberLookup::Absent);
    }
    if members.may_be_purged(response.headers_mut()) {
        return Ok(MemberLookup::Lagging);
    }
    Ok(MemberLookup::Found(response))
}

/// Purges a key or prefix on all members, retrying until the purge succeeds or this member stops.
async fn purge_with_retries(cluster: &dyn Membership, scope: PurgeScope, key: &str) {
    while !cluster.purge(scope, key).await {
        sleep(PURGE_RETRY_DELAY).await;
    }
}

fn route_to(member: &PeerMember, route: &RouteSettings) -> Option<(u64, Route)> {
    let mut settings = RouteSettings::new(vec![address_of(member)?]);
    // Allow extra time, because the member may itself have to wait for the origin.
    settings.response_timeout =
        route.response_timeout + route.connect_timeout + MEMBER_TIMEOUT_MARGIN;
    settings.stall_timeout = route.stall_timeout + MEMBER_TIMEOUT_MARGIN;
    Some((member.id, Route::new(settings)))
}

/// Returns the address of the member's data listener. A wildcard or loopback IP is replaced with the IP of the member's cluster listener.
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
