//! [`CommitPinCall`]: reads or sets the commit to which a branch is pinned for one client.
use std::net::IpAddr;

use serde::{Deserialize, Serialize};
use straightway_mirrors::Sha256;

use super::commit::Commit;

/// A pin, and the commit that a member stores if it lacks that pin.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct CommitPinCall(pub(crate) CommitPinKey, pub(crate) Option<Commit>);

/// Identifies a pin, which ties a branch to one commit for one client. Holds the client's address, and a hash of its credentials and the
/// branch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct CommitPinKey(pub(crate) Option<IpAddr>, pub(crate) [u8; 32]);

impl CommitPinKey {
    /// Creates a pin ID from the client's address and the strings that identify its credentials and the branch.
    pub fn new(address: Option<IpAddr>, texts: &[&str]) -> Self {
        let mut hasher = Sha256::new();
        for text in texts {
            hasher.update((text.len() as u64).to_le_bytes());
            hasher.update(text.as_bytes());
        }
        Self(address, hasher.finalize())
    }
}
