//! [`PinTable`]: the pins that one node holds. It has no clock and does no I/O.
use std::collections::BTreeMap;
use std::net::IpAddr;

use crate::payloads::commit::Commit;
use crate::payloads::commit_pin::CommitPinKey;

/// How long a member may use a confirmed branch-to-commit pin before it asks the other members again.
pub(super) const RENEWAL_MS: u64 = 30_000;
/// How long an unused branch stays pinned to its commit. This covers a ten-minute pause, such as vLLM makes between reading a model's
/// configuration and its weights.
pub(super) const LIFETIME_MS: u64 = 600_000 + RENEWAL_MS;
const MAX_PINS: usize = 100_000;
pub(super) const MAX_PINS_PER_ADDRESS: usize = 4096;

#[derive(Debug)]
pub(super) struct CommitPin {
    pub(super) commit: Commit,
    expires_ms: u64,
    /// Until this time, in Unix milliseconds, this member may use the pin without asking the other members.
    pub(super) confirmed_until_ms: u64,
    /// The time, in Unix milliseconds, until which a majority of members is known to hold the pin.
    pub(super) agreed_until_ms: u64,
}

impl CommitPin {
    /// Whether a majority of members is known to hold the pin for at least another `RENEWAL_MS`.
    pub(super) fn is_agreed(&self, now_ms: u64) -> bool {
        now_ms + RENEWAL_MS <= self.agreed_until_ms
    }
}

/// One node's pins, each of which ties a client's branch to a commit. A full table refuses new pins. Evicting an old pin instead could give
/// its client files from two different commits.
#[derive(Debug, Default)]
pub(super) struct PinTable {
    pins: BTreeMap<CommitPinKey, CommitPin>,
    next_sweep_ms: u64,
}

impl PinTable {
    pub(super) fn get(&mut self, name: &CommitPinKey, now_ms: u64) -> Option<&mut CommitPin> {
        self.pins.get_mut(name).filter(|pin| pin.expires_ms > now_ms)
    }

    /// Pins a client's branch, identified by `name`, to `commit`. If that pin exists, extends its lifetime. Returns `false` if the branch
    /// is pinned to another commit, or if the table has no room for a new pin.
    pub(super) fn insert_or_renew(
        &mut self,
        name: &CommitPinKey,
        commit: &Commit,
        now_ms: u64,
    ) -> bool {
        if now_ms >= self.next_sweep_ms {
            self.pins.retain(|_, pin| pin.expires_ms > now_ms);
            self.next_sweep_ms = now_ms + RENEWAL_MS;
        }
        let expires_ms = now_ms + LIFETIME_MS;
        if let Some(pin) = self.get(name, now_ms) {
            if pin.commit.id == commit.id {
                pin.expires_ms = pin.expires_ms.max(expires_ms);
            }
        } else if self.has_capacity(name.0) {
            self.pins.insert(
                *name,
                CommitPin {
                    commit: commit.clone(),
                    expires_ms,
                    confirmed_until_ms: 0,
                    agreed_until_ms: 0,
                },
            );
        }
        self.get(name, now_ms).is_some_and(|pin| pin.commit.id == commit.id)
    }

    fn has_capacity(&self, address: Option<IpAddr>) -> bool {
        let address_range = CommitPinKey(address, [0; 32])..=CommitPinKey(address, [u8::MAX; 32]);
        self.pins.len() < MAX_PINS_PER_ADDRESS
            || self.pins.len() < MAX_PINS
                && self.pins.range(address_range).count() < MAX_PINS_PER_ADDRESS
    }
}
