//! Building and parsing packets, and their checksums, beside etherparse, smoltcp and pnet.
//!
//! Before the measurement, all contestants must produce equal bytes and equal fields. They take turns for 21 rounds; the figures are
//! medians.
use std::hint::black_box;
use std::time::Instant;

use bytes::BytesMut;
use etherparse::{PacketBuilder, PacketHeaders, SlicedPacket};
use pnet_packet::Packet;
use straightway_packet::build::UdpPacketBuilder;
use straightway_packet::view::{Ethernet, Frame, Ipv4, Network, Transport, Udp};
use straightway_packet::{MacAddr, checksum};

const ROUNDS: usize = 21;

/// Frames parsed in one turn: the size of a batch, and enough to hide the cost of calling the turn.
const BATCH: u32 = 64;

type Arm<'a> = (&'a str, Box<dyn FnMut() + 'a>);

/// Prints the median nanoseconds of each contestant.
fn compare(title: &str, arms: Vec<Arm<'_>>) {
    compare_batches(title, 1, arms);
}

/// Prints each contestant's median nanoseconds for one operation. One turn does `batch` operations.
fn compare_batches(title: &str, batch: u32, mut arms: Vec<Arm<'_>>) {
    let times = 200_000 / batch;
    let mut seen = vec![Vec::new(); arms.len()];
    for round in 0..ROUNDS {
        for n in 0..arms.len() {
            let n = if round % 2 == 0 { n } else { arms.len() - 1 - n };
            let act = &mut arms[n].1;
            (0..times / 10).for_each(|_| act());
            let started = Instant::now();
            (0..times).for_each(|_| act());
            seen[n].push(started.elapsed().as_nanos() as f64 / f64::from(times * batch));
        }
    }
    println!("\n### {title}\n\n| contestant | ns | against the first |\n|---|---|---|");
    let medians: Vec<f64> = seen
        .into_iter()
        .map(|mut times| {
            times.sort_by(f64::total_cmp);
            times[times.len() / 2]
        })
        .collect();
    for ((name, _), median) in arms.iter().zip(&medians) {
        println!("| {name} | {median:.1} | {:.2} |", median / medians[0]);
    }
}

fn frames(payload: usize) {
    let payload = vec![7u8; payload];
    let a = [2, 0, 0, 0, 0, 1];
    let b = [2, 0, 0, 0, 0, 2];
    let builder =
        UdpPacketBuilder::new("10.0.0.1:1000".parse().unwrap(), "10.0.0.2:53".parse().unwrap())
            .unwrap()
            .ethernet(MacAddr(a), MacAddr(b));
    let frame = builder.build(&payload).unwrap();
    let theirs = |out: &mut Vec<u8>| {
        PacketBuilder::ethernet2(a, b)
            .ipv4([10, 0, 0, 1], [10, 0, 0, 2], 64)
            .udp(1000, 53)
            .write(out, &payload)
            .unwrap();
    };
    let mut reused = Vec::with_capacity(2000);
    theirs(&mut reused);
    assert_eq!(frame[..16], reused[..16], "the same frame");
    assert_eq!(frame[22..24], reused[22..24], "the same frame");
    assert_eq!(frame[26..], reused[26..], "the same frame");
    let mut ours = BytesMut::with_capacity(2000);
    let mut smol = vec![0; frame.len()];
    let mut pnet = vec![0; frame.len()];
    emit_smoltcp(&mut smol, &payload);
    assert_eq!(frame[26..], smol[26..], "the same frame");
    emit_pnet(&mut pnet, &payload);
    assert_eq!(frame[26..], pnet[26..], "the same frame");
    compare(
        &format!(
            "building UDP over IPv4 over Ethernet, {} bytes of payload, checksums made",
            payload.len()
        ),
        vec![
            (
                "straightway build_into",
                Box::new(|| {
                    ours.clear();
                    builder.build_into(black_box(&payload), &mut ours).unwrap();
                    black_box(&ours);
                }),
            ),
            (
                "smoltcp emit",
                Box::new(|| {
                    emit_smoltcp(&mut smol, black_box(&payload));
                    black_box(&smol);
                }),
            ),
            (
                "pnet setters",
                Box::new(|| {
                    emit_pnet(&mut pnet, black_box(&payload));
                    black_box(&pnet);
                }),
            ),
            (
                "etherparse, reused Vec",
                Box::new(|| {
                    reused.clear();
                    theirs(&mut reused);
                    black_box(&reused);
                }),
            ),
        ],
    );
    parse(&vec![frame.to_vec(); BATCH as usize], (1000, 53, payload.len()));
    compare(
        &format!("the Internet checksum of {} bytes", payload.len()),
        vec![
            (
                "straightway",
                Box::new(|| {
                    black_box(checksum(black_box(&payload)));
                }),
            ),
            (
                "pnet",
                Box::new(|| {
                    black_box(pnet_packet::util::checksum(black_box(&payload), 0));
                }),
            ),
        ],
    );
}

/// The fields read from a frame: ports and length of the payload.
type Read = (u16, u16, usize);

/// One timed turn, which parses each frame of a batch. A macro, so that the parser is inlined into the loop.
macro_rules! turn {
    ($frames:ident, $expected:ident, $parse:ident) => {{
        assert!($frames.iter().all(|frame| $parse(frame) == $expected));
        Box::new(|| {
            for frame in black_box($frames) {
                let (from, to, len) = $parse(frame);
                // One by one: together they would go through memory, which takes longer than parsing.
                (black_box(from), black_box(to), black_box(len));
            }
        })
    }};
}

/// smoltcp and pnet cannot parse whole frames. Here they assume UDP over IPv4, and so do our single views. Our `Frame` and etherparse
/// find out the protocols, and so does smoltcp in a row of its own.
fn parse(frames: &[Vec<u8>], expected: Read) {
    let contestants: Vec<Arm<'_>> = vec![
        ("straightway Frame::parse", turn!(frames, expected, parse_ours)),
        ("smoltcp, types looked at", turn!(frames, expected, parse_smoltcp_typed)),
        ("etherparse SlicedPacket", turn!(frames, expected, parse_etherparse)),
        (
            "etherparse PacketHeaders",
            Box::new(|| {
                for frame in black_box(frames) {
                    black_box(PacketHeaders::from_ethernet_slice(frame).unwrap());
                }
            }),
        ),
        ("told what it is: straightway Ethernet, Ipv4, Udp", turn!(frames, expected, parse_views)),
        ("told what it is: smoltcp", turn!(frames, expected, parse_smoltcp)),
        ("told what it is: pnet", turn!(frames, expected, parse_pnet)),
    ];
    let title = format!(
        "parsing such a frame to ports and payload, {} bytes, each of {BATCH} in a batch",
        expected.2
    );
    compare_batches(&title, BATCH, contestants);
}

#[inline(always)]
fn parse_ours(frame: &[u8]) -> Read {
    let frame = Frame::parse(frame).unwrap();
    let (Network::Ipv4(_), Transport::Udp(udp)) = (frame.network, frame.transport) else {
        unreachable!()
    };
    (udp.source_port(), udp.destination_port(), udp.payload().len())
}

#[inline(always)]
fn parse_views(frame: &[u8]) -> Read {
    let ethernet = Ethernet::parse(frame).unwrap();
    let ip = Ipv4::parse(ethernet.payload()).unwrap();
    let udp = Udp::parse(ip.payload()).unwrap();
    (udp.source_port(), udp.destination_port(), udp.payload().len())
}

#[inline(always)]
fn parse_smoltcp(frame: &[u8]) -> Read {
    use smoltcp::wire::{EthernetFrame, Ipv4Packet, UdpPacket};
    let ethernet = EthernetFrame::new_checked(frame).unwrap();
    let ip = Ipv4Packet::new_checked(ethernet.payload()).unwrap();
    let udp = UdpPacket::new_checked(ip.payload()).unwrap();
    (udp.src_port(), udp.dst_port(), udp.payload().len())
}

#[inline(always)]
fn parse_smoltcp_typed(frame: &[u8]) -> Read {
    use smoltcp::wire::{EthernetFrame, EthernetProtocol, IpProtocol, Ipv4Packet, UdpPacket};
    let ethernet = EthernetFrame::new_checked(frame).unwrap();
    let EthernetProtocol::Ipv4 = ethernet.ethertype() else { unreachable!() };
    let ip = Ipv4Packet::new_checked(ethernet.payload()).unwrap();
    if ip.version() != 4 || ip.more_frags() || ip.frag_offset() != 0 {
        unreachable!()
    }
    let IpProtocol::Udp = ip.next_header() else { unreachable!() };
    let udp = UdpPacket::new_checked(ip.payload()).unwrap();
    (udp.src_port(), udp.dst_port(), udp.payload().len())
}

#[inline(always)]
fn parse_pnet(frame: &[u8]) -> Read {
    let ethernet = pnet_packet::ethernet::EthernetPacket::new(frame).unwrap();
    let ip = pnet_packet::ipv4::Ipv4Packet::new(ethernet.payload()).unwrap();
    let udp = pnet_packet::udp::UdpPacket::new(ip.payload()).unwrap();
    (udp.get_source(), udp.get_destination(), udp.payload().len())
}

#[inline(always)]
fn parse_etherparse(frame: &[u8]) -> Read {
    let packet = SlicedPacket::from_ethernet(frame).unwrap();
    let Some(etherparse::TransportSlice::Udp(udp)) = packet.transport else { unreachable!() };
    (udp.source_port(), udp.destination_port(), udp.payload().len())
}

fn emit_smoltcp(out: &mut [u8], payload: &[u8]) {
    use smoltcp::phy::ChecksumCapabilities;
    use smoltcp::wire::{
        EthernetAddress, EthernetFrame, EthernetProtocol, EthernetRepr, IpProtocol, Ipv4Address,
        Ipv4Packet, Ipv4Repr, UdpPacket, UdpRepr,
    };
    let caps = ChecksumCapabilities::default();
    let from = Ipv4Address::new(10, 0, 0, 1);
    let to = Ipv4Address::new(10, 0, 0, 2);
    let ethernet = EthernetRepr {
        src_addr: EthernetAddress([2, 0, 0, 0, 0, 1]),
        dst_addr: EthernetAddress([2, 0, 0, 0, 0, 2]),
        ethertype: EthernetProtocol::Ipv4,
    };
    let mut frame = EthernetFrame::new_unchecked(out);
    ethernet.emit(&mut frame);
    let ip = Ipv4Repr {
        src_addr: from,
        dst_addr: to,
        next_header: IpProtocol::Udp,
        payload_len: 8 + payload.len(),
        hop_limit: 64,
    };
    let mut packet = Ipv4Packet::new_unchecked(frame.payload_mut());
    ip.emit(&mut packet, &caps);
    let mut udp = UdpPacket::new_unchecked(packet.payload_mut());
    UdpRepr { src_port: 1000, dst_port: 53 }.emit(
        &mut udp,
        &from.into(),
        &to.into(),
        payload.len(),
        |room| room.copy_from_slice(payload),
        &caps,
    );
}

fn emit_pnet(out: &mut [u8], payload: &[u8]) {
    use pnet_packet::ethernet::{EtherTypes, MutableEthernetPacket};
    use pnet_packet::ip::IpNextHeaderProtocols;
    use pnet_packet::ipv4::MutableIpv4Packet;
    use pnet_packet::udp::MutableUdpPacket;
    let from = [10, 0, 0, 1].into();
    let to = [10, 0, 0, 2].into();
    let mut ethernet = MutableEthernetPacket::new(&mut out[..14]).unwrap();
    ethernet.set_destination([2, 0, 0, 0, 0, 2].into());
    ethernet.set_source([2, 0, 0, 0, 0, 1].into());
    ethernet.set_ethertype(EtherTypes::Ipv4);
    let total = out.len() - 14;
    let mut ip = MutableIpv4Packet::new(&mut out[14..34]).unwrap();
    ip.set_version(4);
    ip.set_header_length(5);
    ip.set_total_length(total as u16);
    ip.set_ttl(64);
    ip.set_next_level_protocol(IpNextHeaderProtocols::Udp);
    ip.set_source(from);
    ip.set_destination(to);
    let sum = pnet_packet::ipv4::checksum(&ip.to_immutable());
    ip.set_checksum(sum);
    let mut udp = MutableUdpPacket::new(&mut out[34..]).unwrap();
    udp.set_source(1000);
    udp.set_destination(53);
    udp.set_length((8 + payload.len()) as u16);
    udp.set_payload(payload);
    udp.set_checksum(0);
    let sum = pnet_packet::udp::ipv4_checksum(&udp.to_immutable(), &from, &to);
    udp.set_checksum(sum);
}

fn main() {
    frames(22);
    frames(1472);
}
