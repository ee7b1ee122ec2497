//! Groups queued packets into messages for UDP segmentation offload (GSO). This module does no I/O.
use std::net::SocketAddr;
use std::ops::Range;

/// Maximum number of packets in one UDP segmentation offload (GSO) message. Every kernel with GSO accepts this many.
pub(super) const MAX_SEGMENTS: usize = 64;

/// A range of queued packets that go to the kernel as one message. If there are several, `segment` is the length at which the kernel splits
/// the message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct PacketGroup {
    pub(super) packets: Range<usize>,
    pub(super) segment: Option<u16>,
}

/// Groups queued packets into one segmentation offload message, starting at index `first`. The packets of a group have the same destination
/// and length, but the last may be shorter. `count` is the queue length, and `packet(i)` returns a packet's destination and length. If
/// `join` is `false`, the group has one packet.
pub(super) fn next_group(
    first: usize,
    count: usize,
    packet: impl Fn(usize) -> (SocketAddr, usize),
    join: bool,
) -> PacketGroup {
    let (to, len) = packet(first);
    let single = PacketGroup { packets: first..first + 1, segment: None };
    let Some(segment) = u16::try_from(len).ok().filter(|len| join && *len > 0) else {
        return single;
    };
    let mut end = first + 1;
    let mut bytes = len;
    while end < count && end - first < MAX_SEGMENTS {
        let (other_to, other_len) = packet(end);
        let fits = other_to == to
            && (1..=len).contains(&other_len)
            && bytes + other_len <= super::MAX_PAYLOAD;
        if !fits {
            break;
        }
        end += 1;
        bytes += other_len;
        if other_len < len {
            break;
        }
    }
    if end - first == 1 {
        single
    } else {
        PacketGroup { packets: first..end, segment: Some(segment) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn kernel_segmentation_restores_the_grouped_packets(
            queue in proptest::collection::vec((0..3u8, 0..6usize, any::<bool>()), 1..300), join: bool,
        ) {
            let lens = [0, 1, 700, 1200, 9000, 65_507];
            let packet = |n: usize| {
                let (host, len, _) = queue[n];
                (SocketAddr::from(([10, 0, 0, host], 1)), lens[len])
            };
            let mut at = 0;
            while at < queue.len() {
                let group = next_group(at, queue.len(), packet, join);
                prop_assert_eq!(group.packets.start, at);
                prop_assert!(!group.packets.is_empty() && group.packets.len() <= MAX_SEGMENTS);
                let (to, _) = packet(at);
                let sizes: Vec<_> = group.packets.clone().map(|n| packet(n).1).collect();
                prop_assert!(group.packets.clone().all(|n| packet(n).0 == to));
                match group.segment {
                    None => prop_assert_eq!(sizes.len(), 1),
                    Some(segment) => {
                        prop_assert!(join && sizes.len() > 1 && sizes.iter().sum::<usize>() <= super::super::MAX_PAYLOAD);
                        // Cuts a message like the kernel, every `segment` bytes.
                        let total: usize = sizes.iter().sum();
                        let cut: Vec<_> = (0..total.div_ceil(usize::from(segment)))
                            .map(|n| usize::from(segment).min(total - n * usize::from(segment)))
                            .collect();
                        prop_assert_eq!(cut, sizes);
                    }
                }
                at = group.packets.end;
            }
        }
    }
}
