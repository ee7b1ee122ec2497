//! TCP (RFC 9293).
use std::net::SocketAddr;

use super::{HeaderOptions, PacketBuilder, ports, sealed::Sealed};
use crate::checksum::Checksum;
use crate::error::PacketError;
use crate::field::FieldWriter;
use crate::view::{Addresses, TcpFlags, protocol};

/// Builds TCP segments; see [`PacketBuilder`] for an example.
pub type TcpPacketBuilder = PacketBuilder<TcpHeader>;

/// The fields of a TCP header.
#[derive(Debug, Clone, Copy)]
pub struct TcpHeader {
    ports: (u16, u16),
    sequence: u32,
    acknowledgement: u32,
    flags: TcpFlags,
    window: u16,
    urgent: u16,
    options: HeaderOptions,
}

const OPTIONS_LAYER: &str = "tcp options";

impl PacketBuilder<TcpHeader> {
    /// Creates a builder of segments between two sockets.
    ///
    /// # Errors
    /// [`PacketError::BadField`] when one address is IPv4 and the other IPv6.
    #[inline]
    pub fn new(from: SocketAddr, to: SocketAddr) -> Result<Self, PacketError> {
        let header = TcpHeader {
            ports: ports(from, to),
            sequence: 0,
            acknowledgement: 0,
            flags: TcpFlags::default(),
            window: u16::MAX,
            urgent: 0,
            options: HeaderOptions::none(),
        };
        Self::between(from.ip(), to.ip(), header)
    }

    /// Sets the segment's sequence number.
    #[must_use]
    pub fn sequence(mut self, sequence: u32) -> Self {
        self.transport.sequence = sequence;
        self
    }

    /// Sets the acknowledgement number and the [`TcpFlags::ACK`] flag.
    #[must_use]
    pub fn acknowledge(mut self, number: u32) -> Self {
        self.transport.acknowledgement = number;
        self.transport.flags = self.transport.flags | TcpFlags::ACK;
        self
    }

    /// Adds `flags` to the flags that are already set.
    #[must_use]
    pub fn flags(mut self, flags: TcpFlags) -> Self {
        self.transport.flags = self.transport.flags | flags;
        self
    }

    /// Sets the receive window, unscaled. The default is 65535.
    #[must_use]
    pub fn window(mut self, window: u16) -> Self {
        self.transport.window = window;
        self
    }

    /// Sets the urgent pointer and [`TcpFlags::URG`].
    #[must_use]
    pub fn urgent(mut self, end: u16) -> Self {
        self.transport.urgent = end;
        self.transport.flags = self.transport.flags | TcpFlags::URG;
        self
    }

    /// Adds the maximum segment size (MSS) option.
    ///
    /// # Errors
    /// [`PacketError::TooLong`] when the options exceed 40 bytes.
    #[inline]
    pub fn maximum_segment_size(self, bytes: u16) -> Result<Self, PacketError> {
        let [high, low] = bytes.to_be_bytes();
        self.option(&[2, 4, high, low])
    }

    /// Adds the window scale option.
    ///
    /// # Errors
    /// [`PacketError::TooLong`] when the options exceed 40 bytes.
    #[inline]
    pub fn window_scale(self, shift: u8) -> Result<Self, PacketError> {
        self.option(&[1, 3, 3, shift])
    }

    /// Adds the option that allows selective acknowledgements.
    ///
    /// # Errors
    /// [`PacketError::TooLong`] when the options exceed 40 bytes.
    #[inline]
    pub fn sack_permitted(self) -> Result<Self, PacketError> {
        self.option(&[1, 1, 4, 2])
    }

    /// Adds the timestamps option. `value` is the sender's clock (`TSval`), and `echo` is the timestamp received from the peer (`TSecr`).
    ///
    /// # Errors
    /// [`PacketError::TooLong`] when the options exceed 40 bytes.
    #[inline]
    pub fn timestamps(self, value: u32, echo: u32) -> Result<Self, PacketError> {
        let mut option = [1, 1, 8, 10, 0, 0, 0, 0, 0, 0, 0, 0];
        option[4..8].copy_from_slice(&value.to_be_bytes());
        option[8..].copy_from_slice(&echo.to_be_bytes());
        self.option(&option)
    }

    /// Adds a raw option (kind, length and data). An option whose length is not a multiple of four must be added last, because its zero
    /// padding ends the option list.
    ///
    /// # Errors
    /// [`PacketError::TooLong`] when the options exceed 40 bytes.
    #[inline]
    pub fn option(mut self, option: &[u8]) -> Result<Self, PacketError> {
        self.transport.options.push(OPTIONS_LAYER, option)?;
        Ok(self)
    }
}

impl Sealed for TcpHeader {
    fn protocol(&self, _: &Addresses) -> u8 {
        protocol::TCP
    }

    #[inline]
    fn header_len(&self) -> usize {
        20 + self.options.get().len()
    }

    #[inline]
    fn write(&self, out: &mut FieldWriter<'_>, addresses: &Addresses, payload: &[u8]) {
        let header_len = self.header_len();
        let mut header = [0; 60];
        let mut fields = FieldWriter(&mut header);
        fields.put(&self.ports.0.to_be_bytes());
        fields.put(&self.ports.1.to_be_bytes());
        fields.put(&self.sequence.to_be_bytes());
        fields.put(&self.acknowledgement.to_be_bytes());
        // The data offset field counts 4-byte words. A header has at most 60 bytes, so the count fits into the field's four bits.
        let words = u8::try_from(header_len / 4).unwrap_or(15);
        fields.put(&[words << 4, self.flags.0]);
        fields.put(&self.window.to_be_bytes());
        fields.put(&[0, 0]);
        fields.put(&self.urgent.to_be_bytes());
        fields.put(self.options.get());
        let header = &mut header[..header_len];
        let mut sum = Checksum::new();
        addresses.add_pseudo_header(&mut sum, protocol::TCP, header_len + payload.len());
        sum.add(header);
        sum.add(payload);
        header[16..18].copy_from_slice(&sum.finish().to_be_bytes());
        out.put(header);
    }
}
