//! Control messages: heartbeats and their answers.
use super::too_short;
use crate::addr::MacAddr;
use crate::error::PacketError;
use crate::field::{be32, field};

/// The control messages of nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Control {
    /// Announces that a node is alive.
    Heartbeat(Heartbeat),
    /// Answers a heartbeat.
    HeartbeatReply(HeartbeatReply),
}

/// A message that announces that a node is alive. Its timestamp and hop count serve to measure the distance between nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Heartbeat {
    /// The source's own clock, in milliseconds since it started.
    pub duration_ms: u128,
    /// The heartbeat's sequence number at its source. It wraps around on overflow.
    pub id: u32,
    /// Number of times that the heartbeat was forwarded.
    pub hops: u32,
    /// The original sender.
    pub source: MacAddr,
}

/// Answers a heartbeat. It contains the heartbeat, and the address of the answering node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HeartbeatReply {
    /// The heartbeat that is answered.
    pub heartbeat: Heartbeat,
    /// The answering node.
    pub sender: MacAddr,
}

impl Heartbeat {
    /// Length in bytes of the body.
    pub const BODY_BYTES: usize = 30;

    /// Returns a copy with `hops` incremented. Call this before forwarding, because serialization does not change the hop count.
    ///
    /// # Errors
    /// [`PacketError::BadField`] if `hops` would overflow, which indicates a forwarding loop.
    pub fn forwarded(self) -> Result<Self, PacketError> {
        let hops = self.hops.checked_add(1).ok_or(PacketError::BadField {
            layer: "overlay heartbeat",
            field: "hops",
            value: u64::from(self.hops),
            rule: "cannot be counted further; drop the message",
        })?;
        Ok(Self { hops, ..self })
    }

    /// Builds the reply that the node `sender` sends to this heartbeat.
    pub fn reply(self, sender: MacAddr) -> HeartbeatReply {
        HeartbeatReply { heartbeat: self, sender }
    }

    #[inline]
    pub(super) fn parse(body: &[u8]) -> Result<Self, PacketError> {
        let Some(body) = body.first_chunk::<{ Self::BODY_BYTES }>() else {
            return Err(too_short("overlay heartbeat", Self::BODY_BYTES, body.len()));
        };
        Ok(Self {
            duration_ms: u128::from_be_bytes(field(body, 0)),
            id: be32(body, 16),
            hops: be32(body, 20),
            source: MacAddr(field(body, 24)),
        })
    }

    #[inline]
    pub(super) fn body(&self) -> [u8; Self::BODY_BYTES] {
        let mut body = [0; Self::BODY_BYTES];
        body[..16].copy_from_slice(&self.duration_ms.to_be_bytes());
        body[16..20].copy_from_slice(&self.id.to_be_bytes());
        body[20..24].copy_from_slice(&self.hops.to_be_bytes());
        body[24..].copy_from_slice(&self.source.0);
        body
    }
}

impl HeartbeatReply {
    /// Length in bytes of the body.
    pub const BODY_BYTES: usize = Heartbeat::BODY_BYTES + 6;

    #[inline]
    pub(super) fn parse(body: &[u8]) -> Result<Self, PacketError> {
        let Some(body) = body.first_chunk::<{ Self::BODY_BYTES }>() else {
            return Err(too_short("overlay heartbeat reply", Self::BODY_BYTES, body.len()));
        };
        let sender = MacAddr(field(body, Heartbeat::BODY_BYTES));
        Heartbeat::parse(body).map(|heartbeat| heartbeat.reply(sender))
    }
}
