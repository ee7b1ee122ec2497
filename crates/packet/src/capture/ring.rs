//! Captures packets through a ring that is shared with the kernel. They are read in place, in blocks (Linux).
use std::collections::VecDeque;
use std::io::{self, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::time::Duration;

use super::pcap::Writer;
use crate::error::PacketError;
use crate::sys::ring::PacketRing;
use crate::view::{EtherType, VlanTag};

/// Settings of a [`CaptureRing`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RingOptions {
    /// Size of a block in bytes: a power of two, and at least 64 KiB. The default is 1 MiB.
    pub block_bytes: usize,
    /// Number of blocks. The default is 32.
    pub blocks: usize,
    /// How long the kernel waits for more packets before it returns a block that is not full. The default is 60 ms.
    pub retire: Duration,
}

impl Default for RingOptions {
    fn default() -> Self {
        Self { block_bytes: 1 << 20, blocks: 32, retire: Duration::from_millis(60) }
    }
}

/// A capture of everything that an interface sends and receives. Needs root, or `CAP_NET_RAW`.
///
/// ```no_run
/// use std::time::Duration;
/// use straightway_packet::capture::{CaptureRing, RingOptions};
///
/// let mut ring = CaptureRing::open("eth0", RingOptions::default())?;
/// while let Some(block) = ring.next_block(Duration::from_secs(1))? {
///     for packet in block.packets() {
///         println!("{} bytes at {:?}", packet.original_len, packet.time);
///     }
/// }
/// println!("{:?}", ring.stats()?);
/// # Ok::<(), straightway_packet::PacketError>(())
/// ```
#[derive(Debug)]
pub struct CaptureRing {
    ring: PacketRing,
    interface: String,
    next: usize,
    stats: CaptureStats,
    /// Packets copied out of one ring block that `receive_packet` has not returned yet.
    copies: VecDeque<Vec<u8>>,
}

/// A packet in the ring.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Captured<'a> {
    /// When the kernel saw the packet, since the Unix epoch.
    pub time: Duration,
    /// The packet's bytes, from the Ethernet header on.
    pub bytes: &'a [u8],
    /// The packet's original length. It exceeds `bytes.len()` if the packet was truncated to fit into a ring block.
    pub original_len: u32,
    /// The packet's outermost VLAN tag. The kernel removes it from the frame, so it is neither in
    /// `bytes` nor in `original_len`.
    pub vlan: Option<VlanTag>,
}

impl Captured<'_> {
    /// Writes the packet to a pcap file, reinserting the VLAN tag that the kernel stripped.
    ///
    /// # Errors
    /// As [`Writer::write`].
    pub fn write_to(&self, file: &mut Writer<impl Write>) -> Result<(), PacketError> {
        match (self.vlan, self.bytes.split_first_chunk::<12>()) {
            (Some(tag), Some((addresses, rest))) => {
                let len = self.original_len.saturating_add(4);
                file.write_pieces(self.time, &[addresses, &tag.bytes(), rest], len)
            }
            _ => file.write(self.time, self.bytes, self.original_len),
        }
    }

    /// Copies the packet, reinserting the VLAN tag that the kernel stripped.
    fn copy(&self) -> Vec<u8> {
        match (self.vlan, self.bytes.split_first_chunk::<12>()) {
            (Some(tag), Some((addresses, rest))) => [&addresses[..], &tag.bytes(), rest].concat(),
            _ => self.bytes.to_vec(),
        }
    }
}

/// Statistics of a capture.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct CaptureStats {
    /// Number of packets seen, including dropped packets.
    pub packets: u64,
    /// Packets that were dropped because the program read the blocks too slowly.
    pub drops: u64,
    /// Number of times that the ring was full.
    pub freezes: u64,
}

impl CaptureRing {
    /// Starts to capture the packets of a network interface.
    ///
    /// # Errors
    /// [`PacketError::Io`]: without permission, when there is no such interface, or when the ring is larger than the
    /// system allows. [`PacketError::BadField`] for sizes that no ring has.
    pub fn open(interface: &str, options: RingOptions) -> Result<Self, PacketError> {
        let RingOptions { block_bytes, blocks, retire } = options;
        let wrong = |field, value: usize, rule| {
            Err(PacketError::BadField { layer: "capture ring", field, value: value as u64, rule })
        };
        if !block_bytes.is_power_of_two() || !(64 << 10..=1 << 30).contains(&block_bytes) {
            return wrong("block size", block_bytes, "must be a power of two from 64 KiB to 1 GiB");
        }
        if blocks == 0 || blocks.checked_mul(block_bytes).is_none_or(|bytes| bytes > 1 << 32) {
            return wrong("blocks", blocks, "must be at least one, and not more than 4 GiB");
        }
        let retire = u32::try_from(retire.as_millis()).unwrap_or(u32::MAX).max(1);
        let opened = PacketRing::open(interface, block_bytes, blocks, retire);
        let ring = opened.map_err(|source| {
            let hint = match source.raw_os_error() {
                Some(libc::EPERM | libc::EACCES) => "run as root, or with CAP_NET_RAW",
                Some(libc::ENODEV | libc::ENXIO) => {
                    "there is no such interface; ip link lists them"
                }
                Some(libc::ENOMEM) => "the ring is too large; use fewer or smaller blocks",
                _ => "see the system's answer",
            };
            let operation = format!("capturing on {interface} failed; {hint}");
            PacketError::Io { operation, source }
        })?;
        let interface = interface.to_owned();
        Ok(Self {
            ring,
            interface,
            next: 0,
            stats: CaptureStats::default(),
            copies: VecDeque::new(),
        })
    }

    /// Waits for the next block of packets, with a timeout. Returns `None` after the timeout. Dropping a block returns it to
    /// the kernel.
    ///
    /// # Errors
    /// [`PacketError::Io`], once, when the interface goes down; packets come again when it is up again.
    pub fn next_block(&mut self, at_most: Duration) -> Result<Option<Block<'_>>, PacketError> {
        if self.ring.block(self.next).is_none() {
            let ready = self.ring.poll(at_most).map_err(|source| self.io_error(source))?;
            if self.ring.block(self.next).is_none() {
                if ready {
                    // The socket is ready but has no block, so it has a pending error. Take and report the error, or every later poll would
                    // return at once and a retrying caller would spin.
                    self.ring.take_error().map_err(|source| self.io_error(source))?;
                }
                return Ok(None);
            }
        }
        let block = self.next;
        self.next = (self.next + 1) % self.ring.blocks();
        Ok(Some(Block { ring: &mut self.ring, block }))
    }

    /// Waits up to `at_most` for the next packet, and returns a copy with its VLAN tag restored, or `None` on timeout.
    ///
    /// This method copies a whole block of packets into an internal queue. Take care when mixing it with the zero-copy
    /// [`Self::next_block`], which skips the packets in that queue.
    ///
    /// # Errors
    /// As [`Self::next_block`].
    pub fn receive_packet(&mut self, at_most: Duration) -> Result<Option<Vec<u8>>, PacketError> {
        if self.copies.is_empty() {
            let block = self.next_block(at_most)?;
            let copies =
                block.iter().flat_map(Block::packets).map(|packet| packet.copy()).collect();
            drop(block);
            self.copies = copies;
        }
        Ok(self.copies.pop_front())
    }

    /// The statistics so far.
    ///
    /// # Errors
    /// [`PacketError::Io`].
    pub fn stats(&mut self) -> Result<CaptureStats, PacketError> {
        // Accumulate the counters here, because the kernel resets them each time they are read.
        let since = self.ring.stats().map_err(|source| self.io_error(source))?;
        self.stats.packets += u64::from(since.packets);
        self.stats.drops += u64::from(since.drops);
        self.stats.freezes += u64::from(since.freezes);
        Ok(self.stats)
    }

    fn io_error(&self, source: io::Error) -> PacketError {
        let operation = format!("capturing on {} failed", self.interface);
        PacketError::Io { operation, source }
    }
}

impl AsFd for CaptureRing {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.ring.fd()
    }
}

/// A block of packets borrowed from the capture ring. Dropping it returns the block to the kernel.
#[derive(Debug)]
pub struct Block<'a> {
    ring: &'a mut PacketRing,
    block: usize,
}

impl Block<'_> {
    /// The packets in this block.
    pub fn packets(&self) -> impl Iterator<Item = Captured<'_>> {
        Packets::new(self.ring.block(self.block).unwrap_or_default())
    }
}

impl Drop for Block<'_> {
    fn drop(&mut self) {
        self.ring.release(self.block);
    }
}

/// Iterates over the packets in a ring block. Stops early if an offset or length is out of bounds.
#[derive(Debug)]
struct Packets<'a> {
    block: &'a [u8],
    at: usize,
    left: u32,
}

// Offsets within `tpacket_block_desc` and `tpacket3_hdr` of `linux/if_packet.h`.
const BLOCK_PACKETS: usize = 12;
const BLOCK_FIRST: usize = 16;
const PACKET_NEXT: usize = 0;
const PACKET_SECONDS: usize = 4;
const PACKET_NANOSECONDS: usize = 8;
const PACKET_SNAPLEN: usize = 12;
const PACKET_LEN: usize = 16;
const PACKET_STATUS: usize = 20;
const PACKET_START: usize = 24;
const PACKET_VLAN_TCI: usize = 32;
const PACKET_VLAN_TPID: usize = 36;
const STATUS_VLAN_VALID: u32 = 1 << 4;
const STATUS_VLAN_TPID_VALID: u32 = 1 << 6;

impl<'a> Packets<'a> {
    fn new(block: &'a [u8]) -> Self {
        let mut packets = Self { block, at: 0, left: 0 };
        packets.left = packets.u32_at(BLOCK_PACKETS).unwrap_or(0);
        packets.at = packets.u32_at(BLOCK_FIRST).map_or(usize::MAX, |first| first as usize);
        packets
    }

    fn u32_at(&self, at: usize) -> Option<u32> {
        self.bytes_at(at).map(u32::from_ne_bytes)
    }

    fn u16_at(&self, at: usize) -> Option<u16> {
        self.bytes_at(at).map(u16::from_ne_bytes)
    }

    fn bytes_at<const N: usize>(&self, at: usize) -> Option<[u8; N]> {
        self.block.get(self.at.checked_add(at)?..)?.first_chunk().copied()
    }

    fn vlan(&self) -> Option<VlanTag> {
        let status = self.u32_at(PACKET_STATUS)?;
        let kind = match status & STATUS_VLAN_TPID_VALID {
            0 => EtherType::VLAN,
            _ => EtherType(self.u16_at(PACKET_VLAN_TPID)?),
        };
        // The tag has 16 bits, in a field of 32.
        let tag = u16::try_from(self.u32_at(PACKET_VLAN_TCI)? & 0xffff).ok()?;
        (status & STATUS_VLAN_VALID != 0).then(|| VlanTag::read(kind, tag))
    }
}

impl<'a> Iterator for Packets<'a> {
    type Item = Captured<'a>;

    fn next(&mut self) -> Option<Captured<'a>> {
        self.left = self.left.checked_sub(1)?;
        let header = self.block.get(self.at..)?;
        let start = usize::from(self.u16_at(PACKET_START)?);
        let kept = self.u32_at(PACKET_SNAPLEN)? as usize;
        let bytes = header.get(start..start.checked_add(kept)?)?;
        let time = Duration::from_secs(u64::from(self.u32_at(PACKET_SECONDS)?))
            + Duration::from_nanos(u64::from(self.u32_at(PACKET_NANOSECONDS)?));
        let original_len = self.u32_at(PACKET_LEN)?;
        let vlan = self.vlan();
        let next = self.u32_at(PACKET_NEXT)? as usize;
        if next == 0 {
            self.left = 0;
        }
        self.at = self.at.checked_add(next)?;
        Some(Captured { time, bytes, original_len, vlan })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// A block as the kernel lays it out.
    fn block(packets: &[&[u8]]) -> Vec<u8> {
        let mut block = vec![0; 48];
        block[BLOCK_PACKETS..BLOCK_PACKETS + 4]
            .copy_from_slice(&u32::try_from(packets.len()).expect("few").to_ne_bytes());
        block[BLOCK_FIRST..BLOCK_FIRST + 4].copy_from_slice(&48u32.to_ne_bytes());
        for (n, packet) in packets.iter().enumerate() {
            let len = u32::try_from(packet.len()).expect("short");
            let next = if n + 1 == packets.len() { 0 } else { (82 + len).next_multiple_of(16) };
            let mut bytes = Vec::new();
            // The second one has a tag.
            let status = if n == 1 { STATUS_VLAN_VALID | STATUS_VLAN_TPID_VALID } else { 1 };
            for word in [next, 5, 7, len, len + 1, status] {
                bytes.extend(word.to_ne_bytes());
            }
            bytes.extend(82u16.to_ne_bytes());
            bytes.resize(32, 0);
            bytes.extend(0xb064u32.to_ne_bytes());
            bytes.extend(0x88a8u16.to_ne_bytes());
            bytes.resize(82, 0);
            bytes.extend_from_slice(packet);
            bytes.resize((82 + packet.len()).next_multiple_of(16), 0);
            block.extend(bytes);
        }
        block
    }

    #[test]
    fn packets_are_found_where_the_kernel_puts_them() {
        let bytes = block(&[b"one", b"a longer second one", b""]);
        let packets: Vec<_> = Packets::new(&bytes).collect();
        assert_eq!(
            packets.iter().map(|p| p.bytes).collect::<Vec<_>>(),
            [&b"one"[..], b"a longer second one", b""]
        );
        assert_eq!((packets[0].time, packets[0].original_len), (Duration::new(5, 7), 4));
        let tag =
            VlanTag { kind: EtherType::PROVIDER_VLAN, priority: 5, drop_eligible: true, id: 100 };
        assert_eq!(packets.iter().map(|p| p.vlan).collect::<Vec<_>>(), [None, Some(tag), None]);
        assert_eq!(packets[1].copy(), b"a longer sec\x88\xa8\xb0\x64ond one");
        let mut file = Vec::new();
        let mut writer = Writer::new(&mut file, 1).expect("memory");
        for packet in &packets {
            packet.write_to(&mut writer).expect("memory");
        }
        assert!(file.ends_with(
            b"a longer sec\x88\xa8\xb0\x64ond one\x05\0\0\0\x07\0\0\0\0\0\0\0\x01\0\0\0"
        ));
    }

    proptest! {
        #[test]
        fn a_block_that_lies_never_panics(damage in proptest::collection::vec((0..300usize, any::<u8>()), 0..10), cut in 0..400usize) {
            let mut bytes = block(&[b"one", b"a longer second one", b"third"]);
            let len = bytes.len();
            for (at, value) in damage {
                bytes[at % len] = value;
            }
            bytes.truncate(cut);
            prop_assert!(Packets::new(&bytes).take(100_000).all(|packet| packet.bytes.len() <= len));
        }
    }
}
