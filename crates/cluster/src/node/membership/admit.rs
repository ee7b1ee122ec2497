//! Admits nodes to the cluster. A node needs either a join ticket that is recorded in the Raft log, or the cluster secret.
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use crate::catalogue::{Join, MemberChanged, Op, Outcome, Refusal, Role, TicketIssued};
use crate::error::ClusterError;
use crate::ids::{ClusterId, NodeKey, RaftId, StorageId};
use crate::net::{
    JoinAnswer, JoinRefusal, JoinRequest, JoinRole, JoinService, Ticket, TicketGrant, TicketId,
    TicketMember, TicketSecret,
};
use crate::node::agreement::leader::{LeaderClient, refusal_error};
use crate::node::clock::now_ms;
use crate::node::later::DeferredWeak;
use crate::node::membership::change::{Membership, MembershipChange};
use crate::node::peers::directory::{Peers, addresses_of, member_addresses};
use crate::store::BoxFuture;

/// How long a request to join waits for a leader. The node that joins gives up after ten seconds, and may ask again.
const LEADER_WAIT_TIMEOUT: Duration = Duration::from_secs(10);
/// A new cluster can reuse one voter ticket until it has this many members. After that, each voter ticket admits one node.
const INITIAL_CLUSTER_SIZE: usize = 3;
/// Number of learners that one ticket admits. This is the maximum of the ticket's use counter.
const LEARNERS_PER_TICKET: u8 = u8::MAX;
/// The lifetime of the temporary ticket that a member issues internally to admit a node that knows the cluster secret.
const INTERNAL_TICKET_LIFETIME: Duration = Duration::from_mins(1);
/// Maximum number of members named in a ticket.
const MAX_TICKET_MEMBERS: usize = 3;

/// The details of a joining node that are written to the Raft log.
struct JoinerDetails {
    ticket_verifier: [u8; 32],
    key: NodeKey,
    storage: StorageId,
    name: String,
    addresses: Vec<String>,
    mesh: Vec<String>,
    http: String,
}

/// Issues join tickets, and admits the nodes that present a valid one.
pub(crate) struct Admission {
    pub(crate) peers: Arc<Peers>,
    pub(crate) cluster: ClusterId,
    /// This member's key.
    pub(crate) key: NodeKey,
    pub(crate) leader: Arc<LeaderClient>,
    pub(crate) membership: Arc<Membership>,
    /// The join ticket that is derived from the cluster secret. It is not stored in the log, so changing the cluster secret revokes it.
    pub(crate) standing_ticket: OnceLock<TicketSecret>,
}

impl Admission {
    /// Creates a join ticket for `role` that is valid for `lifetime`, and records it in the Raft log.
    pub(crate) async fn issue_ticket(
        &self,
        lifetime: Duration,
        role: JoinRole,
    ) -> Result<Ticket, ClusterError> {
        let now = now_ms();
        let lifetime_ms = u64::try_from(lifetime.as_millis()).unwrap_or(u64::MAX);
        let members = self.peers.catalogue.members();
        let mut ticket_members: Vec<_> = members
            .iter()
            .map(|member| TicketMember { key: member.key, addresses: addresses_of(member) })
            .filter(|member| !member.addresses.is_empty())
            .collect();
        // List this node first, because it is known to be running.
        ticket_members.sort_by_key(|member| member.key != self.key);
        ticket_members.truncate(MAX_TICKET_MEMBERS);
        let ticket = Ticket {
            cluster: self.cluster,
            members: ticket_members,
            secret: TicketSecret::random()?,
            expires_ms: now.saturating_add(lifetime_ms),
            role,
        };
        let (role, uses) = match role {
            JoinRole::Learner => (Role::Learner, LEARNERS_PER_TICKET),
            JoinRole::Voter => {
                let missing_members =
                    u8::try_from(INITIAL_CLUSTER_SIZE.saturating_sub(members.len())).unwrap_or(0);
                (Role::Voter, missing_members.max(1))
            }
        };
        let op = Op::TicketIssued(TicketIssued {
            hash: ticket.secret.verifier(),
            now_ms: now,
            expires_ms: ticket.expires_ms,
            uses,
            role,
        });
        match self.leader.propose(op).await?.outcome {
            Outcome::Done => Ok(ticket),
            other => Err(refusal_error(&other)),
        }
    }
}

/// Handles join requests. Holds a weak reference, so that the network does not keep the node alive.
#[derive(Debug)]
pub(crate) struct JoinHandler(pub(crate) DeferredWeak<Admission>);

impl JoinService for JoinHandler {
    fn now_ms(&self) -> u64 {
        now_ms()
    }

    fn ticket(&self, id: TicketId) -> BoxFuture<'_, Result<TicketGrant, JoinRefusal>> {
        Box::pin(async move {
            let admission = self.0.upgrade().ok_or_else(shutdown_refusal)?;
            // Look for the ticket locally first. Another member may have only just issued it, so on a miss, catch up with the leader and
            // look again.
            if let Some(grant) =
                admission.find_standing_ticket(id).or_else(|| admission.find_ticket(id))
            {
                return Ok(grant);
            }
            admission
                .leader
                .read_barrier(LEADER_WAIT_TIMEOUT)
                .await
                .map_err(|error| temporary_refusal(&error))?;
            admission.find_ticket(id).ok_or(JoinRefusal::Unknown)
        })
    }

    fn join(&self, request: JoinRequest) -> BoxFuture<'_, Result<JoinAnswer, JoinRefusal>> {
        Box::pin(async move {
            let admission = self.0.upgrade().ok_or_else(shutdown_refusal)?;
            let ticket_verifier = if admission.find_standing_ticket(request.ticket).is_some() {
                let internal_ticket =
                    admission.issue_ticket(INTERNAL_TICKET_LIFETIME, request.role).await;
                internal_ticket.map_err(|error| temporary_refusal(&error))?.secret.verifier()
            } else {
                admission.find_ticket(request.ticket).ok_or(JoinRefusal::Unknown)?.verifier
            };
            let node = request.node;
            let to_strings = |addresses: Vec<std::net::SocketAddr>| {
                addresses.into_iter().map(|address| address.to_string()).collect()
            };
            let joiner = JoinerDetails {
                ticket_verifier,
                key: request.key,
                storage: node.storage,
                name: node.name,
                addresses: to_strings(node.addresses),
                mesh: to_strings(node.mesh.into_iter().collect()),
                http: node.http,
            };
            let id = admission.join(joiner).await?;
            Ok(JoinAnswer {
                cluster: admission.cluster,
                raft_id: id,
                members: member_addresses(&admission.peers.catalogue),
            })
        })
    }
}

fn shutdown_refusal() -> JoinRefusal {
    JoinRefusal::NotNow("that member is being stopped".to_owned())
}

fn temporary_refusal(error: &ClusterError) -> JoinRefusal {
    JoinRefusal::NotNow(error.to_string())
}

impl Admission {
    fn find_standing_ticket(&self, id: TicketId) -> Option<TicketGrant> {
        let secret = self.standing_ticket.get().filter(|secret| secret.id() == id)?;
        Some(TicketGrant {
            verifier: secret.verifier(),
            role: JoinRole::Voter,
            expires_ms: u64::MAX,
        })
    }

    fn find_ticket(&self, id: TicketId) -> Option<TicketGrant> {
        let tickets = self.peers.catalogue.tickets();
        let ticket = tickets.into_iter().find(|ticket| TicketId::of(&ticket.hash) == id)?;
        let role = match ticket.role {
            Role::Voter => JoinRole::Voter,
            Role::Learner => JoinRole::Learner,
        };
        Some(TicketGrant { verifier: ticket.hash, role, expires_ms: ticket.expires_ms })
    }

    /// Commits the node's join to the Raft log, then asks the leader to add the node as a learner. Returns its member ID.
    async fn join(&self, joiner: JoinerDetails) -> Result<RaftId, JoinRefusal> {
        let JoinerDetails { ticket_verifier: ticket, key, storage, name, addresses, mesh, http } =
            joiner;
        let now_ms = now_ms();
        let address_update = MemberChanged {
            id: 0,
            name: name.clone(),
            addresses: addresses.clone(),
            mesh: mesh.clone(),
            http: http.clone(),
        };
        let op = Op::Join(Join { ticket, key, storage, name, addresses, mesh, http, now_ms });
        match self.leader.propose(op).await.map_err(|error| temporary_refusal(&error))?.outcome {
            Outcome::Joined { id } => {
                // A node that repeats its join after a lost response may have new addresses. If so, update them in the catalogue.
                let has_moved = self
                    .peers
                    .catalogue
                    .member(id)
                    .is_some_and(|member| member.addresses != address_update.addresses);
                if has_moved {
                    let op = Op::MemberChanged(MemberChanged { id, ..address_update });
                    self.leader.propose(op).await.map_err(|error| temporary_refusal(&error))?;
                }
                self.make_learner(id).await.map_err(|error| temporary_refusal(&error))?;
                Ok(id)
            }
            Outcome::Refused(Refusal::TicketUsed) => Err(JoinRefusal::Used),
            Outcome::Refused(Refusal::TicketExpired) => Err(JoinRefusal::Expired),
            Outcome::Refused(Refusal::TicketUnknown) => Err(JoinRefusal::Unknown),
            Outcome::Refused(refusal) => Err(JoinRefusal::Denied(refusal.to_string())),
            other => Err(temporary_refusal(&refusal_error(&other))),
        }
    }

    async fn make_learner(&self, id: RaftId) -> Result<(), ClusterError> {
        self.membership.change(MembershipChange::AddLearner(id), LEADER_WAIT_TIMEOUT).await
    }
}
