//! The limits of the network.
use std::time::Duration;

use straightway_wire::raft::Lane;
use straightway_wire::{Compression, FEATURE_LZ4, FEATURE_ZSTD, LARGE_MESSAGE_THRESHOLD};

use super::gate::Rate;
use super::queue::QueueLimits;
use crate::catalogue::limits::COMMAND;
use crate::consensus::MAX_APPEND_BYTES;
use crate::error::ClusterError;

/// Number of maximum-size messages that a peer may have in flight on its control connection.
const MAX_CONTROL_IN_FLIGHT: usize = 16;

/// The minimum value of `NetLimits::append_message`, the size limit for messages that carry Raft log entries. It is twice the size of one
/// batch of entries, to allow for per-entry overhead. With a lower limit, full batches would always be dropped, so a lagging follower could
/// not catch up.
const MIN_APPEND_LIMIT_BYTES: u64 = 2 * MAX_APPEND_BYTES;
const _: () = assert!(COMMAND as u64 + (64 << 10) <= MIN_APPEND_LIMIT_BYTES);

/// Size limits, queue capacities and timeouts of the cluster network. The defaults suit members at a single site.
#[derive(Debug, Clone, PartialEq)]
pub struct NetLimits {
    /// The idle timeout: a connection is closed if nothing arrives for this long.
    pub idle: Duration,
    /// The approximate interval between pings or echoes on an idle connection.
    pub keep_alive: Duration,
    /// The timeout for connecting to a peer.
    pub dial: Duration,
    /// The timeout for a connection's handshake. The same timeout then applies to its first frame (`Hello`).
    pub hello: Duration,
    /// The initial delay before reconnecting. It doubles after each failure, up to `redial_most`.
    pub redial_first: Duration,
    /// The maximum delay before reconnecting.
    pub redial_most: Duration,
    /// The send queue limits of the control connection, which carries votes, heartbeats and RPCs.
    pub control_queue: QueueLimits,
    /// The send queue limits of the connection that carries Raft log entries.
    pub append_queue: QueueLimits,
    /// The size in bytes at which no more messages are added to a write batch.
    pub batch_bytes: usize,
    /// Maximum message size on the control connection, which carries votes, heartbeats and RPCs. Must be at least 64 KiB.
    pub control_message: u32,
    /// Maximum message size on the connection that carries Raft log entries. Must be at least 512 KiB.
    pub append_message: u32,
    /// The compression for messages with Raft log entries, or `None` to disable it. Used only between members with the same setting.
    pub compress: Option<Compression>,
    /// Maximum total size in bytes of the received but unprocessed messages, per peer and traffic class.
    pub inbound_bytes: usize,
    /// Maximum number of concurrent inbound RPCs per peer.
    pub calls_answered: usize,
    /// Maximum number of concurrent outbound RPCs per peer.
    pub calls_pending: usize,
    /// Maximum number of concurrent transfers per peer, direction and [kind](super::TransferSort). Snapshots are limited to one at a time.
    pub transfers: usize,
    /// Maximum number of handshakes in progress, across all addresses.
    pub half_open: usize,
    /// Maximum number of handshakes in progress with one address.
    pub half_open_each: usize,
    /// The rate limit for inbound connections, across all addresses.
    pub connections: Rate,
    /// The rate limit for inbound connections from one IP address.
    pub connections_each: Rate,
    /// The rate limit for attempts to join the cluster, across all addresses.
    pub joins: Rate,
    /// The maximum rate of attempts to join from one address.
    pub joins_each: Rate,
}

impl Default for NetLimits {
    fn default() -> Self {
        Self {
            idle: Duration::from_secs(3),
            keep_alive: Duration::from_millis(500),
            dial: Duration::from_secs(1),
            hello: Duration::from_secs(2),
            redial_first: Duration::from_millis(50),
            redial_most: Duration::from_secs(1),
            control_queue: QueueLimits { messages: 256, bytes: 4 << 20 },
            append_queue: QueueLimits { messages: 1024, bytes: 8 << 20 },
            batch_bytes: 256 << 10,
            control_message: 64 << 10,
            append_message: 16 << 20,
            compress: None,
            inbound_bytes: 32 << 20,
            calls_answered: 64,
            calls_pending: 256,
            transfers: 4,
            half_open: 64,
            half_open_each: 24,
            connections: Rate { per_second: 500.0, burst: 1000.0 },
            connections_each: Rate { per_second: 100.0, burst: 200.0 },
            joins: Rate { per_second: 10.0, burst: 20.0 },
            joins_each: Rate { per_second: 2.0, burst: 10.0 },
        }
    }
}

impl NetLimits {
    /// Checks that the message size limits are large enough for the messages that other members send.
    pub(crate) fn check(&self) -> Result<(), ClusterError> {
        for (lane, limit, min_limit) in [
            ("control", self.control_message, LARGE_MESSAGE_THRESHOLD as u64),
            ("append", self.append_message, MIN_APPEND_LIMIT_BYTES),
        ] {
            if u64::from(limit) < min_limit {
                let reason = format!(
                    "messages of {min_limit} bytes have to be taken on the {lane} lane, not of {limit} at most"
                );
                return Err(ClusterError::Config { what: reason });
            }
        }
        Ok(())
    }

    /// Maximum total size in bytes of one peer's unprocessed messages on `lane`.
    pub(crate) fn max_inbound_bytes(&self, lane: Lane) -> usize {
        match lane {
            Lane::Control => {
                self.inbound_bytes.min(MAX_CONTROL_IN_FLIGHT * self.control_message as usize)
            }
            Lane::Append | Lane::Bulk => self.inbound_bytes,
        }
    }

    /// Maximum number of concurrent transfers per peer and direction: `transfers` copies between stores, `transfers` client reads, and one
    /// snapshot.
    pub(crate) fn max_streams(&self) -> usize {
        self.transfers.saturating_mul(2).saturating_add(1)
    }

    /// Returns the feature bits that this node advertises to peers, which indicate its compression algorithm.
    pub(crate) fn features(&self) -> u64 {
        match self.compress {
            None => 0,
            Some(Compression::Zstd) => FEATURE_ZSTD,
            Some(Compression::Lz4) => FEATURE_LZ4,
        }
    }

    /// Largest message on `lane`.
    pub(crate) fn max_message_bytes(&self, lane: Lane) -> u32 {
        match lane {
            Lane::Append => self.append_message,
            Lane::Control | Lane::Bulk => self.control_message,
        }
    }
}
