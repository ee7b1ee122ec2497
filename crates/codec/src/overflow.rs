//! Collects a message that has outgrown its first buffer.
//!
//! If the message's length can be predicted, its bytes go straight into a buffer of that length. Otherwise they are collected in a
//! thread-local spill buffer, and copied once more when the length is known. An output buffer is therefore outgrown only if the prediction
//! was wrong.
use std::ops::Deref;

use straightway_buffer::{PooledBuffer, Reason, count_copied};

/// A buffer of fixed capacity that is reserved for one whole message.
pub(crate) trait ReservedBuffer: Deref<Target = [u8]> {
    /// Appends all of the bytes or none, and returns whether they fitted.
    fn try_append(&mut self, bytes: &[u8]) -> bool;
}

impl ReservedBuffer for Vec<u8> {
    fn try_append(&mut self, bytes: &[u8]) -> bool {
        let fits = bytes.len() <= self.capacity() - self.len();
        if fits {
            self.extend_from_slice(bytes);
        }
        fits
    }
}

impl ReservedBuffer for PooledBuffer {
    fn try_append(&mut self, bytes: &[u8]) -> bool {
        let fits = self.append_reserved(bytes);
        if fits {
            count_copied(bytes.len(), Reason::Gather);
        }
        fits
    }
}

/// Predicts the length of a thread's next long message from its previous long messages.
#[derive(Debug, Default)]
pub(crate) struct LengthForecast {
    last_len: usize,
    /// Whether the last two messages had about the same length.
    is_steady: bool,
}

impl LengthForecast {
    /// Predicts the total length of a message. `earlier` is the number of bytes written so far, and `pending` is the length of the write in
    /// progress. Returns `None` if there is no basis for a prediction yet.
    fn predict_len(&self, earlier: usize, pending: usize) -> Option<usize> {
        let known = earlier + pending;
        if self.is_steady && known <= with_slack(self.last_len) {
            // Predict the previous length only once a sixteenth of it has been written. This limits the memory that is wasted if this
            // message turns out much shorter.
            return (known >= self.last_len / 16).then_some(self.last_len.max(known));
        }
        // A write that is longer than all earlier bytes is probably a long string or byte vector. Usually only a few fields follow, so
        // predict the length known so far.
        (pending > earlier).then_some(known)
    }

    fn record(&mut self, len: usize) {
        self.is_steady = len.max(self.last_len) <= with_slack(len.min(self.last_len));
        self.last_len = len;
    }
}

/// Extra bytes to reserve in case a message exceeds its predicted length, `len`.
fn slack(len: usize) -> usize {
    (len / 16).max(256)
}

fn with_slack(len: usize) -> usize {
    len + slack(len)
}

/// Per-thread state for encoding long messages: a reusable spill buffer, and a prediction of the next message's length.
#[derive(Debug, Default)]
pub(crate) struct SpillBuffer {
    /// The spill buffer, which holds a message whose length could not be predicted.
    pub(crate) bytes: Vec<u8>,
    forecast: LengthForecast,
}

/// Collects the bytes of a message that has outgrown its first buffer.
pub(crate) struct OverflowCollector<'a, B, R> {
    /// Returns an empty buffer, given the expected length and the spare bytes wanted beyond it.
    /// Returns `None` instead of waiting for one.
    reserve: R,
    state: State<B>,
    spill_buffer: &'a mut SpillBuffer,
}

enum State<B> {
    /// The message's length cannot be predicted yet, so its bytes go to the thread's spill buffer.
    Undecided,
    Predicted {
        buffer: B,
        len: usize,
    },
    /// The message stays in the spill buffer, because the predicted length was too short or no buffer of that length was free.
    InSpillBuffer,
}

/// A complete message, in its reserved buffer or in the thread's spill buffer.
pub(crate) enum CollectedMessage<'a, B> {
    InBuffer(B),
    Spilled(&'a [u8]),
}

impl<'a, B: ReservedBuffer, R: FnMut(usize, usize) -> Option<B>> OverflowCollector<'a, B, R> {
    #[inline]
    pub(crate) fn new(reserve: R, spill_buffer: &'a mut SpillBuffer) -> Self {
        spill_buffer.bytes.clear();
        Self { reserve, state: State::Undecided, spill_buffer }
    }

    /// Appends the next bytes of the message: `buffered` from the writer's full buffer, then `pending`, which did not fit into that buffer.
    pub(crate) fn push(&mut self, buffered: &[u8], pending: &[u8]) {
        let SpillBuffer { bytes: spilled_bytes, forecast } = &mut *self.spill_buffer;
        if matches!(self.state, State::Undecided)
            && let Some(len) =
                forecast.predict_len(spilled_bytes.len() + buffered.len(), pending.len())
        {
            self.state = State::InSpillBuffer;
            if let Some(mut buffer) = (self.reserve)(len, slack(len))
                && buffer.try_append(spilled_bytes)
            {
                spilled_bytes.clear();
                self.state = State::Predicted { buffer, len };
            }
        }
        for bytes in [buffered, pending].into_iter().filter(|bytes| !bytes.is_empty()) {
            if let State::Predicted { buffer, .. } = &mut self.state {
                if buffer.try_append(bytes) {
                    continue;
                }
                spilled_bytes.extend_from_slice(buffer);
                self.state = State::InSpillBuffer;
            }
            spilled_bytes.extend_from_slice(bytes);
        }
    }

    /// Returns the complete message. A message shorter than half of its predicted length moves to the spill buffer, so that it does not
    /// occupy an oversized buffer.
    pub(crate) fn finish(self) -> CollectedMessage<'a, B> {
        let SpillBuffer { bytes: spilled_bytes, forecast } = self.spill_buffer;
        if let State::Predicted { buffer, len } = self.state {
            if buffer.len() >= len / 2 {
                forecast.record(buffer.len());
                return CollectedMessage::InBuffer(buffer);
            }
            spilled_bytes.extend_from_slice(&buffer);
        }
        forecast.record(spilled_bytes.len());
        CollectedMessage::Spilled(spilled_bytes)
    }
}
