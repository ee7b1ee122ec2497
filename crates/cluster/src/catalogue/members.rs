//! Applies the commands that change the cluster's members and join tickets.
use std::sync::Arc;

use super::archive::{ArchivedNodeKey, ArchivedStorageId};
use super::changes::{ChangedRows, CommandEffects, RemainingWork};
use super::op::{
    ArchivedJoin, ArchivedMemberChanged, ArchivedTicketIssued, Command, MemberChanged, Op,
    RequestId, Role,
};
use super::outcome::{Event, Outcome, Refusal};
use super::records::{Member, Ticket};
use super::state::{CatalogueState, Mark};
use super::{Bootstrap, limits};
use crate::error::ClusterError;
use crate::ids::{NodeKey, RaftId, StorageId};

fn to_strings(archived: &rkyv::vec::ArchivedVec<rkyv::string::ArchivedString>) -> Vec<String> {
    archived.iter().map(|text| text.as_str().into()).collect()
}

impl CatalogueState {
    /// Builds the initial state of a new cluster, and the database rows to write for it.
    pub(super) fn bootstrap(config: &Bootstrap) -> Result<(Self, ChangedRows), ClusterError> {
        let Bootstrap { cluster, conf_state, key, storage, name, addresses, mesh, http } =
            config.clone();
        // Encoding a command checks its size limits, so encode a throwaway `MemberChanged` to validate the name and addresses.
        let member_change = MemberChanged { id: 1, name, addresses, mesh, http };
        let request = RequestId::default();
        Command { request, op: Op::MemberChanged(member_change.clone()) }.encode()?;
        let MemberChanged { id, name, addresses, mesh, http } = member_change;
        let member = Arc::new(Member {
            id,
            key,
            storage,
            name,
            addresses,
            mesh,
            http,
            role: Role::Voter,
            ticket: [0; 32],
            joined: 1,
        });
        let mut state = Self::default();
        state.meta.cluster = Some(cluster);
        state.meta.applied = Mark { index: 1, term: 1 };
        state.meta.next_member_id = 2;
        state.set_conf_state(&conf_state)?;
        let mut changes = ChangedRows::default();
        state.set_member(&member, &mut CommandEffects::new(&mut changes));
        Ok((state, changes))
    }

    pub(super) fn issue_ticket(
        &mut self,
        op: &ArchivedTicketIssued,
        effects: &mut CommandEffects<'_>,
    ) -> Outcome {
        let now_ms = op.now_ms.to_native();
        let expired_hashes: Vec<[u8; 32]> = self
            .tickets
            .values()
            .filter(|ticket| ticket.expires_ms <= now_ms)
            .map(|ticket| ticket.hash)
            .collect();
        for hash in expired_hashes {
            self.tickets.remove(&hash);
            effects.changes.set_ticket(hash, None);
        }
        if self.tickets.contains_key(&op.hash) {
            return Outcome::Refused(Refusal::TicketUsed);
        }
        if self.tickets.len() >= limits::TICKETS {
            return Outcome::Refused(Refusal::TooManyTickets);
        }
        self.set_ticket(
            Ticket {
                hash: op.hash,
                expires_ms: op.expires_ms.to_native(),
                role: Role::from(&op.role),
                left: op.uses,
                used_by: None,
            },
            effects,
        );
        Outcome::Done
    }

    fn set_ticket(&mut self, ticket: Ticket, effects: &mut CommandEffects<'_>) {
        self.tickets.insert(ticket.hash, ticket);
        effects.changes.set_ticket(ticket.hash, Some(ticket));
    }

    pub(super) fn join(
        &mut self,
        index: u64,
        join: &ArchivedJoin,
        effects: &mut CommandEffects<'_>,
    ) -> Outcome {
        let key = NodeKey(ArchivedNodeKey::get(&join.key));
        let storage = StorageId(ArchivedStorageId::get(&join.storage));
        let existing_member = match self.find_member(key, storage) {
            Ok(existing_member) => existing_member,
            Err(refusal) => return Outcome::Refused(refusal),
        };
        // A member that presents its original ticket is retrying after a lost response. Report success again, even if the ticket has since
        // expired.
        if let Some(member) = &existing_member
            && member.ticket == join.ticket
        {
            return Outcome::Joined { id: member.id };
        }
        let ticket = match self.tickets.get(&join.ticket) {
            None => return Outcome::Refused(Refusal::TicketUnknown),
            Some(ticket) if ticket.left == 0 => {
                return Outcome::Refused(Refusal::TicketUsed);
            }
            Some(ticket) if ticket.expires_ms <= join.now_ms.to_native() => {
                return Outcome::Refused(Refusal::TicketExpired);
            }
            Some(ticket) => *ticket,
        };
        let id = match existing_member {
            // An existing member is joining again with a different ticket. The member keeps its ID and role, but consumes one use of the
            // ticket.
            Some(member) => member.id,
            None => match self.admit(index, join, ticket, effects) {
                Ok(id) => id,
                Err(refusal) => return Outcome::Refused(refusal),
            },
        };
        let remaining_uses = ticket.left.saturating_sub(1);
        self.set_ticket(Ticket { used_by: Some(id), left: remaining_uses, ..ticket }, effects);
        Outcome::Joined { id }
    }

    /// Finds the member that has both the public key `key` and the Raft log ID `storage`. Fails if a member matches only one of the two.
    fn find_member(
        &self,
        key: NodeKey,
        storage: StorageId,
    ) -> Result<Option<Arc<Member>>, Refusal> {
        for member in self.members.values() {
            match (member.key == key, member.storage == storage) {
                (true, true) => return Ok(Some(Arc::clone(member))),
                (true, false) => return Err(Refusal::KeyInUse),
                (false, true) => return Err(Refusal::StorageInUse),
                (false, false) => {}
            }
        }
        Ok(None)
    }

    fn admit(
        &mut self,
        index: u64,
        join: &ArchivedJoin,
        ticket: Ticket,
        effects: &mut CommandEffects<'_>,
    ) -> Result<RaftId, Refusal> {
        let id = self.meta.next_member_id;
        if self.members.len() >= limits::MEMBERS || id == RaftId::MAX {
            return Err(Refusal::TooManyMembers);
        }
        self.meta.next_member_id = id + 1;
        let member = Arc::new(Member {
            id,
            key: NodeKey(ArchivedNodeKey::get(&join.key)),
            storage: StorageId(ArchivedStorageId::get(&join.storage)),
            name: join.name.as_str().into(),
            addresses: to_strings(&join.addresses),
            mesh: to_strings(&join.mesh),
            http: join.http.as_str().into(),
            role: ticket.role,
            ticket: ticket.hash,
            joined: index,
        });
        self.set_member(&member, effects);
        effects.events.push(Event::Joined(member));
        Ok(id)
    }

    fn set_member(&mut self, member: &Arc<Member>, effects: &mut CommandEffects<'_>) {
        self.members.insert(member.id, Arc::clone(member));
        effects.changes.set_member(member.id, Some(Arc::clone(member)));
    }

    pub(super) fn change_member(
        &mut self,
        op: &ArchivedMemberChanged,
        effects: &mut CommandEffects<'_>,
    ) -> Outcome {
        let Some(member) = self.members.get(&op.id.to_native()) else {
            return Outcome::Refused(Refusal::UnknownMember);
        };
        let new_member = Arc::new(Member {
            name: op.name.as_str().into(),
            addresses: to_strings(&op.addresses),
            mesh: to_strings(&op.mesh),
            http: op.http.as_str().into(),
            ..Member::clone(member)
        });
        if new_member != *member {
            self.set_member(&new_member, effects);
            effects.events.push(Event::Changed(new_member));
        }
        Outcome::Done
    }

    pub(super) fn forget_member(
        &mut self,
        id: RaftId,
        effects: &mut CommandEffects<'_>,
    ) -> Outcome {
        if !self.members.contains_key(&id) {
            return Outcome::Refused(Refusal::UnknownMember);
        }
        if self.members.len() == 1 {
            return Outcome::Refused(Refusal::LastMember);
        }
        if let Some(member) = self.members.remove(&id) {
            effects.changes.set_member(id, None);
            effects.events.push(Event::Left(member));
        }
        self.requests.drop_node(id, effects.changes);
        effects.remaining_work = Some(RemainingWork::Holder(id, None));
        Outcome::Done
    }
}

impl Member {
    /// A sample member with no default field values, so that its serialized form exercises the whole layout.
    pub(super) fn example() -> Self {
        let long_text = |label: &str| format!("{label} that is longer than what is kept in place");
        Self {
            id: 1,
            key: NodeKey([2; 32]),
            storage: StorageId([3; 16]),
            name: long_text("a name"),
            addresses: vec![long_text("an address")],
            mesh: vec![long_text("a mesh address"), "m".into()],
            http: long_text("an HTTP address"),
            role: Role::Learner,
            ticket: [4; 32],
            joined: 5,
        }
    }
}
