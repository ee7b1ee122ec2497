//! Reassembles fragments (RFC 791, RFC 8200 §4.5), with limits on all memory that a sender can fill.
//!
//! An attacker can send overlapping fragments to get past a filter, and incomplete datagrams to fill the memory (RFC 1858,
//! RFC 5722, CVE-2018-5391). Therefore, an overlap discards the datagram and its later fragments, for IPv4 as RFC 5722
//! requires for IPv6. An identical copy of a received fragment is ignored. A first fragment of IPv6 without the whole header
//! chain is refused (RFC 7112). Memory, datagrams, fragments and age are limited, in total and for each source. At a limit,
//! the source that uses most of the scarce resource (bytes or datagrams) loses its oldest datagram.
use std::collections::HashMap;
use std::net::IpAddr;
use std::time::Duration;

use bytes::Bytes;

use super::pieces::{AddOutcome, Fragment, PartialDatagram, assemble_packet, counted_header_len};
use super::rules::{bad_field, check_extent, header_chain_len};
use crate::error::PacketError;
use crate::view::{ExtensionHeader, Ipv4, Ipv6};

/// Bounds of a [`Reassembler`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// Maximum total payload bytes of all buffered fragments. The default is 4 MiB.
    pub bytes: usize,
    /// Maximum number of incomplete datagrams at a time. The default is 256.
    pub datagrams: usize,
    /// Maximum number of incomplete datagrams per source address. The default is 16.
    pub datagrams_per_source: usize,
    /// Maximum number of fragments of one datagram. The default is 64.
    pub fragments: usize,
    /// The IPv4 reassembly timeout, measured from the first fragment received. The default is 30 s.
    pub age_v4: Duration,
    /// The IPv6 reassembly timeout, measured from the first fragment received. The default is 60 s.
    pub age_v6: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            bytes: 4 << 20,
            datagrams: 256,
            datagrams_per_source: 16,
            fragments: 64,
            age_v4: Duration::from_secs(30),
            age_v6: Duration::from_mins(1),
        }
    }
}

impl Limits {
    fn max_age(&self, from: IpAddr) -> Duration {
        if from.is_ipv4() { self.age_v4 } else { self.age_v6 }
    }
}

/// The result for a packet that was passed to a [`Reassembler`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// The packet is not a fragment. Use it as it is.
    Whole,
    /// The fragment is kept until the other fragments arrive.
    Waiting,
    /// The fragment completed its datagram. This is the whole packet, with its header.
    Complete(Bytes),
    /// The fragment was received before.
    Duplicate,
    /// The fragment's whole datagram was dropped. If its fragments overlapped or exceeded a limit, its later fragments are dropped too. If
    /// it was evicted to free memory, later fragments start a new reassembly.
    Discarded,
}

/// Statistics of a [`Reassembler`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct ReassemblyStats {
    /// Number of datagrams reassembled.
    pub completed: u64,
    /// Number of incomplete datagrams dropped after the reassembly timeout.
    pub expired: u64,
    /// Datagrams discarded because fragments overlapped.
    pub overlapped: u64,
    /// Datagrams discarded because they had too many fragments, or more bytes than a packet can have.
    pub oversized: u64,
    /// Datagrams that were dropped to make room for others.
    pub evicted: u64,
    /// Number of duplicate fragments ignored.
    pub duplicates: u64,
    /// Invalid fragments, and fragments with a damaged header.
    pub refused: u64,
}

/// Reassembles IPv4 and IPv6 fragments into whole packets, in bounded memory.
///
/// ```
/// use std::time::Duration;
/// use straightway_packet::build::UdpPacketBuilder;
/// use straightway_packet::fragment::{Outcome, Reassembler, fragment_v4};
///
/// let builder = UdpPacketBuilder::new("10.0.0.1:1".parse()?, "10.0.0.2:2".parse()?)?.dont_fragment(false);
/// let packet = builder.build(&[7; 4000])?;
/// let mut fragments = Vec::new();
/// fragment_v4(&packet, 1500, &mut Default::default(), |fragment| fragments.push(fragment.to_vec()))?;
/// let mut reassembler = Reassembler::default();
/// let mut whole = None;
/// for fragment in fragments.iter().rev() {
///     if let Outcome::Complete(packet) = reassembler.add_v4(fragment, None, Duration::ZERO)? {
///         whole = Some(packet);
///     }
/// }
/// assert_eq!(whole.as_deref(), Some(&packet[..]));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug, Default)]
pub struct Reassembler {
    limits: Limits,
    waiting: HashMap<Key, WaitingDatagram>,
    /// The earliest time at which a buffered datagram can expire. `expire` skips its scan until then.
    due: Option<Duration>,
    bytes: usize,
    stats: ReassemblyStats,
}

/// Identifies the datagram that a fragment belongs to. It includes the VLAN, because different VLANs may use the same IP addresses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Key {
    from: IpAddr,
    to: IpAddr,
    identification: u32,
    /// The IPv4 protocol number. Always 0 for IPv6, where only the first fragment identifies the protocol.
    protocol: u8,
    vlan: Option<u16>,
}

#[derive(Debug)]
struct WaitingDatagram {
    since: Duration,
    state: State,
}

#[derive(Debug)]
enum State {
    Gathering(PartialDatagram),
    /// The datagram was dropped, but remembered, so that later fragments are dropped as well.
    Discarded,
}

impl Reassembler {
    /// Creates a reassembler with these limits.
    pub fn new(limits: Limits) -> Self {
        Self { limits, ..Self::default() }
    }

    /// Adds an IPv4 packet. `now` can be any monotonic clock.
    ///
    /// # Errors
    /// Those of [`Ipv4::parse`]; [`PacketError::BadField`] for an invalid fragment; [`PacketError::Checksum`] for a damaged
    /// header. Without that check, a fragment could be placed at a wrong offset unnoticed, because the transport's checksum
    /// does not depend on the order of the bytes.
    pub fn add_v4(
        &mut self,
        packet: &[u8],
        vlan: Option<u16>,
        now: Duration,
    ) -> Result<Outcome, PacketError> {
        let ip = Ipv4::parse(packet)?;
        if !ip.is_fragment() {
            return Ok(Outcome::Whole);
        }
        let key = Key {
            from: ip.source().into(),
            to: ip.destination().into(),
            identification: u32::from(ip.identification()),
            protocol: ip.protocol(),
            vlan,
        };
        let fragment = Fragment {
            header: ip.header(),
            offset: ip.fragment_offset(),
            more: ip.more_fragments(),
            payload: ip.payload(),
        };
        let checked = ip.verify_checksum().and_then(|()| check(&fragment));
        self.count_if_refused(checked)?;
        Ok(self.add(key, &fragment, now))
    }

    /// Adds an IPv6 packet. `now` can come from any monotonic clock. An atomic fragment (RFC 6946), which contains a whole packet,
    /// completes immediately and is never combined with other fragments.
    ///
    /// # Errors
    /// Those of [`Ipv6::parse`] and [`Ipv6::upper`]; [`PacketError::BadField`] for an invalid fragment, and for a first one
    /// without all headers (RFC 7112).
    pub fn add_v6(
        &mut self,
        packet: &[u8],
        vlan: Option<u16>,
        now: Duration,
    ) -> Result<Outcome, PacketError> {
        let ip = Ipv6::parse(packet)?;
        let mut headers = ip.extensions();
        // Track the header that precedes the fragment header: `last` is the offset of its "next header" field, and `end` is the offset at
        // which it ends.
        let mut last = 6;
        let mut end = Ipv6::HEADER_BYTES;
        let found = loop {
            match headers.next() {
                Some(Ok(ExtensionHeader::Fragment(fragment))) => break fragment,
                Some(header) => (last, end) = (end, end + header?.len()),
                None => return Ok(Outcome::Whole),
            }
        };
        let key = Key {
            from: ip.source().into(),
            to: ip.destination().into(),
            identification: found.identification,
            protocol: 0,
            vlan,
        };
        // Copy the headers that precede the fragment header, and unlink the fragment header from the chain.
        let mut unfragmented = [0; 256];
        let header = unfragmented
            .get_mut(..end)
            .ok_or_else(|| bad_field("header length", end, "is more than is kept of a fragment"));
        let header = self.count_if_refused(header)?;
        header.copy_from_slice(&packet[..end]);
        header[last] = found.next_header;
        let fragment =
            Fragment { header, offset: found.offset, more: found.more, payload: headers.rest() };
        let first = if found.offset == 0 { header_chain_len(headers).map(drop) } else { Ok(()) };
        if found.offset == 0 && !found.more {
            self.count_if_refused(first)?;
            self.stats.completed += 1;
            return Ok(Outcome::Complete(assemble_packet(
                fragment.header,
                [fragment.payload].into_iter(),
            )));
        }
        self.count_if_refused(first.and_then(|()| check(&fragment)))?;
        Ok(self.add(key, &fragment, now))
    }

    /// The reassembler's statistics.
    pub fn stats(&self) -> ReassemblyStats {
        self.stats
    }

    /// Returns the total payload bytes of the buffered fragments.
    pub fn bytes_held(&self) -> usize {
        self.bytes
    }

    /// Returns the number of tracked datagrams, both incomplete and recently discarded.
    pub fn len(&self) -> usize {
        self.waiting.len()
    }

    /// Whether the reassembler holds no datagram.
    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Drops the datagrams whose reassembly timeout has passed. This also happens automatically before a fragment is buffered.
    pub fn expire(&mut self, now: Duration) {
        // Return early if no datagram can have expired yet, to avoid scanning all datagrams for every fragment.
        if self.due.is_none_or(|due| now <= due) {
            return;
        }
        let bytes = &mut self.bytes;
        let stats = &mut self.stats;
        let limits = self.limits;
        let mut next: Option<Duration> = None;
        self.waiting.retain(|key, datagram| {
            let due = datagram.since.saturating_add(limits.max_age(key.from));
            if now <= due {
                next = Some(next.map_or(due, |next| next.min(due)));
                return true;
            }
            if let State::Gathering(pieces) = &datagram.state {
                *bytes -= pieces.bytes();
                stats.expired += 1;
            }
            false
        });
        self.due = next;
    }

    /// Passes on the result of a check, and counts an error as a refused fragment.
    fn count_if_refused<T>(&mut self, checked: Result<T, PacketError>) -> Result<T, PacketError> {
        self.stats.refused += u64::from(checked.is_err());
        checked
    }

    fn add(&mut self, key: Key, fragment: &Fragment<'_>, now: Duration) -> Outcome {
        self.expire(now);
        if !self.waiting.contains_key(&key) {
            self.evict_for_new_datagram(key.from);
            let due = now.saturating_add(self.limits.max_age(key.from));
            self.due = Some(self.due.map_or(due, |next| next.min(due)));
        }
        let datagram = self.waiting.entry(key).or_insert_with(|| WaitingDatagram {
            since: now,
            state: State::Gathering(PartialDatagram::default()),
        });
        let State::Gathering(pieces) = &mut datagram.state else { return Outcome::Discarded };
        let before = pieces.bytes();
        let added = pieces.add(fragment, self.limits.fragments);
        match added {
            AddOutcome::Stored => {
                if let Some(whole) = pieces.try_assemble() {
                    self.bytes -= before;
                    self.waiting.remove(&key);
                    self.stats.completed += 1;
                    return Outcome::Complete(whole);
                }
                self.bytes += fragment.payload.len();
                self.evict_bytes();
                // The eviction may have removed this very datagram, if its source holds the most bytes.
                let kept = self.waiting.contains_key(&key);
                if kept { Outcome::Waiting } else { Outcome::Discarded }
            }
            AddOutcome::Duplicate => {
                self.stats.duplicates += 1;
                Outcome::Duplicate
            }
            AddOutcome::Overlap | AddOutcome::Oversized => {
                self.bytes -= before;
                datagram.state = State::Discarded;
                match added {
                    AddOutcome::Overlap => self.stats.overlapped += 1,
                    _ => self.stats.oversized += 1,
                }
                Outcome::Discarded
            }
        }
    }

    /// Evicts datagrams until a new datagram from `source` fits within the per-source and total count limits.
    fn evict_for_new_datagram(&mut self, source: IpAddr) {
        let Limits { datagrams, datagrams_per_source, .. } = self.limits;
        while self.waiting.keys().filter(|key| key.from == source).count()
            >= datagrams_per_source.max(1)
        {
            self.evict_oldest(|key, _| key.from == source);
        }
        while self.waiting.len() >= datagrams.max(1) {
            // Evict the entries of already discarded datagrams first. Then evict from the source with the most datagrams, so that a flood
            // of small datagrams cannot displace other sources.
            if !self.evict_oldest(|_, datagram| datagram.bytes() == 0) {
                self.evict_from_largest_source(|_| 1);
            }
        }
    }

    fn evict_bytes(&mut self) {
        while self.bytes > self.limits.bytes {
            self.evict_from_largest_source(WaitingDatagram::bytes);
        }
    }

    /// Finds the source address whose datagrams have the highest total `weight`, and evicts its oldest datagram of non-zero weight.
    fn evict_from_largest_source(&mut self, weight: impl Fn(&WaitingDatagram) -> usize) {
        let mut held: HashMap<IpAddr, usize> = HashMap::new();
        for (key, datagram) in &self.waiting {
            *held.entry(key.from).or_default() += weight(datagram);
        }
        let max_weight = held.values().copied().max();
        self.evict_oldest(|key, datagram| {
            weight(datagram) > 0 && held.get(&key.from).copied() == max_weight
        });
    }

    /// Evicts the oldest datagram for which `among` returns `true`. Returns `false` if no datagram matches.
    fn evict_oldest(&mut self, among: impl Fn(&Key, &WaitingDatagram) -> bool) -> bool {
        let candidates = self.waiting.iter().filter(|(key, datagram)| among(key, datagram));
        let oldest = candidates.min_by_key(|(_, datagram)| datagram.since);
        let oldest = oldest.map(|(key, _)| *key);
        let Some(datagram) = oldest.and_then(|key| self.waiting.remove(&key)) else { return false };
        self.bytes -= datagram.bytes();
        if let State::Gathering(_) = datagram.state {
            self.stats.evicted += 1;
        }
        true
    }
}

impl WaitingDatagram {
    fn bytes(&self) -> usize {
        match &self.state {
            State::Gathering(pieces) => pieces.bytes(),
            State::Discarded => 0,
        }
    }
}

/// Validates a fragment's offset and length.
fn check(fragment: &Fragment<'_>) -> Result<(), PacketError> {
    let Fragment { header, offset, more, payload } = *fragment;
    check_extent(offset, payload.len(), more, counted_header_len(header))
}
