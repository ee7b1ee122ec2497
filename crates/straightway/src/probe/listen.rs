//! The listener that answers probes.
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use straightway_buffer::{Arena, BufferPool, PoolConfig, SharedPacket};
use straightway_packet::batch::{BatchReceiver, BatchSender, ReceiveOptions, SendOptions};
use straightway_packet::overlay::{Control, Message, PacketType};

use super::socket::{MIN_PROBE, ProbeError, bind};

/// Interval between checks of the stop flag.
const STOP_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Answers probes until `stop` is set. Calls `on_ready` with the address once it listens.
///
/// # Errors
/// [`ProbeError::Bind`], [`ProbeError::Packet`].
pub fn listen(
    address: SocketAddr,
    stop: &AtomicBool,
    on_ready: impl FnOnce(SocketAddr),
) -> Result<(), ProbeError> {
    let socket = bind(address)?;
    on_ready(socket.local_addr().map_err(|source| ProbeError::Bind { address, source })?);
    reply_to_probes(Arc::new(socket), stop)
}

fn reply_to_probes(socket: Arc<UdpSocket>, stop: &AtomicBool) -> Result<(), ProbeError> {
    let pool = BufferPool::new(PoolConfig { name: "probe", ..PoolConfig::packets() })?;
    let mut sender = BatchSender::<SharedPacket>::new(socket.clone(), SendOptions::default())?;
    let options = ReceiveOptions {
        // A probe may be as long as a datagram can be.
        mtu: 64 << 10,
        socket_buffer: Some(8 << 20),
        pool: Some(pool.clone()),
        ..ReceiveOptions::default()
    };
    let mut receiver = BatchReceiver::new(socket, options)?;
    let mut reply_addresses = Vec::new();
    while !stop.load(Ordering::Relaxed) {
        receiver.receive(STOP_CHECK_INTERVAL)?;
        let probes = || receiver.datagrams().filter(|probe| probe.bytes.len() >= MIN_PROBE);
        // Use one buffer for all replies in this batch.
        let mut replies = Arena::new(pool.acquire(probes().count() * MIN_PROBE)?);
        reply_addresses.clear();
        for probe in probes() {
            let Ok(Message { from, to, packet }) = Message::parse(probe.bytes) else { continue };
            let PacketType::Control(Control::Heartbeat(heartbeat)) = packet else { continue };
            let reply = PacketType::Control(Control::HeartbeatReply(heartbeat.reply(to)));
            replies.push_with(|buffer| Message::new(to, from, reply).write_to(buffer))?;
            reply_addresses.push(probe.from);
        }
        for (to, reply_packet) in reply_addresses.iter().zip(replies.finish().iter()) {
            if let Err(reply_packet) = sender.push(*to, reply_packet) {
                sender.try_flush()?;
                // If the queue is still full after the flush, drop the reply, as a congested network would.
                drop(sender.push(*to, reply_packet));
            }
        }
        sender.try_flush()?;
        // Discard the replies that the socket refused, because each keeps its whole batch's buffer alive.
        drop(sender.take_refused());
    }
    Ok(())
}
