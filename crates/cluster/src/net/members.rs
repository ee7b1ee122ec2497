//! The table of members by public key, which determines who may connect. It is read at every handshake, and replaced when the membership
//! changes.
use std::collections::HashMap;
use std::net::SocketAddr;

use parking_lot::RwLock;
use serde::{Deserialize, Serialize};

use crate::ids::{NodeKey, RaftId, StorageId};

/// The identity and addresses of a member, as needed to connect to it and authenticate it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberAddress {
    /// The member's ID.
    pub id: RaftId,
    /// The member's key.
    pub key: NodeKey,
    /// The member's addresses. The first that answers is used.
    pub addresses: Vec<SocketAddr>,
    /// The ID of the member's on-disk Raft log, if known. A node that connects with the member's key but a different log ID is refused.
    pub storage: Option<StorageId>,
}

/// The JSON representation of a `MemberAddress`, used in join responses and in the node's saved metadata.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct MemberAddressJson {
    id: RaftId,
    key: String,
    addresses: Vec<SocketAddr>,
    storage: Option<String>,
}

impl From<&MemberAddress> for MemberAddressJson {
    fn from(member: &MemberAddress) -> Self {
        Self {
            id: member.id,
            key: member.key.to_string(),
            addresses: member.addresses.clone(),
            storage: member.storage.map(|id| id.to_string()),
        }
    }
}

impl TryFrom<MemberAddressJson> for MemberAddress {
    type Error = String;

    fn try_from(member: MemberAddressJson) -> Result<Self, String> {
        let invalid_field = |field: &str| format!("the {field} of member {} is none", member.id);
        let storage =
            member.storage.as_ref().map(|id| id.parse().map_err(|_| invalid_field("log")));
        Ok(Self {
            id: member.id,
            key: member.key.parse().map_err(|_| invalid_field("key"))?,
            storage: storage.transpose()?,
            addresses: member.addresses,
        })
    }
}

/// The current members, indexed by public key.
#[derive(Debug, Default)]
pub(crate) struct MemberTable {
    by_key: RwLock<HashMap<NodeKey, MemberAddress>>,
}

impl MemberTable {
    pub(crate) fn replace(&self, members: &[MemberAddress]) {
        *self.by_key.write() = members.iter().map(|member| (member.key, member.clone())).collect();
    }

    pub(crate) fn by_key(&self, key: NodeKey) -> Option<MemberAddress> {
        self.by_key.read().get(&key).cloned()
    }

    pub(crate) fn contains(&self, key: NodeKey) -> bool {
        self.by_key.read().contains_key(&key)
    }
}
