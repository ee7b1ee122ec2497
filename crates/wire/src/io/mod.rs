//! Reads and writes messages over any asynchronous byte stream. No other module of this crate waits for I/O.
//!
//! Every step (a header, a part of a payload, a write) has a timeout. Reading a message also has an overall timeout, which depends on the
//! message's length. [`MessageReader::next`] is cancel safe. The free functions are not: after a cancelled call, part of a message is lost,
//! and the stream cannot be used any more.
mod read;
mod reader;
mod write;

use std::future::{Future, poll_fn};
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

pub use read::read_message_with;
pub use reader::{MessageReader, Source, StreamSource};
pub use write::{write_payload, write_payload_chunked_above, write_segments};

pub use crate::compat::io::{
    read_message, read_message_zero_copy, write_message, write_message_zero_copy,
};

use tokio::time::Instant;

use crate::error::WireError;
use crate::limits::Limits;

/// The minimum rate at which a message must arrive, in bytes per second. It determines the timeout for a whole message, so that a slow peer
/// cannot hold buffer memory indefinitely.
pub const MIN_RATE: u32 = 64 << 10;

/// Size limits and timeouts for a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct IoConfig {
    /// The size limits.
    pub limits: Limits,
    /// The timeout for each read or write within a message.
    pub timeout: Duration,
    /// How long to wait for the beginning of a message; `None` waits for ever.
    pub idle: Option<Duration>,
}

impl Default for IoConfig {
    fn default() -> Self {
        let timeout = Duration::from_secs(30);
        Self { limits: Limits::default(), timeout, idle: Some(timeout) }
    }
}

impl IoConfig {
    /// Returns the overall timeout for a message of `len` bytes: the timeout of one read, plus the transfer time at `MIN_RATE`.
    pub fn patience(&self, len: usize) -> Duration {
        let seconds = len as f64 / f64::from(MIN_RATE);
        self.timeout.saturating_add(Duration::from_secs_f64(seconds))
    }
}

/// Runs the I/O operation `act` with the optional timeout `wait`. `step` names the operation in errors. The clock is read only if `act` is
/// not immediately ready.
async fn with_timeout<T>(
    wait: Option<Duration>,
    step: &'static str,
    act: impl Future<Output = std::io::Result<T>>,
) -> Result<T, WireError> {
    with_tracked_timeout(wait, step, act, &mut None).await
}

/// Runs the I/O operation `act` with the optional timeout `wait`. If the timer has to be started, its start time is stored in `waiting`, so
/// that the caller can tell how long it waited.
async fn with_tracked_timeout<T>(
    wait: Option<Duration>,
    step: &'static str,
    act: impl Future<Output = std::io::Result<T>>,
    waiting: &mut Option<Instant>,
) -> Result<T, WireError> {
    let mut act = pin!(act);
    let mut limit = pin!(None);
    poll_fn(|context| {
        if let Poll::Ready(done) = act.as_mut().poll(context) {
            return Poll::Ready(done.map_err(WireError::io(step)));
        }
        let Some(wait) = wait else { return Poll::Pending };
        if limit.is_none() {
            let now = Instant::now();
            *waiting = Some(now);
            limit.set(Some(tokio::time::sleep_until(now + wait)));
        }
        match limit.as_mut().as_pin_mut().map(|limit| limit.poll(context)) {
            Some(Poll::Ready(())) => Poll::Ready(Err(WireError::Timeout { step, waited: wait })),
            _ => Poll::Pending,
        }
    })
    .await
}
