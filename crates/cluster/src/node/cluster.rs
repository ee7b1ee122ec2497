//! [`Cluster`], a running member: the public interface, and the parts that do the work.
use std::fmt;
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::task::JoinSet;

use crate::catalogue::{Catalogue, Condition, Member, ObjectEntry, PurgeScope};
use crate::error::ClusterError;
use crate::ids::{ObjectId, RaftId};
use crate::lease::boot_clock;
use crate::mesh::discovery::Discovery;
use crate::net::{JoinRole, Ticket};
use crate::node::agreement::leader::LeaderClient;
use crate::node::agreement::snapshots::SnapshotFetcher;
use crate::node::membership::admit::Admission;
use crate::node::membership::change::Membership;
use crate::node::membership::removed::RemovalDetector;
use crate::node::objects::attributes::AttributeExchange;
use crate::node::objects::fetch::{Arriving, Fetched, ObjectFetcher};
use crate::node::objects::put::{ObjectWriter, PutOutcome};
use crate::node::objects::read::{Consistency, read};
use crate::node::objects::repair::Repairer;
use crate::node::objects::replicas::Replicas;
use crate::node::objects::unannounced::{NewObject, UnannouncedObjects};
use crate::node::objects::unlogged::UnloggedData;
use crate::node::peers::directory::Peers;
use crate::node::threads::handles::MemberThreads;
use crate::node::threads::lease::ServeLease;
use crate::store::ObjectInfo;
use crate::transfer::{Pull, TransferServer};

/// A running member of a cluster. Cheap to clone.
#[derive(Clone)]
pub struct Cluster(pub(crate) Arc<Node>);

/// The components of a running member. Each component refers directly to the others that it needs. Only the public interface and the
/// background tasks use the whole `Node`.
pub(crate) struct Node {
    pub(crate) name: String,
    /// The address of this member's cluster listener.
    pub(crate) address: SocketAddr,
    pub(crate) peers: Arc<Peers>,
    pub(crate) leader: Arc<LeaderClient>,
    pub(crate) lease: Arc<ServeLease>,
    pub(crate) membership: Arc<Membership>,
    pub(crate) admission: Arc<Admission>,
    pub(crate) removal: Arc<RemovalDetector>,
    pub(crate) replicas: Arc<Replicas>,
    pub(crate) writer: ObjectWriter,
    pub(crate) fetcher: Arc<ObjectFetcher>,
    pub(crate) attributes: Arc<AttributeExchange>,
    pub(crate) unannounced: Arc<UnannouncedObjects>,
    pub(crate) unlogged: UnloggedData,
    pub(crate) repairer: Arc<Repairer>,
    pub(crate) transfer_server: Arc<TransferServer>,
    /// Keeps the snapshot fetcher alive, because the Raft thread holds only a weak reference.
    pub(crate) _snapshots: Arc<SnapshotFetcher>,
    /// The multicast discovery task, if it is running.
    pub(crate) beacons: Mutex<Option<Discovery>>,
    /// The peer discovery tasks. Empty unless a peer list is configured.
    pub(crate) discovery: Mutex<JoinSet<()>>,
    pub(crate) threads: Mutex<Option<MemberThreads>>,
}

impl fmt::Debug for Cluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cluster").field("id", &self.id()).finish_non_exhaustive()
    }
}

/// This member's identity and state.
impl Cluster {
    /// This member's ID.
    pub fn id(&self) -> RaftId {
        self.0.peers.id
    }

    /// The members, objects and tickets that the cluster has agreed on, as far as this member has applied the log.
    pub fn catalogue(&self) -> &Catalogue {
        &self.0.peers.catalogue
    }

    /// The address of this member's cluster listener.
    pub fn local_addr(&self) -> SocketAddr {
        self.0.address
    }

    /// Whether this node holds a valid lease, which lets it serve reads without contacting a majority.
    pub fn may_serve(&self) -> bool {
        self.0.lease.gate.may_serve(boot_clock()).is_ok()
    }

    /// Waits until this node has heard from a majority and can serve. Returns `false` if `timeout` expires first.
    pub async fn ready(&self, timeout: Duration) -> bool {
        self.0.leader.read_barrier(timeout).await.is_ok()
    }

    /// Waits until the node cannot go on, because its disk failed, it has been removed, or it was stopped. Returns the reason.
    pub async fn failed(&self) -> String {
        self.0.leader.run_state.end_reason().await
    }
}

/// Membership changes.
impl Cluster {
    /// Issues a join ticket that is valid for `lifetime`. A learner ticket admits 255 nodes. A voter ticket admits one node, or two if the
    /// cluster has only one member. A node with a voter ticket starts as a learner. It is promoted once it has caught up, if the number of
    /// voters then becomes odd and at most five.
    pub async fn ticket(&self, lifetime: Duration, role: JoinRole) -> Result<Ticket, ClusterError> {
        self.0.admission.issue_ticket(lifetime, role).await
    }

    /// Promotes a learner to a voter, even if this results in an even number of voters.
    pub async fn add(&self, id: RaftId) -> Result<(), ClusterError> {
        self.0.membership.add_voter(id).await
    }

    /// Removes a member for good. It may come back only as a new one, with an empty data folder.
    pub async fn remove_member(&self, id: RaftId) -> Result<(), ClusterError> {
        self.0.membership.remove(id).await
    }

    /// Hands leadership to a voter.
    pub async fn transfer(&self, new_leader: RaftId) -> Result<(), ClusterError> {
        self.0.membership.transfer_leadership(new_leader).await
    }
}

/// Methods that store, remove and purge objects.
impl Cluster {
    /// Allocates an ID for an object that is about to be stored on this node.
    pub fn new_object(&self) -> NewObject {
        self.0.unannounced.allocate_id(0)
    }

    /// Allocates an ID for a new object that has attributes (metadata stored with the body, outside the Raft log). A flag in the ID tells
    /// members that receive a copy to fetch the attributes too.
    pub fn new_object_with_attributes(&self) -> NewObject {
        self.0.unannounced.allocate_id(ObjectId::HAS_ATTRIBUTES_BIT)
    }

    /// Sets the memory limit of the object catalogue ([`Catalogue::memory`]), which is unlimited by default. While it is exceeded, each put
    /// on this member first evicts the oldest objects cluster-wide.
    pub fn set_catalogue_limit(&self, bytes: u64) {
        self.0.writer.catalogue_limiter.set_limit(bytes);
    }

    /// Checks that the metadata in `info` is within the catalogue's limits.
    ///
    /// # Errors
    /// [`ClusterError::Config`] with the field that is over its limit.
    pub fn check(&self, info: &ObjectInfo) -> Result<(), ClusterError> {
        self.0.writer.check_limits(info)
    }

    /// Publishes `object` under its key across the cluster. The local store must already hold the whole body, and `info` must include the
    /// length and digest. Returns once a majority of members has stored the body and committed the entry.
    ///
    /// Cancel-safe: if the future is dropped, the object may or may not have been published.
    pub async fn put(
        &self,
        object: ObjectId,
        info: ObjectInfo,
        condition: Condition,
    ) -> Result<PutOutcome, ClusterError> {
        self.0.writer.put(object, info, condition).await
    }

    /// Removes the object under `key` from all members, and waits until no member serves it. Returns whether the object existed, or `None`
    /// if the precondition failed.
    pub async fn remove(
        &self,
        key: &str,
        condition: Condition,
    ) -> Result<Option<bool>, ClusterError> {
        self.0.writer.remove(key, condition).await
    }

    /// Purges objects on all members. Returns their number once no member can serve them any longer, even a partitioned or suspended one.
    pub async fn purge(&self, scope: PurgeScope, value: &str) -> Result<u64, ClusterError> {
        self.0.writer.purge(scope, value).await
    }
}

/// Methods that look up and fetch objects.
impl Cluster {
    /// Looks up `key` in this member's copy of the catalogue. The member catches up with a majority before it answers in three cases: the
    /// read is linearizable, the member has no lease to serve locally, or the key is missing or expired locally. Fails if no majority
    /// responds.
    pub async fn read(
        &self,
        key: &str,
        consistency: Consistency,
    ) -> Result<Option<Arc<ObjectEntry>>, ClusterError> {
        read(&self.0.leader, &self.0.lease.gate, key, consistency).await
    }

    /// Fetches an object from the nearest member that has it, or joins a fetch in progress. The object is stored locally even if the caller
    /// does not read it.
    #[expect(clippy::unused_async, reason = "programs await it")]
    pub async fn fetch(&self, entry: &Arc<ObjectEntry>) -> Result<Fetched, ClusterError> {
        self.0.fetcher.fetch(entry)
    }

    /// Prefetches an object from another member into the local store. Returns `false` if the object cannot be stored locally.
    ///
    /// # Errors
    /// [`ClusterError::Refused`]: no member could send it; [`ClusterError::Busy`].
    pub async fn bring(&self, entry: &Arc<ObjectEntry>) -> Result<bool, ClusterError> {
        self.0.fetcher.prefetch(entry).await
    }

    /// Streams a byte range of an object from another member, without storing the bytes locally.
    pub fn fetch_range(
        &self,
        entry: &Arc<ObjectEntry>,
        range: Range<u64>,
    ) -> Result<Arriving, ClusterError> {
        self.0.fetcher.fetch_range(entry, range)
    }

    /// Fetches an object's attributes (metadata stored with the body) from the nearest other member that has them. The result is empty if
    /// no other member has any.
    ///
    /// # Errors
    /// Why a holder could not be asked, if none of the others has them.
    pub async fn attributes(&self, entry: &ObjectEntry) -> Result<Bytes, ClusterError> {
        self.0.attributes.fetch(entry).await
    }
}

/// Methods that report lost or damaged local copies of objects, and find abandoned ones.
impl Cluster {
    /// Reports that this node has no copy of the object any more, because it was evicted or has expired.
    pub fn lost(&self, object: ObjectId) {
        if self.catalogue().by_object(object).is_some() {
            self.0.replicas.copy_reporter.report_lost(self.id(), object);
        }
    }

    /// Reports that this node's copy of the object is damaged. It is not served, and the cluster makes another copy.
    pub fn damaged(&self, object: ObjectId) {
        if self.catalogue().by_object(object).is_some() {
            self.0.replicas.copy_reporter.report_damaged(self.id(), object);
        }
    }

    /// Returns those `objects` whose puts were abandoned: they are not in the catalogue, and no running put can still add them. An object
    /// is omitted if the member that created it cannot be reached.
    pub async fn abandoned(&self, objects: impl IntoIterator<Item = ObjectId>) -> Vec<ObjectId> {
        self.0.unannounced.find_abandoned(objects).await
    }
}

/// Application data that members store outside the Raft log, such as cached responses.
impl Cluster {
    /// Picks the member that is responsible for `key`, by rendezvous hashing over the reachable members. Returns `None` if that is this
    /// member. Used for data that is shared without going through Raft.
    ///
    /// Members that disagree about which members are reachable may pick different results until they agree again.
    pub fn keeper(&self, key: &str) -> Option<Arc<Member>> {
        self.0.unlogged.responsible_member(key, |_| true)
    }

    /// Returns the other reachable members in rendezvous hash order for `key`, highest rank first.
    #[doc(hidden)]
    pub fn ranking(&self, key: &str) -> Vec<Arc<Member>> {
        self.0.unlogged.ranking(key)
    }

    /// Whether another member may have data for `key` outside the Raft log, such as a cached response ([`crate::Observer::keeps`]). A
    /// timeout counts as `true`. The check writes nothing and costs one round trip.
    pub async fn others_may_keep(&self, key: &str) -> bool {
        self.0.unlogged.others_may_have(key).await
    }

    /// Asks every member to mark its matching cached data as stale, through [`crate::Observer::purging_softly`]. Objects in the catalogue
    /// are unaffected.
    #[doc(hidden)]
    pub async fn purge_softly(&self, scope: PurgeScope, value: &str) -> Result<(), ClusterError> {
        self.0.writer.purge_softly(scope, value).await
    }

    /// Appends up to 56 KiB of application data to the Raft log, optionally with a purge in the same entry. Each member passes the data to
    /// [`crate::Observer::attached`], unless it skips the entry by installing a snapshot. Waits until every member that can still serve
    /// reads has applied the entry. Returns the number of purged objects.
    #[doc(hidden)]
    pub async fn append(
        &self,
        attachment: &[u8],
        purge: Option<(PurgeScope, &str)>,
    ) -> Result<u64, ClusterError> {
        self.0.writer.append(attachment, purge).await
    }

    /// Sends an application request to a member, possibly this one, where [`crate::Observer::answer`] handles it. Times out after
    /// `timeout`, and fails at once if the member's heartbeats are missing.
    #[doc(hidden)]
    pub async fn ask(
        &self,
        member: RaftId,
        request: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, ClusterError> {
        self.0.unlogged.ask(member, request, timeout).await
    }

    /// Sends an application request to another member and streams the response, which may have any length.
    /// [`crate::Observer::open_unlogged`] handles the request on that member.
    #[doc(hidden)]
    pub async fn pull_unlogged(
        &self,
        member: RaftId,
        request: Vec<u8>,
    ) -> Result<Pull<()>, ClusterError> {
        self.0.replicas.transfers.pull_unlogged(member, request).await
    }

    /// The runtime of the connections between members. A [`Pull`] that is read there needs no other thread to be woken.
    #[doc(hidden)]
    pub fn runtime(&self) -> &tokio::runtime::Handle {
        self.0.peers.network.runtime()
    }

    /// Returns `[voters, outgoing voters]`. The second list is empty unless Raft is in a joint configuration.
    #[doc(hidden)]
    pub fn voter_sets(&self) -> [Vec<RaftId>; 2] {
        let state = self.0.leader.progress.detail().conf_state;
        [state.voters, state.voters_outgoing]
    }

    /// Whether `member` is a voter or joined to become a voter. Such a member is exempt from the automatic removal of unreachable learners.
    #[doc(hidden)]
    pub fn is_permanent_member(&self, member: RaftId) -> bool {
        !self.0.peers.is_learner(member)
            || self.0.leader.progress.detail().conf_state.voters.contains(&member)
    }

    /// Whether `member` is this node or replies to heartbeats.
    #[doc(hidden)]
    pub fn is_responsive(&self, member: RaftId) -> bool {
        member == self.id() || self.0.peers.mesh.is_reachable(member)
    }

    /// Picks the reachable member that is responsible for `key` by rendezvous hashing, preferring current and future voters
    /// ([`Self::is_permanent_member`]). Returns `None` if that is this member.
    #[doc(hidden)]
    pub fn permanent_owner(&self, key: &str) -> Option<Arc<Member>> {
        self.0.unlogged.responsible_member(key, |member| self.is_permanent_member(member))
    }

    /// Returns a token that authenticates this member to `peer` outside the cluster's connections, or `None` if the two are not connected.
    /// The token is valid only for this pair and direction, and only while their control connection lasts.
    #[doc(hidden)]
    pub fn peer_token_for(&self, peer: RaftId) -> Option<String> {
        Some(format!("{}:{}", self.id(), self.peer_token_mac(peer, self.id())?.to_hex()))
    }

    /// Whether `token` is a valid token that another member created for this member with [`Self::peer_token_for`].
    #[doc(hidden)]
    pub fn is_valid_peer_token(&self, token: &str) -> bool {
        let check = || {
            let (peer, proof_hex) = token.split_once(':')?;
            let peer = peer.parse().ok()?;
            // `blake3::Hash` compares in constant time, so timing does not reveal the expected token.
            Some(self.peer_token_mac(peer, peer)? == blake3::Hash::from_hex(proof_hex).ok()?)
        };
        check() == Some(true)
    }

    fn peer_token_mac(&self, peer: RaftId, prover: RaftId) -> Option<blake3::Hash> {
        let exporter_key = self.0.peers.network.exporter_key(peer)?;
        let key = blake3::derive_key("straightway member 1: proof", &exporter_key);
        Some(blake3::keyed_hash(&key, &prover.to_le_bytes()))
    }
}
