//! The message: addresses, marker, type, and one of the bodies.
use bytes::BytesMut;

use super::{Control, Data, Heartbeat, HeartbeatReply, ToDownstream, ToUpstream, too_short};
use crate::addr::MacAddr;
use crate::error::PacketError;
use crate::field::{be16, field};

/// The `EtherType` value that identifies an overlay message.
pub const MARKER: [u8; 2] = [0x30, 0x30];

const LAYER: &str = "overlay message";
const HEADER_BYTES: usize = 16;

/// An overlay network message: an Ethernet frame sent between two neighbouring nodes.
///
/// ```
/// use bytes::BytesMut;
/// use straightway_packet::MacAddr;
/// use straightway_packet::overlay::{Data, Message, PacketType, ToUpstream};
///
/// let [a, b] = [MacAddr([2, 0, 0, 0, 0, 1]), MacAddr([2, 0, 0, 0, 0, 2])];
/// let carried = Data::ToUpstream(ToUpstream { origin: a, payload: b"a frame" });
/// let message = Message::new(a, b, PacketType::Data(carried));
///
/// let flat: Vec<u8> = (&message).into();
/// let mut buffer = BytesMut::with_capacity(message.wire_size());
/// message.serialize_into(&mut buffer);
/// assert_eq!(buffer, flat);
/// assert_eq!(Message::parse(&flat)?, message);
/// # Ok::<(), straightway_packet::PacketError>(())
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Message<'a> {
    /// The sender on this hop.
    pub from: MacAddr,
    /// The receiver on this hop.
    pub to: MacAddr,
    /// The control message or forwarded frame that this message carries.
    pub packet: PacketType<'a>,
}

/// The contents of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PacketType<'a> {
    /// A heartbeat or its reply (type 0).
    Control(Control),
    /// A forwarded frame (type 1).
    Data(Data<'a>),
}

impl<'a> Message<'a> {
    /// Creates a message for the hop between two neighbours.
    pub const fn new(from: MacAddr, to: MacAddr, packet: PacketType<'a>) -> Self {
        Self { from, to, packet }
    }

    /// Reads a message in place, with a borrowed payload. Bytes after the body of a control message are padding.
    ///
    /// # Errors
    /// [`PacketError::Truncated`]; [`PacketError::BadField`] for a foreign marker, type or subtype.
    #[inline]
    pub fn parse(bytes: &'a [u8]) -> Result<Self, PacketError> {
        let Some((header, body)) = bytes.split_first_chunk::<HEADER_BYTES>() else {
            return Err(too_short(LAYER, HEADER_BYTES, bytes.len()));
        };
        let [.., kind, subtype] = *header;
        if field(header, 12) != MARKER {
            return Err(bad_field("marker", be16(header, 12), "must be 0x3030"));
        }
        let packet = match (kind, subtype) {
            (0, 0) => PacketType::Control(Control::Heartbeat(Heartbeat::parse(body)?)),
            (0, 1) => PacketType::Control(Control::HeartbeatReply(HeartbeatReply::parse(body)?)),
            (1, 0) => PacketType::Data(Data::ToUpstream(ToUpstream::parse(body)?)),
            (1, 1) => PacketType::Data(Data::ToDownstream(ToDownstream::parse(body)?)),
            (0 | 1, other) => return Err(bad_field("subtype", other.into(), "must be 0 or 1")),
            (other, _) => return Err(bad_field("type", other.into(), "must be 0 or 1")),
        };
        let to = MacAddr(field(header, 0));
        let from = MacAddr(field(header, 6));
        Ok(Self { from, to, packet })
    }

    /// The encoded length of the message in bytes.
    #[inline]
    pub fn wire_size(&self) -> usize {
        let body = match &self.packet {
            PacketType::Control(Control::Heartbeat(_)) => Heartbeat::BODY_BYTES,
            PacketType::Control(Control::HeartbeatReply(_)) => HeartbeatReply::BODY_BYTES,
            PacketType::Data(Data::ToUpstream(data)) => {
                ToUpstream::HEADER_BYTES + data.payload.len()
            }
            PacketType::Data(Data::ToDownstream(data)) => {
                ToDownstream::HEADER_BYTES + data.payload.len()
            }
        };
        HEADER_BYTES + body
    }

    /// Writes the message to the start of `out`, and returns its length. Allocates nothing.
    ///
    /// # Errors
    /// [`PacketError::TooLong`] when `out` is shorter than [`Self::wire_size`].
    #[inline]
    pub fn write_to(&self, out: &mut [u8]) -> Result<usize, PacketError> {
        let len = self.wire_size();
        let max = out.len();
        let payload = self.payload();
        let written = self.with_head(
            #[inline(always)]
            |head| {
                let (front, rest) = out.split_at_mut_checked(head.len())?;
                rest.get_mut(..payload.len())?.copy_from_slice(payload);
                front.copy_from_slice(head);
                Some(())
            },
        );
        match written {
            Some(()) => Ok(len),
            None => Err(PacketError::TooLong { layer: LAYER, len, max }),
        }
    }

    /// Appends the message to a buffer. Allocates only if the buffer has too little room.
    #[inline]
    pub fn serialize_into(&self, out: &mut BytesMut) {
        let payload = self.payload();
        self.with_head(
            #[inline(always)]
            |head| {
                out.reserve(head.len() + payload.len());
                out.extend_from_slice(head);
            },
        );
        out.extend_from_slice(payload);
    }

    /// The frame that the message carries; empty for control messages.
    #[inline]
    pub fn payload(&self) -> &'a [u8] {
        match &self.packet {
            PacketType::Control(_) => &[],
            PacketType::Data(Data::ToUpstream(data)) => data.payload,
            PacketType::Data(Data::ToDownstream(data)) => data.payload,
        }
    }

    /// Encodes everything before the payload, and calls `put` with those bytes. Each message kind is encoded into a fixed-size array, so
    /// that `put` can copy it without a loop or bounds check. That works only if `put` is inlined. Otherwise the array is built on the
    /// stack and copied with `memcpy`.
    #[inline(always)]
    #[expect(clippy::inline_always, reason = "the lengths are known only where this is inlined")]
    fn with_head<R>(&self, put: impl FnOnce(&[u8]) -> R) -> R {
        match &self.packet {
            PacketType::Control(Control::Heartbeat(heartbeat)) => {
                let mut head = self.array_with_header::<46>();
                head[16..].copy_from_slice(&heartbeat.body());
                put(&head)
            }
            PacketType::Control(Control::HeartbeatReply(reply)) => {
                let mut head = self.array_with_header::<52>();
                head[16..46].copy_from_slice(&reply.heartbeat.body());
                head[46..].copy_from_slice(&reply.sender.0);
                put(&head)
            }
            PacketType::Data(Data::ToUpstream(data)) => {
                let mut head = self.array_with_header::<22>();
                head[16..].copy_from_slice(&data.origin.0);
                put(&head)
            }
            PacketType::Data(Data::ToDownstream(data)) => {
                let mut head = self.array_with_header::<28>();
                head[16..22].copy_from_slice(&data.origin.0);
                head[22..].copy_from_slice(&data.destination.0);
                put(&head)
            }
        }
    }

    /// Creates a vector that contains the encoded header, with spare capacity for `body_bytes` more bytes.
    #[inline(always)]
    #[expect(
        clippy::inline_always,
        reason = "the size and the tags are known only where this is inlined"
    )]
    fn vec_with_header(&self, body_bytes: usize) -> Vec<u8> {
        let [kind, subtype] = self.packet.tags();
        let mut flat = Vec::with_capacity(HEADER_BYTES + body_bytes);
        flat.extend_from_slice(&self.to.0);
        flat.extend_from_slice(&self.from.0);
        flat.extend_from_slice(&[MARKER[0], MARKER[1], kind, subtype]);
        flat
    }

    /// Returns an `N`-byte array that starts with the encoded header. The header is written as one `u128`, because reading whole words
    /// after several smaller writes would cause store-forwarding stalls.
    #[inline]
    fn array_with_header<const N: usize>(&self) -> [u8; N] {
        let to = u128::from(self.to.to_u64());
        let from = u128::from(self.from.to_u64());
        let [kind, subtype] = self.packet.tags();
        let [m0, m1] = MARKER;
        let rest = u128::from(u32::from_le_bytes([m0, m1, kind, subtype]));
        let mut head = [0; N];
        head[..HEADER_BYTES].copy_from_slice(&(to | from << 48 | rest << 96).to_le_bytes());
        head
    }
}

impl PacketType<'_> {
    /// Returns the header's `[type, subtype]` bytes.
    pub(crate) fn tags(&self) -> [u8; 2] {
        match self {
            Self::Control(Control::Heartbeat(_)) => [0, 0],
            Self::Control(Control::HeartbeatReply(_)) => [0, 1],
            Self::Data(Data::ToUpstream(_)) => [1, 0],
            Self::Data(Data::ToDownstream(_)) => [1, 1],
        }
    }
}

/// Encodes the message with one allocation of the exact size.
impl From<&Message<'_>> for Vec<u8> {
    #[inline]
    fn from(message: &Message<'_>) -> Self {
        // For control messages, allocate a vector of constant size first, and then write the fields into it. The compiler can then drop the
        // capacity checks, and need not save fields on the stack across the allocation.
        match &message.packet {
            PacketType::Control(Control::Heartbeat(heartbeat)) => {
                let mut flat = message.vec_with_header(Heartbeat::BODY_BYTES);
                flat.extend_from_slice(&heartbeat.body());
                flat
            }
            PacketType::Control(Control::HeartbeatReply(reply)) => {
                let mut flat = message.vec_with_header(HeartbeatReply::BODY_BYTES);
                flat.extend_from_slice(&reply.heartbeat.body());
                flat.extend_from_slice(&reply.sender.0);
                flat
            }
            PacketType::Data(data) => encode_data_message(message, data),
        }
    }
}

/// Encodes a data message. This is a separate function, which keeps the conversion of control
/// messages short enough to be inlined.
fn encode_data_message(message: &Message<'_>, data: &Data<'_>) -> Vec<u8> {
    let mut flat = message.vec_with_header(message.wire_size() - HEADER_BYTES);
    match data {
        Data::ToUpstream(data) => flat.extend_from_slice(&data.origin.0),
        Data::ToDownstream(data) => {
            flat.extend_from_slice(&data.origin.0);
            flat.extend_from_slice(&data.destination.0);
        }
    }
    flat.extend_from_slice(message.payload());
    flat
}

#[cold]
fn bad_field(field: &'static str, value: u16, rule: &'static str) -> PacketError {
    PacketError::BadField { layer: LAYER, field, value: u64::from(value), rule }
}
