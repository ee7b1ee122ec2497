//! Collects a message that has outgrown its first buffer.
//!
//! If the length of the message can be foreseen, its bytes go straight into a buffer of that length. Otherwise they wait in
//! memory of the thread until the length is known, and are copied once more. So no buffer is allocated only to be outgrown,
//! unless the forecast was wrong.
use std::ops::Deref;

use straightway_buffer::{PooledBuffer, Reason, count_copied};

/// A buffer for a whole message, which does not grow.
pub(crate) trait Reserved: Deref<Target = [u8]> {
    /// Appends all of the bytes or none, and returns which.
    fn try_append(&mut self, bytes: &[u8]) -> bool;
}

impl Reserved for Vec<u8> {
    fn try_append(&mut self, bytes: &[u8]) -> bool {
        let fits = bytes.len() <= self.capacity() - self.len();
        if fits {
            self.extend_from_slice(bytes);
        }
        fits
    }
}

impl Reserved for PooledBuffer {
    fn try_append(&mut self, bytes: &[u8]) -> bool {
        let fits = self.append_reserved(bytes);
        if fits {
            count_copied(bytes.len(), Reason::Gather);
        }
        fits
    }
}

/// Foresees the length of a thread's next long message from the ones before it.
#[derive(Debug, Default)]
pub(crate) struct Forecast {
    last_len: usize,
    /// Whether the last two messages had about the same length.
    is_steady: bool,
}

impl Forecast {
    /// The capacity for a message that begins with `buffered` bytes and one write of `pending` bytes.
    fn capacity(&self, buffered: usize, pending: usize) -> Option<usize> {
        let known = buffered + pending;
        if self.is_steady && known <= with_slack(self.last_len) {
            return Some(with_slack(self.last_len));
        }
        // A long text or byte vector is usually followed by only a few fields.
        (pending > buffered).then(|| with_slack(known))
    }

    fn record(&mut self, len: usize) {
        self.is_steady = len.max(self.last_len) <= with_slack(len.min(self.last_len));
        self.last_len = len;
    }
}

fn with_slack(len: usize) -> usize {
    len + (len / 16).max(256)
}

/// What a thread keeps for long messages.
#[derive(Debug, Default)]
pub(crate) struct Backlog {
    /// The bytes of a message whose length was not foreseen.
    pub(crate) bytes: Vec<u8>,
    forecast: Forecast,
}

/// The bytes of a message so far.
pub(crate) struct Overflow<'a, B, R> {
    /// Returns an empty buffer for at least this many bytes, if there is one without waiting.
    reserve: R,
    state: State<B>,
    backlog: &'a mut Backlog,
}

enum State<B> {
    Empty,
    Foreseen { buffer: B, capacity: usize },
    InBacklog,
}

/// A whole message.
pub(crate) enum Message<'a, B> {
    InBuffer(B),
    InBacklog(&'a [u8]),
}

impl<'a, B: Reserved, R: FnMut(usize) -> Option<B>> Overflow<'a, B, R> {
    #[inline]
    pub(crate) fn new(reserve: R, backlog: &'a mut Backlog) -> Self {
        Self { reserve, state: State::Empty, backlog }
    }

    /// Appends the contents of a full buffer, and the write that did not fit into it.
    pub(crate) fn push(&mut self, buffered: &[u8], pending: &[u8]) {
        if matches!(self.state, State::Empty) {
            self.backlog.bytes.clear();
            let capacity = self.backlog.forecast.capacity(buffered.len(), pending.len());
            let foreseen = capacity.and_then(|capacity| {
                Some(State::Foreseen { buffer: (self.reserve)(capacity)?, capacity })
            });
            self.state = foreseen.unwrap_or(State::InBacklog);
        }
        for bytes in [buffered, pending].into_iter().filter(|bytes| !bytes.is_empty()) {
            if let State::Foreseen { buffer, .. } = &mut self.state {
                if buffer.try_append(bytes) {
                    continue;
                }
                self.backlog.bytes.extend_from_slice(buffer);
                self.state = State::InBacklog;
            }
            self.backlog.bytes.extend_from_slice(bytes);
        }
    }

    /// The message. It stays in its buffer only if it fills at least half of that.
    pub(crate) fn finish(self) -> Message<'a, B> {
        let Backlog { bytes, forecast } = self.backlog;
        if let State::Foreseen { buffer, capacity } = self.state {
            if buffer.len() >= capacity / 2 {
                forecast.record(buffer.len());
                return Message::InBuffer(buffer);
            }
            bytes.extend_from_slice(&buffer);
        }
        forecast.record(bytes.len());
        Message::InBacklog(bytes)
    }
}
