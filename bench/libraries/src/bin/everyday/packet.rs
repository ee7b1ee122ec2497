//! A SYN to each new address, with a new builder each time, beside smoltcp.
use std::hint::black_box;
use std::net::{Ipv4Addr, SocketAddr};

use bench_libraries::{compare, print_row};
use smoltcp::phy::ChecksumCapabilities;
use smoltcp::wire::{
    EthernetAddress, EthernetFrame, EthernetProtocol, EthernetRepr, IpProtocol, Ipv4Packet,
    Ipv4Repr, TcpControl, TcpPacket, TcpRepr, TcpSeqNumber,
};
use straightway_packet::MacAddr;
use straightway_packet::build::TcpPacketBuilder;
use straightway_packet::view::TcpFlags;

const SOURCE: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 1);
const NEAR: [u8; 6] = [2; 6];
const FAR: [u8; 6] = [4; 6];

type Frame = [u8; 128];

fn ours(to: Ipv4Addr, sequence: u32, out: &mut Frame) -> usize {
    TcpPacketBuilder::new(SocketAddr::from((SOURCE, 40_000)), SocketAddr::from((to, 443)))
        .expect("one version of IP")
        .ethernet(MacAddr(NEAR), MacAddr(FAR))
        .sequence(sequence)
        .flags(TcpFlags::SYN)
        .maximum_segment_size(1460)
        .expect("fits")
        .write_to(&[], out)
        .expect("fits")
}

fn smoltcp(to: Ipv4Addr, sequence: u32, out: &mut Frame) -> usize {
    let tcp = TcpRepr {
        src_port: 40_000,
        dst_port: 443,
        control: TcpControl::Syn,
        seq_number: TcpSeqNumber(sequence.cast_signed()),
        ack_number: None,
        window_len: u16::MAX,
        window_scale: None,
        max_seg_size: Some(1460),
        sack_permitted: false,
        sack_ranges: [None; 3],
        timestamp: None,
        payload: &[],
    };
    let ip = Ipv4Repr {
        src_addr: SOURCE,
        dst_addr: to,
        next_header: IpProtocol::Tcp,
        payload_len: tcp.buffer_len(),
        hop_limit: 64,
    };
    let link = EthernetRepr {
        src_addr: EthernetAddress(NEAR),
        dst_addr: EthernetAddress(FAR),
        ethertype: EthernetProtocol::Ipv4,
    };
    let len = link.buffer_len() + ip.buffer_len() + tcp.buffer_len();
    let checksums = ChecksumCapabilities::default();
    let mut frame = EthernetFrame::new_unchecked(&mut out[..len]);
    link.emit(&mut frame);
    let mut packet = Ipv4Packet::new_unchecked(frame.payload_mut());
    ip.emit(&mut packet, &checksums);
    let mut segment = TcpPacket::new_unchecked(packet.payload_mut());
    tcp.emit(&mut segment, &SOURCE.into(), &to.into(), &checksums);
    len
}

fn scan(build: impl Fn(Ipv4Addr, u32, &mut Frame) -> usize) -> impl FnMut(u32) {
    move |calls| {
        let mut out = [0; _];
        for number in 0..calls {
            let len = build(black_box(number).into(), black_box(number), &mut out);
            black_box(&out[..len]);
        }
    }
}

pub fn run() {
    let mut frames = [[0; _]; 2];
    let to = Ipv4Addr::new(10, 1, 2, 3);
    assert_eq!(ours(to, 7, &mut frames[0]), smoltcp(to, 7, &mut frames[1]));
    assert_eq!(frames[0], frames[1]);
    print_row("a SYN to each new address", "smoltcp", compare(scan(ours), scan(smoltcp)));
}
