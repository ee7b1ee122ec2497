//! A node's outgoing packets, for the network link or the TAP device.
use std::io::IoSlice;

use bytes::Bytes;

/// Where an outgoing packet is written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Destination {
    /// The network link.
    Wire,
    /// The local TAP device.
    Tap,
}

/// An outgoing packet and its destination (network link or TAP device). The bytes are in one buffer or in several.
///
/// Send each reply with exactly one system call, because packet sockets and TAP devices treat every write as a separate packet.
///
/// ```
/// use straightway_packet::overlay::{Destination, ReplyType};
///
/// let nested = ReplyType::Tap(vec![b"straight".to_vec(), b"way".to_vec()]);
/// assert_eq!(nested.destination(), Destination::Tap);
/// assert_eq!(nested.with_slices(|slices| slices.len()), 2);
/// assert_eq!(ReplyType::TapFlat(b"straightway".to_vec()).with_slices(|slices| slices.len()), 1);
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReplyType {
    /// A packet for the network link, split across several buffers.
    Wire(Vec<Vec<u8>>),
    /// A packet for the TAP device, split across several buffers.
    Tap(Vec<Vec<u8>>),
    /// A packet for the network link, in one contiguous buffer.
    WireFlat(Vec<u8>),
    /// A packet for the TAP device, in one contiguous buffer.
    TapFlat(Vec<u8>),
    /// A packet for the network link, in a reference-counted buffer that usually comes from a pool.
    WireShared(Bytes),
    /// A packet for the TAP device, in a reference-counted buffer that usually comes from a pool.
    TapShared(Bytes),
}

/// Maximum number of slices that a vectored write can use without a heap allocation. This is enough for every overlay message.
const MAX_STACK_SLICES: usize = 16;

impl ReplyType {
    /// Where the reply is sent.
    pub fn destination(&self) -> Destination {
        match self {
            Self::Wire(_) | Self::WireFlat(_) | Self::WireShared(_) => Destination::Wire,
            Self::Tap(_) | Self::TapFlat(_) | Self::TapShared(_) => Destination::Tap,
        }
    }

    /// The reply's length in bytes.
    pub fn len(&self) -> usize {
        match self {
            Self::Wire(pieces) | Self::Tap(pieces) => pieces.iter().map(Vec::len).sum(),
            Self::WireFlat(bytes) | Self::TapFlat(bytes) => bytes.len(),
            Self::WireShared(bytes) | Self::TapShared(bytes) => bytes.len(),
        }
    }

    /// Whether there is nothing to send.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Calls `send` with the reply's pieces as slices for a vectored write. A contiguous reply gives one slice.
    pub fn with_slices<R>(&self, send: impl FnOnce(&[IoSlice<'_>]) -> R) -> R {
        let pieces = match self {
            Self::WireFlat(bytes) | Self::TapFlat(bytes) => return send(&[IoSlice::new(bytes)]),
            Self::WireShared(bytes) | Self::TapShared(bytes) => {
                return send(&[IoSlice::new(bytes)]);
            }
            Self::Wire(pieces) | Self::Tap(pieces) => pieces,
        };
        if pieces.len() > MAX_STACK_SLICES {
            return send(&pieces.iter().map(|piece| IoSlice::new(piece)).collect::<Vec<_>>());
        }
        let mut slices = [IoSlice::new(&[]); MAX_STACK_SLICES];
        for (slice, piece) in slices.iter_mut().zip(pieces) {
            *slice = IoSlice::new(piece);
        }
        send(&slices[..pieces.len()])
    }
}
