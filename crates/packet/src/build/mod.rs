//! Builders of packets. Headers are assembled on the stack, then headers and payload are written once.
//!
//! One builder can make many packets.
mod icmp;
mod ip;
mod sink;
mod tcp;
mod udp;

pub use icmp::{EchoHeader, IcmpPacketBuilder};
pub use sink::PacketSink;
pub use tcp::{TcpHeader, TcpPacketBuilder};
pub use udp::{UdpHeader, UdpPacketBuilder};

use std::net::{IpAddr, SocketAddr};

use crate::addr::MacAddr;
use crate::error::PacketError;
use crate::field::FieldWriter;
use crate::view::{Addresses, VlanTag};
use ip::OuterHeaders;

/// Builds packets of one transport protocol over IPv4 or IPv6, with or without an Ethernet header; see [`TcpPacketBuilder`],
/// [`UdpPacketBuilder`] and [`IcmpPacketBuilder`].
///
/// ```
/// use bytes::BytesMut;
/// use straightway_packet::build::TcpPacketBuilder;
/// use straightway_packet::view::TcpFlags;
///
/// let builder = TcpPacketBuilder::new("[fd00::1]:4000".parse()?, "[fd00::2]:80".parse()?)?
///     .sequence(1000)
///     .flags(TcpFlags::SYN)
///     .maximum_segment_size(1440)?;
/// let mut buffer = BytesMut::with_capacity(1500);
/// let len = builder.build_into(b"", &mut buffer)?;
/// assert_eq!(len, 40 + 20 + 4);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug, Clone, Copy)]
pub struct PacketBuilder<T> {
    envelope: OuterHeaders,
    transport: T,
}

/// The header of a transport protocol.
pub trait TransportHeader: sealed::Sealed {}

pub(crate) mod sealed {
    use crate::field::FieldWriter;
    use crate::view::Addresses;

    pub trait Sealed {
        fn protocol(&self, addresses: &Addresses) -> u8;
        fn header_len(&self) -> usize;
        /// Writes the header, checksum included, for this payload.
        fn write(&self, out: &mut FieldWriter<'_>, addresses: &Addresses, payload: &[u8]);
    }
}

impl<T: sealed::Sealed> TransportHeader for T {}

/// Maximum total length of a packet's headers: Ethernet (14), two VLAN tags (8), IPv4 with options (60, more than IPv6) and TCP with
/// options (60).
const MAX_HEADERS_BYTES: usize = 14 + 8 + 60 + 60;

impl<T: TransportHeader> PacketBuilder<T> {
    #[inline]
    fn between(from: IpAddr, to: IpAddr, transport: T) -> Result<Self, PacketError> {
        let addresses = match (from, to) {
            (IpAddr::V4(from), IpAddr::V4(to)) => Addresses::V4 { from, to },
            (IpAddr::V6(from), IpAddr::V6(to)) => Addresses::V6 { from, to },
            (IpAddr::V4(_), IpAddr::V6(_)) | (IpAddr::V6(_), IpAddr::V4(_)) => {
                return Err(PacketError::BadField {
                    layer: "ip",
                    field: "destination's version",
                    value: if to.is_ipv4() { 4 } else { 6 },
                    rule: "must be that of the source",
                });
            }
        };
        Ok(Self { envelope: OuterHeaders::new(addresses), transport })
    }

    /// Adds an Ethernet header.
    #[must_use]
    pub fn ethernet(mut self, source: MacAddr, destination: MacAddr) -> Self {
        self.envelope.ethernet = Some((source, destination));
        self
    }

    /// Adds a VLAN tag. The first tag added is the outer tag, and tags after the second are ignored. Has no effect without an Ethernet
    /// header.
    #[must_use]
    pub fn vlan(mut self, tag: VlanTag) -> Self {
        if let Some(free) = self.envelope.tags.iter_mut().find(|slot| slot.is_none()) {
            *free = Some(tag);
        }
        self
    }

    /// Sets the time to live, or hop limit. The default is 64.
    #[must_use]
    pub fn ttl(mut self, ttl: u8) -> Self {
        self.envelope.ttl = ttl;
        self
    }

    /// Sets the traffic class: DSCP in the upper six bits, and ECN in the lower two.
    #[must_use]
    pub fn traffic_class(mut self, class: u8) -> Self {
        self.envelope.traffic_class = class;
        self
    }

    /// Sets the IPv4 identification field. The default is 0.
    #[must_use]
    pub fn identification(mut self, id: u16) -> Self {
        self.envelope.identification = id;
        self
    }

    /// Sets the flag "don't fragment" of IPv4. It is set by default.
    #[must_use]
    pub fn dont_fragment(mut self, dont: bool) -> Self {
        self.envelope.dont_fragment = dont;
        self
    }

    /// Sets the flow label of IPv6. Only the lower 20 bits are used.
    #[must_use]
    pub fn flow_label(mut self, label: u32) -> Self {
        self.envelope.flow_label = label & 0x000f_ffff;
        self
    }

    /// Sets the encoded options of IPv4, at most 40 bytes. They are padded to a multiple of four, and ignored over IPv6.
    ///
    /// # Errors
    /// [`PacketError::TooLong`].
    pub fn ip_options(mut self, options: &[u8]) -> Result<Self, PacketError> {
        self.envelope.options.set("ipv4 options", options)?;
        Ok(self)
    }

    /// Length of the packet for a payload of this length.
    pub fn size(&self, payload: usize) -> usize {
        self.envelope.header_len() + self.transport.header_len() + payload
    }

    /// Builds the packet in a new vector, with one allocation.
    ///
    /// # Errors
    /// [`PacketError::TooLong`] when the payload does not fit into a packet.
    pub fn build(&self, payload: &[u8]) -> Result<Vec<u8>, PacketError> {
        let mut headers = [0; MAX_HEADERS_BYTES];
        let len = self.write_headers(&mut headers, payload)?;
        let mut packet = Vec::with_capacity(len + payload.len());
        packet.extend_from_slice(&headers[..len]);
        packet.extend_from_slice(payload);
        Ok(packet)
    }

    /// Appends the packet to a `BytesMut`, a pooled buffer or another [`PacketSink`], and returns its length. Allocates only if a
    /// buffer that can grow has too little room.
    ///
    /// ```
    /// use straightway_buffer::{BufferPool, PoolConfig};
    /// use straightway_packet::build::UdpPacketBuilder;
    ///
    /// let builder = UdpPacketBuilder::new("10.0.0.1:1000".parse()?, "10.0.0.2:53".parse()?)?;
    /// let mut buffer = BufferPool::new(PoolConfig::packets())?.acquire(builder.size(8))?;
    /// builder.build_into(b"straight", &mut buffer)?;
    /// assert!(builder.build_into(&[0; 1000], &mut buffer).is_err());
    /// assert_eq!(buffer.len(), 20 + 8 + 8);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// As [`Self::build`], and [`PacketError::Buffer`] if a buffer of a fixed capacity has too little room. The buffer is unchanged
    /// in both cases.
    #[inline]
    pub fn build_into<Via>(
        &self,
        payload: &[u8],
        out: &mut (impl PacketSink<Via> + ?Sized),
    ) -> Result<usize, PacketError> {
        let mut headers = [0; MAX_HEADERS_BYTES];
        let len = self.write_headers(&mut headers, payload)?;
        out.append_packet(&headers[..len], payload)?;
        Ok(len + payload.len())
    }

    /// Writes the packet to the start of `out`, and returns its length.
    ///
    /// # Errors
    /// As [`Self::build`], and [`PacketError::TooLong`] when `out` is too short.
    #[inline]
    pub fn write_to(&self, payload: &[u8], out: &mut [u8]) -> Result<usize, PacketError> {
        let size = self.size(payload.len());
        let max = out.len();
        let Some(out) = out.get_mut(..size) else {
            return Err(PacketError::TooLong { layer: "packet", len: size, max });
        };
        let mut headers = [0; MAX_HEADERS_BYTES];
        let len = self.write_headers(&mut headers, payload)?;
        let mut out = FieldWriter(out);
        out.put(&headers[..len]);
        out.put(payload);
        Ok(size)
    }

    /// Assembles the headers, and returns their length.
    #[inline]
    fn write_headers(
        &self,
        out: &mut [u8; MAX_HEADERS_BYTES],
        payload: &[u8],
    ) -> Result<usize, PacketError> {
        let envelope = &self.envelope;
        let transport_len = self.transport.header_len();
        let protocol = self.transport.protocol(&envelope.addresses);
        let len = envelope.write(out, protocol, transport_len + payload.len())?;
        self.transport.write(&mut FieldWriter(&mut out[len..]), &envelope.addresses, payload);
        Ok(len + transport_len)
    }
}

/// Encoded IPv4 or TCP options, padded to a multiple of four bytes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct HeaderOptions {
    bytes: [u8; 40],
    len: usize,
}

impl HeaderOptions {
    pub(crate) const fn none() -> Self {
        Self { bytes: [0; 40], len: 0 }
    }

    pub(crate) fn get(&self) -> &[u8] {
        self.bytes.get(..self.len).unwrap_or_default()
    }

    fn set(&mut self, layer: &'static str, options: &[u8]) -> Result<(), PacketError> {
        *self = Self::none();
        self.push(layer, options)
    }

    /// Appends `option`, and pads it with zeros to a multiple of four bytes. Fails if the options would exceed 40 bytes.
    #[inline]
    fn push(&mut self, layer: &'static str, option: &[u8]) -> Result<(), PacketError> {
        let used = self.len;
        let len = used + option.len();
        let max = self.bytes.len();
        let Some(place) = self.bytes.get_mut(used..len) else {
            return Err(PacketError::TooLong { layer, len, max });
        };
        place.copy_from_slice(option);
        self.len = len.next_multiple_of(4);
        Ok(())
    }
}

/// Returns `(source port, destination port)`.
fn ports(from: SocketAddr, to: SocketAddr) -> (u16, u16) {
    (from.port(), to.port())
}
