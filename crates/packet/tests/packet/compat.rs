//! The names and signatures of the module `compat`.
use std::net::UdpSocket;
use std::sync::Arc;
use std::time::Duration;

use straightway_buffer::{BufferPool, Exhaustion, PoolConfig};
use straightway_packet::PacketError;
use straightway_packet::batch::{Offload, ReceiveOptions};
use straightway_packet::compat::buffer_pool::{get_buffer, return_buffer};
use straightway_packet::compat::{
    BatchReceiver, Control, Data, Heartbeat, MacAddr, Message, PacketType, ReceivedPacket,
    ReplyType, TcpPacketBuilder, ToDownstream, ToUpstream, UdpPacketBuilder,
};

const NEAR: MacAddr = MacAddr([2; 6]);
const FAR: MacAddr = MacAddr([4; 6]);
const HEARTBEAT: Heartbeat = Heartbeat { duration_ms: 1000, id: 7, hops: 1, source: NEAR };
const SOON: Duration = Duration::from_mins(1);

#[test]
fn a_message_converts_into_both_forms_and_into_replies() {
    let from = NEAR;
    let to = FAR;
    let packet_type = PacketType::Control(Control::Heartbeat(HEARTBEAT));
    let message = Message::new(from, to, packet_type);
    let nested: Vec<Vec<u8>> = (&message).into();
    let flat: Vec<u8> = (&message).into();
    assert_eq!(nested.iter().flat_map(|part| part.iter()).copied().collect::<Vec<u8>>(), flat);
    let replies = [
        ReplyType::Wire(nested.clone()),
        ReplyType::Tap(nested),
        ReplyType::WireFlat(flat.clone()),
        ReplyType::TapFlat(flat),
    ];
    assert_eq!(replies.map(|reply| reply.with_slices(|slices| slices.len())), [8, 8, 1, 1]);
}

#[test]
fn each_part_of_a_message_converts_into_the_end_of_its_bytes() {
    let reply = HEARTBEAT.reply(FAR);
    let up = ToUpstream { origin: NEAR, payload: b"up" };
    let down = ToDownstream { origin: NEAR, destination: FAR, payload: b"down" };
    let bodies: [(PacketType<'_>, Vec<u8>); 4] = [
        (PacketType::Control(Control::Heartbeat(HEARTBEAT)), (&HEARTBEAT).into()),
        (PacketType::Control(Control::HeartbeatReply(reply)), (&reply).into()),
        (PacketType::Data(Data::ToUpstream(up)), (&up).into()),
        (PacketType::Data(Data::ToDownstream(down)), (&down).into()),
    ];
    for (packet_type, body) in bodies {
        let whole: Vec<u8> = (&Message::new(NEAR, FAR, packet_type)).into();
        let from_subtype: Vec<u8> = match &packet_type {
            PacketType::Control(control) => control.into(),
            PacketType::Data(data) => data.into(),
        };
        assert_eq!(Vec::from(&packet_type), whole[14..]);
        assert_eq!((&from_subtype[..], &body[..]), (&whole[15..], &whole[16..]));
    }
}

#[test]
fn builders_write_into_a_buffer_of_the_threads_pool() {
    let [from, to] = ["10.0.0.1:1", "10.0.0.2:2"].map(|address| address.parse().unwrap());
    let tcp = TcpPacketBuilder::new(from, to).unwrap();
    let udp = UdpPacketBuilder::new(from, to).unwrap();
    let mut buf = get_buffer(100);
    tcp.build_into(b"a", &mut buf).unwrap();
    udp.build_into(b"b", &mut buf).unwrap();
    assert_eq!(buf, [tcp.build(b"a").unwrap(), udp.build(b"b").unwrap()].concat());
    return_buffer(buf);
}

/// A receiver, and a socket that is connected to it.
fn pair(options: ReceiveOptions) -> (BatchReceiver, UdpSocket) {
    let [receiving, sending] = [(); 2].map(|()| UdpSocket::bind("127.0.0.1:0").unwrap());
    sending.connect(receiving.local_addr().unwrap()).unwrap();
    (BatchReceiver::new(Arc::new(receiving), options).unwrap(), sending)
}

#[test]
fn recv_batch_returns_packets_in_order_and_recycles_their_buffers() {
    for offload in [Offload::NoSegmentation, Offload::Portable] {
        let options = ReceiveOptions { mtu: 100, batch: 4, offload, ..ReceiveOptions::default() };
        let (mut receiver, sender) = pair(options);
        assert_eq!(receiver.recv_batch(Duration::ZERO).unwrap(), []);
        for _ in 0..5 {
            for payload in [&[0][..], &[1; 1400], &[2]] {
                sender.send(payload).unwrap();
            }
            let mut packets: Vec<ReceivedPacket> = Vec::new();
            while packets.len() < 3 {
                packets.extend(receiver.recv_batch(SOON).unwrap());
            }
            let seen: Vec<_> =
                packets.iter().map(|packet| (packet.data[0], packet.truncated)).collect();
            assert_eq!(seen, [(0, false), (1, true), (2, false)]);
            assert!(packets.iter().all(|packet| packet.from == sender.local_addr().unwrap()));
            assert_eq!(packets[1].clone().data.as_ptr(), packets[1].data.as_ptr());
        }
        assert_eq!(receiver.pool().stats().allocations, 4 + 3);
    }
}

#[test]
fn recv_batch_loses_nothing_when_its_pool_is_exhausted() {
    // Four buffers for the receiver, and one for the caller.
    let limited = PoolConfig { exhaustion: Exhaustion::Fail, ..PoolConfig::tiered() };
    let config = PoolConfig { max_bytes: 5 * 4096, ..limited };
    let pool = Some(BufferPool::new(config).unwrap());
    let options = ReceiveOptions {
        mtu: 100,
        batch: 4,
        offload: Offload::Portable,
        socket_buffer: None,
        pool,
    };
    let (mut receiver, sender) = pair(options);
    for n in 0..4 {
        sender.send(&[n]).unwrap();
    }
    for n in 0..4 {
        let held = receiver.recv_batch(SOON).unwrap();
        assert_eq!((held.len(), held[0].data[0]), (1, n));
        if n < 3 {
            assert!(matches!(receiver.recv_batch(SOON), Err(PacketError::Buffer(_))));
        }
    }
}
