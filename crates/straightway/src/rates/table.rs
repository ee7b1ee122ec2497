//! The rate limit state of each client, in a table of fixed size.
use std::hash::{BuildHasher as _, RandomState};
use std::net::IpAddr;

use parking_lot::Mutex;

/// Number of sets in the set-associative table. With eight entries per set, it tracks 65,536 clients in 1.6 MiB.
const SETS: usize = 8192;
/// Number of client entries in each set (the table's associativity).
const WAYS: usize = 8;

/// The rate limiter's state for each client, in a set-associative table. Clients cannot predict the hash that chooses their set.
pub(super) struct AllowanceTable {
    hasher: RandomState,
    sets: Box<[Mutex<[ClientUsage; WAYS]>]>,
}

/// A client's rate limiter state (GCRA): the times at which its request and byte allowances will be fully restored, in nanoseconds since
/// the node started.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct UsedAllowance {
    pub(super) requests_until_ns: u64,
    pub(super) bytes_until_ns: u64,
}

#[derive(Debug, Clone, Copy, Default)]
struct ClientUsage {
    /// The client's address as a number (see [`client_key`]), or 0 for an entry without a client.
    key: u64,
    usage: UsedAllowance,
}

impl std::fmt::Debug for AllowanceTable {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("AllowanceTable").field("sets", &self.sets.len()).finish_non_exhaustive()
    }
}

impl AllowanceTable {
    pub(super) fn new() -> Self {
        Self { hasher: RandomState::new(), sets: (0..SETS).map(|_| Mutex::default()).collect() }
    }

    /// Calls `update` with the rate limiter state of `client`, creating the state if needed. If the hash bucket is full, evicts the client
    /// with the lowest usage, which resets that client's limit.
    pub(super) fn with<R>(
        &self,
        client: IpAddr,
        update: impl FnOnce(&mut UsedAllowance) -> R,
    ) -> R {
        let client = client_key(client);
        #[expect(clippy::cast_possible_truncation, reason = "any bits of the hash will do")]
        let set_index = self.hasher.hash_one(client) as usize % SETS;
        let mut set = self.sets[set_index].lock();
        if let Some(entry) = set.iter_mut().find(|entry| entry.key == client) {
            return update(&mut entry.usage);
        }
        let mut entry = ClientUsage { key: client, usage: UsedAllowance::default() };
        let result = update(&mut entry.usage);
        if let Some(least_used) = set
            .iter_mut()
            .min_by_key(|other| other.usage.requests_until_ns.max(other.usage.bytes_until_ns))
        {
            *least_used = entry;
        }
        result
    }
}

/// Maps a client to a non-zero table key: its IPv4 address, or the /64 prefix of its IPv6 address.
fn client_key(client: IpAddr) -> u64 {
    match client.to_canonical() {
        // No real IPv6 network starts with `0:ffff`, so IPv4 keys cannot collide with IPv6 keys.
        IpAddr::V4(v4) => 0xffff << 32 | u64::from(v4.to_bits()),
        IpAddr::V6(v6) => ((v6.to_bits() >> 64) as u64).max(1),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_network_of_ipv6_is_one_client() {
        let named = |text: &str| client_key(text.parse().expect("an address"));
        assert_eq!(named("2001:db8::1"), named("2001:db8::ffff:1"));
        assert_ne!(named("2001:db8::1"), named("2001:db8:0:1::1"));
        assert_eq!(named("::ffff:192.0.2.1"), named("192.0.2.1"));
        assert_ne!(named("192.0.2.1"), named("192.0.2.2"));
        assert!(named("::1") > 0 && named("0.0.0.0") > 0);
    }

    #[test]
    fn clients_that_used_much_are_remembered_among_many_others() {
        let table = AllowanceTable::new();
        let busy = IpAddr::from([192, 0, 2, 1]);
        table.with(busy, |used| used.requests_until_ns = u64::MAX);
        for other in 0..1_000_000_u32 {
            table.with(IpAddr::from(other.to_be_bytes()), |used| used.requests_until_ns += 1);
        }
        assert_eq!(table.with(busy, |used| used.requests_until_ns), u64::MAX);
    }
}
