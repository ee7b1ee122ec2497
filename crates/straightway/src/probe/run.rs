//! Sends probes and measures their answers.
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use straightway_buffer::{BufferPool, PoolConfig, SharedPacket};
use straightway_packet::MacAddr;
use straightway_packet::batch::{
    BatchReceiver, BatchSender, Pacer, ReceiveOptions, SendOptions, never_fragment,
};
use straightway_packet::overlay::{Control, Heartbeat, Message, PacketType};

use super::socket::{MIN_PROBE, ProbeError, bind};
use super::tally::{RoundTrips, Tally};

/// The settings for measuring a UDP path with probe packets.
#[derive(Debug, Clone)]
pub struct Options {
    /// Lengths of the probes, in bytes of UDP payload.
    pub sizes: Vec<usize>,
    /// Number of probes to send for each size.
    pub count: u32,
    /// The send rate, in probes per second.
    pub rate: u64,
    /// The duration of the throughput test for each size, in which probes are sent as fast as replies arrive.
    pub flood: Duration,
    /// The timeout for a probe's reply.
    pub timeout: Duration,
    /// Timeout for an answer during path MTU discovery, where many probes get none.
    pub mtu_timeout: Duration,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            sizes: vec![64, 512, 1200, 1472, 4096, 16_384, 65_507],
            count: 100,
            rate: 1000,
            flood: Duration::from_millis(300),
            timeout: Duration::from_secs(1),
            mtu_timeout: Duration::from_millis(150),
        }
    }
}

/// The results of measuring a UDP path, for all probe sizes.
#[derive(Debug, Clone, Default)]
pub struct Report {
    /// The results for each size of probe.
    pub sizes: Vec<SizeReport>,
    /// The path MTU in bytes, including the IP header, or `None` if it could not be determined.
    pub path_mtu: Option<usize>,
}

/// The loss, latency and throughput measured with probes of one size.
#[derive(Debug, Clone)]
pub struct SizeReport {
    /// Bytes of UDP payload.
    pub size: usize,
    /// The loss and latency results of the probes sent at a fixed rate.
    pub tally: Tally,
    /// Replies per second during the throughput test.
    pub pps: f64,
    /// The throughput in UDP payload bytes per second, counting only answered probes: `pps * size`.
    pub bytes_per_second: f64,
}

impl Report {
    /// Returns the round-trip times of all probe sizes combined.
    pub fn round_trips(&self) -> RoundTrips {
        let times_ns =
            self.sizes.iter().flat_map(|size| size.tally.round_trips().sorted_ns().to_vec());
        RoundTrips::new(times_ns.collect())
    }

    /// Sums a `counter`, such as [`Tally::lost`], over all probe sizes.
    pub fn total(&self, counter: impl Fn(&Tally) -> u64) -> u64 {
        self.sizes.iter().map(|size| counter(&size.tally)).sum()
    }
}

/// Maximum number of probes in flight during the throughput test.
const MAX_IN_FLIGHT: u64 = 64;
/// If the throughput test gets no reply for this long, the probes in flight count as lost.
const STALL_TIMEOUT: Duration = Duration::from_millis(100);
/// The combined size of the IP and UDP headers, for IPv4 and for IPv6.
const IP_UDP_HEADER_BYTES: [usize; 2] = [28, 48];

/// Measures the path to `target`. Calls `on_progress` with the current step and its progress.
///
/// # Errors
/// [`ProbeError`].
pub fn probe(
    target: SocketAddr,
    options: &Options,
    mut on_progress: impl FnMut(&str),
) -> Result<Report, ProbeError> {
    // An IPv4-mapped IPv6 address uses IPv4's headers and rules on the wire.
    let target = match target.ip().to_canonical() {
        v4 @ IpAddr::V4(_) => SocketAddr::new(v4, target.port()),
        IpAddr::V6(_) => target,
    };
    let mut prober = Prober::new(target)?;
    on_progress("looking for the listener");
    prober.check_reachable(options.timeout)?;
    let mut report = Report {
        path_mtu: prober.discover_path_mtu(options.mtu_timeout, &mut on_progress)?,
        ..Report::default()
    };
    for &size in &options.sizes {
        let size = size.clamp(MIN_PROBE, 65_507);
        let tally = prober.send_paced(size, options, &mut on_progress)?;
        on_progress(&format!("{size} bytes: as fast as answers come"));
        let pps = prober.measure_throughput(size, options.flood)?;
        report.sizes.push(SizeReport { size, tally, pps, bytes_per_second: pps * size as f64 });
    }
    Ok(report)
}

struct Prober {
    target: SocketAddr,
    sender: BatchSender<SharedPacket>,
    receiver: BatchReceiver,
    pool: BufferPool,
    /// A random ID that is sent in each probe and echoed in its reply, so that replies to other runs can be ignored.
    session: MacAddr,
    next_id: u32,
    started: Instant,
}

impl Prober {
    fn new(target: SocketAddr) -> Result<Self, ProbeError> {
        let wildcard_address: SocketAddr =
            if target.is_ipv4() { ([0, 0, 0, 0], 0).into() } else { ([0u16; 8], 0).into() };
        let socket = Arc::new(bind(wildcard_address)?);
        let pool = BufferPool::new(PoolConfig { name: "probe", ..PoolConfig::packets() })?;
        let sender = BatchSender::new(socket.clone(), SendOptions::default())?;
        let options = ReceiveOptions {
            socket_buffer: Some(8 << 20),
            pool: Some(pool.clone()),
            ..ReceiveOptions::default()
        };
        let receiver = BatchReceiver::new(socket, options)?;
        let mut session = [0; 6];
        // Ignore a failure. Without a random session ID, the worst case is that replies to another run are counted.
        let _random = getrandom::fill(&mut session);
        let session = MacAddr(session);
        Ok(Self { target, sender, receiver, pool, session, next_id: 0, started: Instant::now() })
    }

    fn now_ns(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_nanos()).unwrap_or(u64::MAX)
    }

    /// Queues a probe of `size` bytes. If the send queue is full, the probe is dropped but still consumes a sequence number, so it counts
    /// as lost.
    fn queue(&mut self, size: usize) -> Result<(), ProbeError> {
        let duration_ms = self.started.elapsed().as_millis();
        let heartbeat = Heartbeat { duration_ms, id: self.next_id, hops: 0, source: self.session };
        let packet = PacketType::Control(Control::Heartbeat(heartbeat));
        let mut buffer = self.pool.acquire(size)?;
        Message::new(self.session, MacAddr::BROADCAST, packet)
            .write_to(buffer.as_mut_capacity())?;
        // The bytes after the message are padding; a pooled buffer may hold anything there.
        buffer.set_len(size)?;
        drop(self.sender.push(self.target, buffer.share()));
        self.next_id = self.next_id.wrapping_add(1);
        Ok(())
    }

    /// Waits up to `timeout` for one batch of replies. Calls `on_reply` with each reply's sequence number and arrival time in nanoseconds.
    fn receive_replies(
        &mut self,
        timeout: Duration,
        mut on_reply: impl FnMut(u32, u64),
    ) -> Result<(), ProbeError> {
        self.receiver.receive(timeout)?;
        let now = self.now_ns();
        for datagram in self.receiver.datagrams() {
            if let Ok(PacketType::Control(Control::HeartbeatReply(reply))) =
                Message::parse(datagram.bytes).map(|message| message.packet)
                && reply.heartbeat.source == self.session
            {
                on_reply(reply.heartbeat.id, now);
            }
        }
        Ok(())
    }

    /// Checks that a listener answers, with up to three probes.
    fn check_reachable(&mut self, timeout: Duration) -> Result<(), ProbeError> {
        const TRIES: u64 = 3;
        for _ in 0..TRIES {
            if self.probe_once(MIN_PROBE, timeout)? {
                return Ok(());
            }
        }
        Err(ProbeError::Silent { target: self.target, sent: TRIES })
    }

    /// Sends one probe of `size` bytes, and returns whether its reply arrives within `timeout`.
    fn probe_once(&mut self, size: usize, timeout: Duration) -> Result<bool, ProbeError> {
        let probe_id = self.next_id;
        self.queue(size)?;
        self.sender.flush(timeout)?;
        if !self.sender.take_refused().is_empty() {
            return Ok(false);
        }
        let deadline = Instant::now() + timeout;
        let mut has_reply = false;
        while !has_reply && Instant::now() < deadline {
            let remaining = deadline.saturating_duration_since(Instant::now());
            self.receive_replies(remaining, |id, _| has_reply |= id == probe_id)?;
        }
        Ok(has_reply)
    }

    /// Finds the path MTU by binary search.
    fn discover_path_mtu(
        &mut self,
        timeout: Duration,
        on_progress: &mut impl FnMut(&str),
    ) -> Result<Option<usize>, ProbeError> {
        const TRIES: usize = 2;
        let mut mtu_prober = Self::new(self.target)?;
        if never_fragment(mtu_prober.sender.socket()).is_err() {
            return Ok(None);
        }
        let header_bytes = IP_UDP_HEADER_BYTES[usize::from(self.target.is_ipv6())];
        let mut largest_passed = MIN_PROBE;
        let mut smallest_failed = 65_508;
        while largest_passed + 1 < smallest_failed {
            // Try the most common MTU first, then bisect.
            let size = match (largest_passed, smallest_failed) {
                (MIN_PROBE, 65_508) => 1500 - header_bytes,
                (largest_passed, 65_508) if largest_passed == 1500 - header_bytes => {
                    largest_passed + 1
                }
                _ => usize::midpoint(largest_passed, smallest_failed),
            };
            on_progress(&format!(
                "path MTU: {} to {} bytes",
                largest_passed + header_bytes,
                smallest_failed + header_bytes - 1
            ));
            let mut has_reply = false;
            for _ in 0..TRIES {
                has_reply = has_reply || mtu_prober.probe_once(size, timeout)?;
            }
            if has_reply { largest_passed = size } else { smallest_failed = size }
        }
        Ok((largest_passed > MIN_PROBE).then_some(largest_passed + header_bytes))
    }

    /// Sends a series of probes at an even pace, and tallies the answers.
    fn send_paced(
        &mut self,
        size: usize,
        options: &Options,
        on_progress: &mut impl FnMut(&str),
    ) -> Result<Tally, ProbeError> {
        let mut tally = Tally::starting_at(self.next_id);
        let mut pacer = Pacer::new(options.rate, 1);
        let mut last_sent_at = Instant::now();
        loop {
            let all_sent = tally.sent_count() >= u64::from(options.count);
            if all_sent && (tally.lost() == 0 || last_sent_at.elapsed() >= options.timeout) {
                return Ok(tally);
            }
            let now = self.started.elapsed();
            if !all_sent && pacer.take(now, 1) == 1 {
                tally.sent(self.now_ns());
                last_sent_at = Instant::now();
                self.queue(size)?;
                self.sender.try_flush()?;
                // Discard probes that the socket refused. They never get a reply, so they count as lost.
                drop(self.sender.take_refused());
            }
            let wait = if all_sent { options.timeout } else { pacer.wait(self.started.elapsed()) };
            self.receive_replies(wait.min(Duration::from_millis(50)), |id, received_ns| {
                tally.answered(id, received_ns);
            })?;
            on_progress(&format!(
                "{size} bytes: {} of {} answered",
                tally.received(),
                tally.sent_count()
            ));
        }
    }

    /// Keeps [`MAX_IN_FLIGHT`] probes in flight for `duration`, and returns the answers per second.
    fn measure_throughput(&mut self, size: usize, duration: Duration) -> Result<f64, ProbeError> {
        let started = Instant::now();
        // Count replies with a `Tally`, because it ignores duplicates and replies to probes that were never sent.
        let mut tally = Tally::starting_at(self.next_id);
        let mut abandoned_probes = 0;
        let mut last_reply_at = Instant::now();
        while started.elapsed() < duration {
            while tally.lost().saturating_sub(abandoned_probes) < MAX_IN_FLIGHT {
                tally.sent(self.now_ns());
                self.queue(size)?;
            }
            self.sender.try_flush()?;
            drop(self.sender.take_refused());
            let received_before = tally.received();
            self.receive_replies(Duration::from_millis(5), |id, received_ns| {
                tally.answered(id, received_ns);
            })?;
            if tally.received() > received_before {
                last_reply_at = Instant::now();
            } else if last_reply_at.elapsed() > STALL_TIMEOUT {
                abandoned_probes = tally.lost();
                last_reply_at = Instant::now();
            }
        }
        Ok(tally.received() as f64 / started.elapsed().as_secs_f64())
    }
}
