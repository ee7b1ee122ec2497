//! Limits the bandwidth of responses for each client (`--limit-bandwidth`).
//!
//! The socket checks the limit before each write, and uses smaller writes. The send method, such as `sendfile`, stays the same.
use std::future::Future as _;
use std::io::IoSlice;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::time::{Instant, Sleep};

use crate::http::exchange::Exchange;

/// Maximum number of slices in one rate-limited vectored write.
pub(super) const MAX_WRITE_SLICES: usize = 8;
/// The lower bound for the size of a rate-limited write, which is `(bytes_per_second / 8).clamp(MIN_WRITE_BYTES, MAX_WRITE_BYTES)`.
const MIN_WRITE_BYTES: u64 = 16 * 1024;
/// The upper bound for the size of one write to a client whose bandwidth is limited.
const MAX_WRITE_BYTES: u64 = 256 * 1024;

/// Delays and shortens a connection's writes to enforce the client's bandwidth limit.
pub(super) struct BandwidthPacer {
    /// Maximum number of bytes per write.
    max_write_bytes: usize,
    delay: Option<Pin<Box<Sleep>>>,
}

impl BandwidthPacer {
    /// Creates the pacer for a connection, or returns `None` if no bandwidth limit is configured.
    pub(super) fn for_connection(exchange: &Exchange) -> Option<Self> {
        let bandwidth = exchange.node().rate_limiter.as_ref()?.bandwidth()?;
        let max_write_bytes =
            usize::try_from((bandwidth / 8).clamp(MIN_WRITE_BYTES, MAX_WRITE_BYTES)).ok()?;
        Some(Self { max_write_bytes, delay: None })
    }

    /// Waits until the client's bandwidth limit allows a write, and returns the leading bytes of `slices` that may be sent. `slice_buffer`
    /// provides the storage for the returned slices.
    pub(super) fn poll_allowed_slices<'a>(
        &mut self,
        cx: &mut Context<'_>,
        exchange: &Exchange,
        slices: &'a [IoSlice<'_>],
        slice_buffer: &'a mut [IoSlice<'a>; MAX_WRITE_SLICES],
    ) -> Poll<&'a [IoSlice<'a>]> {
        let node = exchange.node();
        loop {
            if let Some(delay) = &mut self.delay {
                ready!(delay.as_mut().poll(cx));
                self.delay = None;
            }
            let (Some(rate_limiter), Some(client)) =
                (&node.rate_limiter, exchange.client.rate_limit_ip())
            else {
                return Poll::Ready(slices);
            };
            match rate_limiter.may_send(client, node.now_ns()) {
                Ok(()) => {
                    return Poll::Ready(take_prefix(slices, self.max_write_bytes, slice_buffer));
                }
                Err(wait) => self.wait(wait, exchange),
            }
        }
    }

    fn wait(&mut self, duration: Duration, exchange: &Exchange) {
        // Restart the send timeout, because this delay comes from the bandwidth limit and not from a slow client.
        exchange.reset_send_timeout();
        self.delay = Some(Box::pin(tokio::time::sleep_until(Instant::now() + duration)));
    }
}

/// Counts sent bytes against the client's limit on bandwidth.
pub(super) fn count_sent(exchange: &Exchange, bytes: usize) {
    let node = exchange.node();
    if let (Some(rate_limiter), Some(client)) =
        (&node.rate_limiter, exchange.client.rate_limit_ip())
    {
        rate_limiter.count_sent(client, node.now_ns(), bytes as u64);
    }
}

/// Fills `slice_buffer` with up to `max_bytes` bytes from the start of `slices`, without copying, and returns the filled entries.
fn take_prefix<'a>(
    slices: &'a [IoSlice<'_>],
    max_bytes: usize,
    slice_buffer: &'a mut [IoSlice<'a>; MAX_WRITE_SLICES],
) -> &'a [IoSlice<'a>] {
    let mut remaining = max_bytes;
    let mut count = 0;
    for (slot, slice) in
        slice_buffer.iter_mut().zip(slices.iter().filter(|slice| !slice.is_empty()))
    {
        let len = slice.len().min(remaining);
        *slot = IoSlice::new(&slice[..len]);
        remaining -= len;
        count += 1;
        if remaining == 0 {
            break;
        }
    }
    &slice_buffer[..count]
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_part_is_the_beginning(
            bytes in proptest::collection::vec(proptest::collection::vec(any::<u8>(), 0..9), 0..12),
            max_bytes in 1..40usize,
        ) {
            let slices: Vec<IoSlice<'_>> = bytes.iter().map(|slice| IoSlice::new(slice)).collect();
            let mut part = [IoSlice::new(&[]); MAX_WRITE_SLICES];
            let found: Vec<u8> = take_prefix(&slices, max_bytes, &mut part).iter().flat_map(|slice| slice.to_vec()).collect();
            let all = bytes.concat();
            prop_assert!(all.starts_with(&found) && found.len() <= max_bytes);
            let has_room = bytes.iter().filter(|slice| !slice.is_empty()).count() <= MAX_WRITE_SLICES;
            prop_assert!(!has_room || found.len() == all.len().min(max_bytes));
            prop_assert!(!found.is_empty() || all.is_empty());
        }
    }
}
