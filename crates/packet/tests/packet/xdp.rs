//! AF_XDP sockets on a cable between two network namespaces.
#![cfg(all(target_os = "linux", feature = "xdp"))]
use std::net::UdpSocket;
use std::time::{Duration, Instant};

use straightway_packet::build::UdpPacketBuilder;
use straightway_packet::view::{Frame, Transport};
use straightway_packet::xdp::{MAX_FRAME, XdpSocket};
use straightway_packet::{MacAddr, PacketError};

use crate::netns::{Pair, run};

/// A timeout that is long enough on a busy machine.
const SOON: Duration = Duration::from_mins(1);
const US: MacAddr = MacAddr([2, 0, 0, 0, 0, 0x77]);

#[test]
fn frames_go_past_the_stack_both_ways() {
    let Some(pair) = Pair::new("xdp") else { return };
    let missing = XdpSocket::open("nowhere0", 0, 64).expect_err("no such interface");
    assert!(missing.to_string().contains("no such interface"), "{missing}");
    assert!(matches!(XdpSocket::open("lo", 0, 63), Err(PacketError::BadField { .. })));
    let mut sender = pair.within(0, || XdpSocket::open("wire0", 0, 64)).expect("opened as root");
    let mut receiver = pair.within(1, || XdpSocket::open("wire0", 0, 64)).expect("opened as root");
    let builder =
        UdpPacketBuilder::new("10.77.0.1:1".parse().unwrap(), "10.77.0.2:2".parse().unwrap());
    let builder = builder.unwrap().ethernet(US, MacAddr::BROADCAST);
    let frame = |n: u16| builder.build(&[&n.to_be_bytes()[..], &[7; 1400]].concat()).unwrap();
    let mut sent = 0;
    let mut seen = Vec::new();
    let deadline = Instant::now() + SOON;
    while seen.len() < 500 && Instant::now() < deadline {
        // Send the next batch only after the previous one has arrived, to leave ring slots for the kernel's own frames.
        if sent < 500 && usize::from(sent) == seen.len() {
            let frames: Vec<_> = (sent..(sent + 32).min(500)).map(frame).collect();
            sent += u16::try_from(sender.send(frames.iter().map(Vec::as_slice)).unwrap()).unwrap();
        }
        sender.flush().unwrap();
        receiver
            .receive(Duration::from_millis(10), |bytes| {
                // The kernel's own frames of the cable come too.
                if let Ok(Transport::Udp(udp)) = Frame::parse(bytes).map(|frame| frame.transport)
                    && udp.destination_port() == 2
                {
                    assert_eq!(udp.payload()[2..], [7; 1400]);
                    seen.push(u16::from_be_bytes([udp.payload()[0], udp.payload()[1]]));
                }
            })
            .unwrap();
    }
    assert_eq!(seen, (0..500).collect::<Vec<_>>());
    while sender.flush().unwrap() > 0 {
        assert!(Instant::now() < deadline, "every frame comes back from the kernel");
    }
    assert!(matches!(sender.send([&[0; 3000][..]]), Err(PacketError::TooLong { .. })));
    let short = frame(0);
    assert_eq!(
        sender.send([&short, &[0; 3000][..]]).unwrap(),
        1,
        "frames before the oversized one are counted"
    );
    // After the socket is closed, the kernel's stack gets the queue back.
    drop((sender, receiver));
    let [from, to] = [1, 2].map(|host| format!("10.77.0.{host}:7000"));
    let sender = pair.within(0, || UdpSocket::bind(from)).unwrap();
    let receiver = pair.within(1, || UdpSocket::bind(&to)).unwrap();
    receiver.set_read_timeout(Some(Duration::from_millis(100))).unwrap();
    // Send repeatedly, because the first datagrams may be lost during address resolution.
    while receiver.recv(&mut [0; 1]).is_err() {
        assert!(Instant::now() < deadline, "it arrives");
        sender.send_to(&[1], &to).unwrap();
    }
}

#[test]
fn the_longest_frames_arrive_and_longer_ones_are_counted() {
    let Some(pair) = Pair::new("long") else { return };
    for name in &pair.names {
        run(&format!("ip -n {name} link set wire0 mtu 4000"));
    }
    let mut sender = pair.within(0, || XdpSocket::open("wire0", 0, 64)).expect("opened as root");
    let mut receiver = pair.within(1, || XdpSocket::open("wire0", 0, 64)).expect("opened as root");
    let deadline = Instant::now() + SOON;
    let ours = |len: usize| [&[0xff; 6][..], &US.0, &[0x88, 0xb5], &vec![7; len - 14]].concat();
    // The kernel keeps 256 bytes of each frame's room to itself.
    let frames = [MAX_FRAME - 256, MAX_FRAME - 255, MAX_FRAME].map(ours);
    assert_eq!(sender.send(frames.iter().map(Vec::as_slice)).unwrap(), frames.len());
    let mut seen = Vec::new();
    while seen.len() < frames.len() && Instant::now() < deadline {
        sender.flush().unwrap();
        let take = |bytes: &[u8]| seen.extend((bytes[6..12] == US.0).then(|| bytes.to_vec()));
        receiver.receive(Duration::from_millis(10), take).unwrap();
    }
    assert!(seen == frames, "{:?}", seen.iter().map(Vec::len).collect::<Vec<_>>());

    // Use the broadcast address, which needs no address resolution.
    let before = receiver.dropped().unwrap();
    let socket = pair.within(0, || UdpSocket::bind("10.77.0.1:0")).unwrap();
    socket.set_broadcast(true).unwrap();
    socket.send_to(&[0; 3900], "10.77.0.255:9").unwrap();
    while receiver.dropped().unwrap() == before {
        assert!(Instant::now() < deadline, "it is counted");
        receiver.receive(Duration::from_millis(10), |_| {}).unwrap();
    }
}
