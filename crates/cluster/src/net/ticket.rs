//! Join tickets: a text that admits nodes to a cluster.
//!
//! A ticket is the prefix `swjoin1` followed by lower-case base32 without padding. The base32 encodes the cluster ID, members' addresses,
//! the joining node's role, the expiry time, a secret, and a checksum of those fields. The secret is never sent over the network (see
//! [`mod@crate::net::join`]).
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;

use data_encoding::{Encoding, Specification};
use thiserror::Error;

use super::identity::random_bytes;
use crate::error::ClusterError;
use crate::ids::{ClusterId, NodeKey};

const PREFIX: &str = "swjoin";
const VERSION: &str = "1";
/// Maximum number of members listed in a ticket.
pub const MAX_MEMBERS: usize = 3;
/// Maximum number of addresses that a ticket names for each member.
pub const MAX_ADDRESSES: usize = 4;
const CHECKSUM_BYTES: usize = 4;
/// Maximum length of a ticket string in bytes. Longer input is rejected without being decoded.
const MAX_TEXT_BYTES: usize = 1024;

/// The role of a node that joins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum JoinRole {
    /// The node receives all log entries, but does not vote.
    Learner,
    /// A learner that is made a voter once it has caught up.
    Voter,
}

/// A member that a node can ask for admission.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TicketMember {
    /// The member's key.
    pub key: NodeKey,
    /// The addresses of the member's cluster listener.
    pub addresses: Vec<SocketAddr>,
}

/// The secret in a join ticket. A joining node uses the secret to prove that it was given the ticket.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct TicketSecret(pub [u8; 32]);

impl TicketSecret {
    /// Makes a random secret.
    ///
    /// # Errors
    /// As [`random_bytes`].
    pub fn random() -> Result<Self, ClusterError> {
        random_bytes().map(Self)
    }

    /// Derives the ticket's ID, which does not reveal the secret.
    pub fn id(&self) -> TicketId {
        TicketId::of(&self.verifier())
    }

    /// Derives the key with which members check that a joining node holds the ticket. The key does not reveal the secret, but is enough to
    /// join, so it must stay private.
    pub fn verifier(&self) -> [u8; 32] {
        blake3::derive_key("straightway join ticket 1: verifier", &self.0)
    }
}

impl fmt::Debug for TicketSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TicketSecret(..)")
    }
}

/// The public identifier of a join ticket.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct TicketId(pub [u8; 16]);

impl TicketId {
    /// Derives a ticket's ID from its verification key ([`TicketSecret::verifier`]).
    pub fn of(verifier: &[u8; 32]) -> Self {
        let digest = blake3::derive_key("straightway join ticket 1: id", verifier);
        let mut id = [0; 16];
        id.copy_from_slice(&digest[..16]);
        Self(id)
    }
}

/// A join ticket, with which a node finds a cluster and proves that it may join.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ticket {
    /// The cluster that issued the ticket.
    pub cluster: ClusterId,
    /// The members to ask: 1 to [`MAX_MEMBERS`], with 1 to [`MAX_ADDRESSES`] addresses each.
    pub members: Vec<TicketMember>,
    /// The ticket's secret. The cluster stores only a key derived from it ([`TicketSecret::verifier`]).
    pub secret: TicketSecret,
    /// Expiry time, in milliseconds since the Unix epoch.
    pub expires_ms: u64,
    /// The role of the node that joins.
    pub role: JoinRole,
}

/// Why a text is not a valid ticket.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum TicketError {
    /// The text is not a join ticket.
    #[error(
        "this is not a join ticket: one begins with `{PREFIX}{VERSION}`, and is printed by `straightway cluster ticket`"
    )]
    NotATicket,
    /// The ticket is of a version that this program does not know.
    #[error(
        "this join ticket is of version {found}, this program knows version {VERSION}: use the same version of straightway on all nodes"
    )]
    OtherVersion {
        /// The version in the ticket.
        found: String,
    },
    /// The ticket is cut short or mistyped.
    #[error("this join ticket is damaged ({reason}): copy it again, whole")]
    Damaged {
        /// A description of the damage.
        reason: &'static str,
    },
    /// The ticket has expired.
    #[error(
        "this join ticket expired {ago_seconds} s ago: make a new one with `straightway cluster ticket`"
    )]
    Expired {
        /// Seconds since the ticket expired.
        ago_seconds: u64,
    },
}

impl Ticket {
    /// Checks that the ticket has not expired at `now_ms`, and that its numbers of members and addresses are within the limits of the text
    /// format.
    ///
    /// # Errors
    /// [`TicketError::Expired`], [`TicketError::Damaged`].
    pub fn check(&self, now_ms: u64) -> Result<(), TicketError> {
        self.validate()?;
        match now_ms.checked_sub(self.expires_ms) {
            Some(overdue_ms) => Err(TicketError::Expired { ago_seconds: overdue_ms / 1000 }),
            None => Ok(()),
        }
    }

    fn validate(&self) -> Result<(), TicketError> {
        if !(1..=MAX_MEMBERS).contains(&self.members.len()) {
            return Err(TicketError::Damaged { reason: "it names no member, or too many" });
        }
        let fits = |member: &TicketMember| (1..=MAX_ADDRESSES).contains(&member.addresses.len());
        if !self.members.iter().all(fits) {
            return Err(TicketError::Damaged { reason: "a member has no address, or too many" });
        }
        Ok(())
    }

    fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(256);
        bytes.push(match self.role {
            JoinRole::Learner => 0,
            JoinRole::Voter => 1,
        });
        bytes.extend_from_slice(&self.cluster.0);
        bytes.extend_from_slice(&self.secret.0);
        bytes.extend_from_slice(&self.expires_ms.to_le_bytes());
        // Encode at most `MAX_MEMBERS` members. `check` reports a longer list as an error.
        let members = &self.members[..self.members.len().min(MAX_MEMBERS)];
        bytes.push(u8::try_from(members.len()).unwrap_or(0));
        for member in members {
            bytes.extend_from_slice(&member.key.0);
            let addresses = &member.addresses[..member.addresses.len().min(MAX_ADDRESSES)];
            bytes.push(u8::try_from(addresses.len()).unwrap_or(0));
            for address in addresses {
                match address.ip() {
                    IpAddr::V4(ip) => {
                        bytes.push(4);
                        bytes.extend_from_slice(&ip.octets());
                    }
                    IpAddr::V6(ip) => {
                        bytes.push(6);
                        bytes.extend_from_slice(&ip.octets());
                    }
                }
                bytes.extend_from_slice(&address.port().to_le_bytes());
            }
        }
        let sum = checksum(&bytes);
        bytes.extend_from_slice(&sum);
        bytes
    }

    fn from_bytes(bytes: &[u8]) -> Result<Self, TicketError> {
        let damaged = |reason| TicketError::Damaged { reason };
        let Some((body, stored_checksum)) = bytes.split_last_chunk::<CHECKSUM_BYTES>() else {
            return Err(damaged("it is too short"));
        };
        if checksum(body) != *stored_checksum {
            return Err(damaged("its checksum does not match"));
        }
        let mut rest = TicketParser(body);
        let ticket = rest.ticket().ok_or(damaged("its content makes no sense"))?;
        ticket.validate()?;
        if rest.0.is_empty() { Ok(ticket) } else { Err(damaged("something follows its end")) }
    }
}

/// The bytes that are not parsed yet.
struct TicketParser<'a>(&'a [u8]);

impl TicketParser<'_> {
    fn take<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (taken, rest) = self.0.split_first_chunk::<N>()?;
        self.0 = rest;
        Some(*taken)
    }

    fn byte(&mut self) -> Option<u8> {
        self.take::<1>().map(|[byte]| byte)
    }

    fn ticket(&mut self) -> Option<Ticket> {
        let role = match self.byte()? {
            0 => JoinRole::Learner,
            1 => JoinRole::Voter,
            _ => return None,
        };
        let cluster = ClusterId(self.take()?);
        let secret = TicketSecret(self.take()?);
        let expires_ms = u64::from_le_bytes(self.take()?);
        let members = (0..self.byte()?).map(|_| self.member()).collect::<Option<_>>()?;
        Some(Ticket { cluster, members, secret, expires_ms, role })
    }

    fn member(&mut self) -> Option<TicketMember> {
        let key = NodeKey(self.take()?);
        let addresses = (0..self.byte()?).map(|_| self.address()).collect::<Option<_>>()?;
        Some(TicketMember { key, addresses })
    }

    fn address(&mut self) -> Option<SocketAddr> {
        let ip: IpAddr = match self.byte()? {
            4 => self.take::<4>()?.into(),
            6 => self.take::<16>()?.into(),
            _ => return None,
        };
        Some(SocketAddr::new(ip, u16::from_le_bytes(self.take()?)))
    }
}

fn checksum(bytes: &[u8]) -> [u8; CHECKSUM_BYTES] {
    let digest = blake3::derive_key("straightway join ticket 1: checksum", bytes);
    let mut sum = [0; CHECKSUM_BYTES];
    sum.copy_from_slice(&digest[..CHECKSUM_BYTES]);
    sum
}

fn base32() -> Result<Encoding, TicketError> {
    let mut specification = Specification::new();
    specification.symbols.push_str("abcdefghijklmnopqrstuvwxyz234567");
    // The specification is constant, so this cannot fail. If it did, all tickets would be refused.
    specification.encoding().map_err(|_| TicketError::Damaged { reason: "base32 is broken" })
}

impl fmt::Display for Ticket {
    /// Writes the ticket string, which includes the secret.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let base32 = base32().map_err(|_| fmt::Error)?;
        write!(f, "{PREFIX}{VERSION}{}", base32.encode(&self.to_bytes()))
    }
}

impl FromStr for Ticket {
    type Err = TicketError;

    fn from_str(text: &str) -> Result<Self, TicketError> {
        let text = text.trim();
        let Some(rest) = text.strip_prefix(PREFIX).filter(|_| text.len() <= MAX_TEXT_BYTES) else {
            return Err(TicketError::NotATicket);
        };
        // The version is the single digit after the prefix. It is distinct from the body, because base32 has no digits 0, 1, 8 and 9.
        let Some(body) = rest.strip_prefix(VERSION) else {
            let found = rest.chars().take_while(char::is_ascii_digit).take(3).collect::<String>();
            return Err(if found.is_empty() {
                TicketError::NotATicket
            } else {
                TicketError::OtherVersion { found }
            });
        };
        let decoded = base32()?.decode(body.as_bytes());
        let bytes =
            decoded.map_err(|_| TicketError::Damaged { reason: "it is not valid base32" })?;
        Self::from_bytes(&bytes)
    }
}

#[cfg(test)]
mod tests;
