//! Counters of messages: relaxed atomics, read as one snapshot.
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::limits::LARGE_MESSAGE_THRESHOLD;
use crate::parser::ParserStats;

/// The upper bounds of the payload size histogram's buckets, in bytes. An extra bucket counts larger payloads.
pub const SIZE_BOUNDS: [usize; 8] =
    [64, 512, 4 << 10, 16 << 10, LARGE_MESSAGE_THRESHOLD, 256 << 10, 1 << 20, 16 << 20];
/// The upper bounds of the processing time histogram's buckets, in microseconds. An extra bucket counts longer times.
pub const LATENCY_BOUNDS_US: [u64; 11] =
    [3, 10, 30, 100, 300, 1000, 3000, 10_000, 30_000, 100_000, 1_000_000];

/// Message counters, which may be shared by several connections.
#[derive(Debug, Default)]
pub struct WireMetrics {
    sent: DirectionCounters,
    received: DirectionCounters,
    frames: AtomicU64,
    sliced: AtomicU64,
    gathered: AtomicU64,
    gathered_bytes: AtomicU64,
    dropped: AtomicU64,
    refused: AtomicU64,
    latency: [AtomicU64; LATENCY_BOUNDS_US.len() + 1],
    latency_us: AtomicU64,
}

#[derive(Debug, Default)]
struct DirectionCounters {
    bytes: AtomicU64,
    streamed: AtomicU64,
    sizes: [AtomicU64; SIZE_BOUNDS.len() + 1],
}

/// A snapshot of the counters for either sent or received messages.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DirectionSnapshot {
    /// Number of messages transferred as a single frame.
    pub direct: u64,
    /// Number of messages transferred in chunks.
    pub streamed: u64,
    /// Total payload bytes of all messages.
    pub bytes: u64,
    /// Histogram of payload lengths, by [`SIZE_BOUNDS`].
    pub sizes: [u64; SIZE_BOUNDS.len() + 1],
}

impl DirectionSnapshot {
    /// Number of messages, chunked or not.
    pub fn messages(&self) -> u64 {
        self.direct + self.streamed
    }

    /// Returns the fraction of messages that were transferred in chunks, from 0 to 1.
    pub fn streaming_ratio(&self) -> f64 {
        match self.messages() {
            0 => 0.0,
            all => self.streamed as f64 / all as f64,
        }
    }
}

/// A snapshot of all counters in [`WireMetrics`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct WireSnapshot {
    /// Sent messages.
    pub sent: DirectionSnapshot,
    /// Received messages.
    pub received: DirectionSnapshot,
    /// Frames read, including parts of chunked messages.
    pub frames: u64,
    /// Payloads that are slices of the received buffer. Each saves an allocation and a copy.
    pub allocations_avoided: u64,
    /// Number of payloads and chunks that had to be copied for reassembly.
    pub gathered: u64,
    /// Bytes copied to reassemble payloads and chunks that arrived in pieces.
    pub gathered_bytes: u64,
    /// Number of messages dropped because they could not be queued.
    pub dropped: u64,
    /// Messages refused because of their contents.
    pub refused: u64,
    /// Histogram of processing times, by [`LATENCY_BOUNDS_US`].
    pub latency: [u64; LATENCY_BOUNDS_US.len() + 1],
    /// Sum of the processing times, in microseconds.
    pub latency_us: u64,
}

impl WireMetrics {
    /// Counts a sent message with a payload of `len` bytes. `streamed` is true if the message was sent in chunks.
    #[inline]
    pub fn sent(&self, len: usize, streamed: bool) {
        self.sent.count(len);
        add(&self.sent.streamed, streamed.into());
    }

    /// Counts a received message with a payload of `len` bytes, whether or not it was chunked.
    #[inline]
    pub fn received(&self, len: usize) {
        self.received.count(len);
    }

    /// Adds the difference between two snapshots of a parser's statistics (`now - before`) to the counters.
    pub fn parsed(&self, before: &ParserStats, now: &ParserStats) {
        let more = u64::saturating_sub;
        add(&self.frames, more(now.frames, before.frames));
        add(&self.sliced, more(now.sliced, before.sliced));
        add(&self.gathered, more(now.gathered, before.gathered));
        add(&self.gathered_bytes, more(now.gathered_bytes, before.gathered_bytes));
        add(&self.received.streamed, more(now.streamed, before.streamed));
    }

    /// Counts a message that was dropped for lack of room.
    pub fn dropped(&self) {
        add(&self.dropped, 1);
    }

    /// Counts a message that was refused because of its contents.
    pub fn refused(&self) {
        add(&self.refused, 1);
    }

    /// Counts how long it took to process a message.
    #[inline]
    pub fn processed(&self, time: Duration) {
        let us = u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
        add(&self.latency[LATENCY_BOUNDS_US.partition_point(|bound| *bound < us)], 1);
        add(&self.latency_us, us);
    }

    /// A snapshot of all counters. They are read one by one, so concurrent changes may be in some and not in others.
    pub fn snapshot(&self) -> WireSnapshot {
        WireSnapshot {
            sent: self.sent.snapshot(),
            received: self.received.snapshot(),
            frames: read(&self.frames),
            allocations_avoided: read(&self.sliced),
            gathered: read(&self.gathered),
            gathered_bytes: read(&self.gathered_bytes),
            dropped: read(&self.dropped),
            refused: read(&self.refused),
            latency: self.latency.each_ref().map(read),
            latency_us: read(&self.latency_us),
        }
    }
}

impl DirectionCounters {
    fn count(&self, len: usize) {
        add(&self.bytes, len as u64);
        add(&self.sizes[SIZE_BOUNDS.partition_point(|bound| *bound < len)], 1);
    }

    fn snapshot(&self) -> DirectionSnapshot {
        let sizes = self.sizes.each_ref().map(read);
        let streamed = read(&self.streamed);
        DirectionSnapshot {
            direct: sizes.iter().sum::<u64>().saturating_sub(streamed),
            streamed,
            bytes: read(&self.bytes),
            sizes,
        }
    }
}

fn add(counter: &AtomicU64, more: u64) {
    if more > 0 {
        counter.fetch_add(more, Ordering::Relaxed);
    }
}

fn read(counter: &AtomicU64) -> u64 {
    counter.load(Ordering::Relaxed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn histogram_upper_bounds_are_inclusive() {
        let metrics = WireMetrics::default();
        for len in [0, 64, 65, LARGE_MESSAGE_THRESHOLD, LARGE_MESSAGE_THRESHOLD + 1, 20 << 20] {
            metrics.sent(len, len > 20_000);
        }
        let sent = metrics.snapshot().sent;
        assert_eq!(sent.sizes, [2, 1, 0, 0, 1, 1, 0, 0, 1]);
        assert_eq!((sent.direct, sent.streamed), (3, 3));
        assert!((sent.streaming_ratio() - 0.5).abs() < 1e-9);
        for us in [0, 3, 4, 2_000_000] {
            metrics.processed(Duration::from_micros(us));
        }
        let latency = metrics.snapshot().latency;
        assert_eq!((latency[0], latency[1], latency[11]), (2, 1, 1));
        assert!(DirectionSnapshot::default().streaming_ratio() < 1e-9);
    }
}
