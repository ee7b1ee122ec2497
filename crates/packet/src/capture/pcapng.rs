//! A reader of pcapng files, the default format of tshark (draft-ietf-opsawg-pcapng).
//!
//! It reads sections, interfaces, and enhanced and simple packets. All other blocks are skipped, whatever their length.
use std::io::Read;
use std::time::Duration;

use super::pcap::{Packet, ensure_buffer_len, fill};
use crate::error::PacketError;
use crate::field::field;

const SECTION: u32 = 0x0a0d_0d0a;
const INTERFACE: u32 = 1;
const SIMPLE_PACKET: u32 = 3;
const ENHANCED_PACKET: u32 = 6;
const BYTE_ORDER_MAGIC: u32 = 0x1a2b_3c4d;
/// Maximum number of interfaces in a section. Real files have one for each interface of a machine.
const MAX_INTERFACES: usize = 4096;
const LAYER: &str = "pcapng";

/// Reads a pcapng file in either byte order, with multiple sections and interfaces.
///
/// ```
/// use straightway_packet::capture::pcapng::Reader;
///
/// let section = [0x0a0d_0d0a, 28, 0x1a2b_3c4d, 1, u32::MAX, u32::MAX, 28];
/// let interface = [1, 20, 1, 0, 20];
/// let packet = [3, 20, 4, u32::from_le_bytes(*b"abcd"), 20];
/// let words = section.iter().chain(&interface).chain(&packet);
/// let file: Vec<u8> = words.flat_map(|word: &u32| word.to_le_bytes()).collect();
///
/// let mut reader = Reader::new(&file[..])?;
/// let mut buffer = Vec::new();
/// let (link_type, packet) = reader.next(&mut buffer)?.expect("there is one");
/// assert_eq!((link_type, packet.bytes), (1, &b"abcd"[..]));
/// assert!(reader.next(&mut buffer)?.is_none());
/// # Ok::<(), straightway_packet::PacketError>(())
/// ```
#[derive(Debug)]
pub struct Reader<R> {
    input: R,
    big_endian: bool,
    interfaces: Vec<Interface>,
    /// The total length in bytes of the current block.
    len: u32,
    /// Number of unread bytes in the current block's body.
    left: u32,
}

#[derive(Debug, Clone, Copy)]
struct Interface {
    link_type: u16,
    /// Maximum number of bytes captured per packet; 0 for no limit.
    snaplen: u32,
    /// Timestamp ticks per second.
    resolution: u64,
    /// Seconds to add to each time stamp.
    offset: i64,
}

impl<R: Read> Reader<R> {
    /// Reads the header of the first section. The reader should be buffered.
    ///
    /// # Errors
    /// [`PacketError::BadField`] for a file that is not pcapng, [`PacketError::Truncated`], [`PacketError::Io`].
    pub fn new(input: R) -> Result<Self, PacketError> {
        let mut reader = Self { input, big_endian: false, interfaces: Vec::new(), len: 0, left: 0 };
        if reader.begin_block()?.is_none() {
            return Err(PacketError::Truncated { layer: LAYER, needed: 8, have: 0 });
        }
        reader.finish_block().map(|()| reader)
    }

    /// Reads the next packet into `buffer`, which grows as needed. Returns `(link type, packet)`, or `None` at the end of the file. The
    /// link type is a value such as [`super::pcap::LINKTYPE_ETHERNET`]. A Simple Packet Block has no timestamp, so its packet's time is 0.
    ///
    /// # Errors
    /// [`PacketError::Truncated`] when the file ends within a block, or a block within a field;
    /// [`PacketError::BadField`] for lengths, interfaces and resolutions that cannot be; [`PacketError::Io`].
    pub fn next<'a>(
        &mut self,
        buffer: &'a mut Vec<u8>,
    ) -> Result<Option<(u32, Packet<'a>)>, PacketError> {
        while let Some(kind) = self.begin_block()? {
            let (interface, time, kept, original_len) = match kind {
                ENHANCED_PACKET => {
                    let head: [u8; 20] = self.take()?;
                    let interface = self.interface(self.u32_at(&head, 0))?;
                    let high = self.u32_at(&head, 4);
                    let low = self.u32_at(&head, 8);
                    let time = interface.decode_timestamp(u64::from(high) << 32 | u64::from(low));
                    (interface, time, self.u32_at(&head, 12), self.u32_at(&head, 16))
                }
                SIMPLE_PACKET => {
                    let head: [u8; 4] = self.take()?;
                    let interface = self.interface(0)?;
                    let len = self.u32_at(&head, 0);
                    let kept =
                        if interface.snaplen == 0 { len } else { len.min(interface.snaplen) };
                    (interface, Duration::ZERO, kept, len)
                }
                other => {
                    if other == INTERFACE {
                        self.add_interface()?;
                    }
                    self.finish_block()?;
                    continue;
                }
            };
            let bytes = ensure_buffer_len(buffer, kept, LAYER)?;
            self.read(bytes)?;
            self.finish_block()?;
            let packet = Packet { time, bytes, original_len };
            return Ok(Some((u32::from(interface.link_type), packet)));
        }
        Ok(None)
    }

    /// Reads the next block's header, and returns the block type, or `None` at the end of the file.
    fn begin_block(&mut self) -> Result<Option<u32>, PacketError> {
        let mut head = [0; 8];
        match fill(&mut self.input, &mut head)? {
            0 => return Ok(None),
            8 => {}
            have => return Err(PacketError::Truncated { layer: LAYER, needed: 8, have }),
        }
        let kind = self.u32_at(&head, 0);
        if self.len == 0 && kind != SECTION {
            return Err(bad_field("first block", kind, "is not that of a pcapng file"));
        }
        // A block has 12 bytes of framing: its type and length before the body, and the length again after the body.
        let mut around = 12;
        if kind == SECTION {
            // A section header's block type reads the same in both byte orders. Read the byte-order magic that follows to learn the
            // section's byte order.
            self.left = 4;
            around = 16;
            let order: [u8; 4] = self.take()?;
            self.big_endian = order == BYTE_ORDER_MAGIC.to_be_bytes();
            if self.u32_at(&order, 0) != BYTE_ORDER_MAGIC {
                return Err(bad_field("byte order", self.u32_at(&order, 0), "must be 0x1a2b3c4d"));
            }
            self.interfaces.clear();
        }
        self.len = self.u32_at(&head, 4);
        match self.len.checked_sub(around) {
            Some(left) if self.len.is_multiple_of(4) => self.left = left,
            _ => return Err(bad_field("block length", self.len, "is not that of any block")),
        }
        Ok(Some(kind))
    }

    /// Skips the rest of the current block, and verifies its trailing length field.
    fn finish_block(&mut self) -> Result<(), PacketError> {
        self.skip(self.left)?;
        self.left = 4;
        match self.take::<4>().map(|again| self.u32_at(&again, 0))? {
            again if again == self.len => Ok(()),
            again => {
                Err(bad_field("block length", again, "differs behind the block; it is damaged"))
            }
        }
    }

    fn add_interface(&mut self) -> Result<(), PacketError> {
        let head: [u8; 8] = self.take()?;
        let mut interface = Interface {
            link_type: self.u16_at(&head, 0),
            snaplen: self.u32_at(&head, 4),
            resolution: 1_000_000,
            offset: 0,
        };
        while self.left >= 4 {
            let option: [u8; 4] = self.take()?;
            match (self.u16_at(&option, 0), self.u16_at(&option, 2)) {
                (0, _) => break,
                // Option `if_tsresol` gives the timestamp unit as a negative power of ten, or of two if the top bit is set.
                (9, 1) => {
                    let [power, ..] = self.take::<4>()?;
                    let base = if power < 0x80 { 10u64 } else { 2 };
                    let exponent = power & 0x7f;
                    let second = base.checked_pow(exponent.into());
                    interface.resolution = second.ok_or_else(|| {
                        bad_field("resolution", power.into(), "is finer than can be")
                    })?;
                }
                // Option `if_tsoffset` gives the number of seconds to add to each timestamp.
                (14, 8) => {
                    let offset = self.take()?;
                    interface.offset = i64::from_le_bytes(self.little_endian(offset));
                }
                (_, len) => self.skip(u32::from(len).next_multiple_of(4))?,
            }
        }
        if self.interfaces.len() >= MAX_INTERFACES {
            return Err(bad_field("interfaces", 4097, "are more than any machine has"));
        }
        self.interfaces.push(interface);
        Ok(())
    }

    fn interface(&self, number: u32) -> Result<Interface, PacketError> {
        let known = self.interfaces.get(number as usize).copied();
        known.ok_or_else(|| bad_field("interface", number, "was not described before the packet"))
    }

    /// Reads the next bytes of the block.
    fn take<const N: usize>(&mut self) -> Result<[u8; N], PacketError> {
        let mut bytes = [0; N];
        self.read(&mut bytes).map(|()| bytes)
    }

    fn read(&mut self, into: &mut [u8]) -> Result<(), PacketError> {
        let needed = into.len();
        let left = self.left as usize;
        if needed > left {
            return Err(PacketError::Truncated { layer: LAYER, needed, have: left });
        }
        let have = fill(&mut self.input, into)?;
        if have < needed {
            return Err(PacketError::Truncated { layer: LAYER, needed, have });
        }
        self.left -= u32::try_from(needed).unwrap_or(self.left);
        Ok(())
    }

    fn skip(&mut self, len: u32) -> Result<(), PacketError> {
        let mut scratch = [0; 1024];
        let mut len = len as usize;
        while len > 0 {
            let some = len.min(scratch.len());
            self.read(&mut scratch[..some])?;
            len -= some;
        }
        Ok(())
    }

    fn u32_at(&self, bytes: &[u8], at: usize) -> u32 {
        u32::from_le_bytes(self.little_endian(field(bytes, at)))
    }

    fn u16_at(&self, bytes: &[u8], at: usize) -> u16 {
        u16::from_le_bytes(self.little_endian(field(bytes, at)))
    }

    fn little_endian<const N: usize>(&self, mut bytes: [u8; N]) -> [u8; N] {
        if self.big_endian {
            bytes.reverse();
        }
        bytes
    }
}

impl Interface {
    fn decode_timestamp(&self, units: u64) -> Duration {
        let rest = u128::from(units % self.resolution);
        let nanoseconds = rest * 1_000_000_000 / u128::from(self.resolution);
        let seconds = (units / self.resolution).saturating_add_signed(self.offset);
        Duration::new(seconds, u32::try_from(nanoseconds).unwrap_or(0))
    }
}

fn bad_field(field: &'static str, value: u32, rule: &'static str) -> PacketError {
    PacketError::BadField { layer: LAYER, field, value: u64::from(value), rule }
}
