//! Data messages: frames that are forwarded for other nodes. The payload extends to the end of the message.
use super::too_short;
use crate::addr::MacAddr;
use crate::error::PacketError;
use crate::field::field;

/// A frame that is forwarded for another node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Data<'a> {
    /// A frame that is forwarded towards the overlay network's root node.
    ToUpstream(ToUpstream<'a>),
    /// A frame that is forwarded away from the overlay network's root node, to a given destination.
    ToDownstream(ToDownstream<'a>),
}

/// A frame that is forwarded towards the overlay network's root node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ToUpstream<'a> {
    /// The original sender.
    pub origin: MacAddr,
    /// The bytes of the forwarded frame.
    pub payload: &'a [u8],
}

/// A frame that is forwarded away from the overlay network's root node, to a given destination.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ToDownstream<'a> {
    /// The original sender.
    pub origin: MacAddr,
    /// The node that the frame is addressed to.
    pub destination: MacAddr,
    /// The bytes of the forwarded frame.
    pub payload: &'a [u8],
}

impl<'a> ToUpstream<'a> {
    /// Length in bytes of the body without the payload.
    pub const HEADER_BYTES: usize = 6;

    #[inline]
    pub(super) fn parse(body: &'a [u8]) -> Result<Self, PacketError> {
        let (origin, payload) = body
            .split_first_chunk()
            .ok_or_else(|| too_short("overlay to upstream", Self::HEADER_BYTES, body.len()))?;
        Ok(Self { origin: MacAddr(*origin), payload })
    }
}

impl<'a> ToDownstream<'a> {
    /// Length in bytes of the body without the payload.
    pub const HEADER_BYTES: usize = 12;

    #[inline]
    pub(super) fn parse(body: &'a [u8]) -> Result<Self, PacketError> {
        let Some((header, payload)) = body.split_first_chunk::<12>() else {
            return Err(too_short("overlay to downstream", Self::HEADER_BYTES, body.len()));
        };
        Ok(Self {
            origin: MacAddr(field(header, 0)),
            destination: MacAddr(field(header, 6)),
            payload,
        })
    }
}
