//! Builds Ethernet frames in pooled buffers, sends them as one batch over loopback, and parses them where they were received.
//! `cargo run -p straightway-packet --example datagrams`
use std::error::Error;
use std::net::UdpSocket;
use std::sync::Arc;
use std::time::Duration;

use straightway_buffer::{BufferPool, PoolConfig};
use straightway_packet::MacAddr;
use straightway_packet::batch::{BatchReceiver, BatchSender, ReceiveOptions, SendOptions};
use straightway_packet::build::UdpPacketBuilder;
use straightway_packet::view::{Frame, Transport};

const FRAMES: u8 = 8;
const PATIENCE: Duration = Duration::from_secs(5);

fn main() -> Result<(), Box<dyn Error>> {
    let bind = || UdpSocket::bind("127.0.0.1:0").map(Arc::new);
    let mut receiver = BatchReceiver::new(bind()?, ReceiveOptions::default())?;
    let mut sender = BatchSender::new(bind()?, SendOptions::default())?;
    let destination = receiver.socket().local_addr()?;

    let pool = BufferPool::new(PoolConfig::tiered())?;
    let builder = UdpPacketBuilder::new("10.0.0.1:1000".parse()?, "10.0.0.2:53".parse()?)?
        .ethernet(MacAddr([2; 6]), MacAddr([4; 6]));
    for number in 0..FRAMES {
        let payload = [number; 1000];
        let mut buffer = pool.acquire(builder.size(payload.len()))?;
        builder.build_into(&payload, &mut buffer)?;
        sender.push(destination, buffer.freeze()).map_err(|_| "the queue is full")?;
    }
    let sent = sender.flush(PATIENCE)?;
    println!("sent {} frames", sent.datagrams);

    let mut received = 0;
    while received < sent.datagrams {
        if receiver.receive(PATIENCE)? == 0 {
            return Err("a datagram was lost".into());
        }
        for datagram in receiver.datagrams() {
            let frame = Frame::parse(datagram.bytes)?;
            frame.verify_checksums()?;
            if let Transport::Udp(udp) = frame.transport {
                println!("{} bytes for port {}", udp.payload().len(), udp.destination_port());
            }
            received += 1;
        }
    }
    println!("{} buffers are back in the pool", pool.stats().returns);
    Ok(())
}
