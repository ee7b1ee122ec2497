//! Reads one message after the other from a stream.
use std::future::Future;
use std::io;

use bytes::{BufMut, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt};

use super::{IoConfig, with_tracked_timeout};
use crate::error::WireError;
use crate::frame::Frame;
use crate::limits::CHUNK_BYTES;
use crate::messages::MessageParser;

/// Maximum read size while waiting for a chunk's header. It is small because payload bytes read along with the header must be copied,
/// whereas later bytes are read directly into the message's buffer.
const CHUNK_HEADER_READ_BYTES: usize = 4 << 10;
const ERROR_CONTEXT: &str = "reading messages";

/// The source of bytes of a [`MessageReader`].
pub trait Source {
    /// Waits for more bytes, and feeds them to the parser. Returns `false` if the stream has ended. Has to be cancel safe:
    /// no byte may be lost.
    fn read(&mut self, into: &mut MessageParser) -> impl Future<Output = io::Result<bool>>;
}

/// Adapts an async byte stream to [`Source`].
#[derive(Debug)]
pub struct StreamSource<R> {
    stream: R,
    buffer: BytesMut,
}

impl<R: AsyncRead + Unpin> Source for StreamSource<R> {
    async fn read(&mut self, into: &mut MessageParser) -> io::Result<bool> {
        if let Some((place, max_len)) = into.direct_read_buffer() {
            return Ok(self.stream.read_buf(&mut place.reserve_spare(max_len)).await? > 0);
        }
        if self.buffer.capacity() < CHUNK_BYTES / 8 {
            self.buffer.reserve(CHUNK_BYTES);
        }
        let max_len = if into.is_streaming() { CHUNK_HEADER_READ_BYTES } else { CHUNK_BYTES };
        let read = self.stream.read_buf(&mut (&mut self.buffer).limit(max_len)).await?;
        into.feed(self.buffer.split().freeze());
        Ok(read > 0)
    }
}

/// Reads a sequence of messages from a stream. Small payloads share the read buffer, and large payloads are read directly into their own
/// allocation.
#[derive(Debug)]
pub struct MessageReader<S> {
    source: S,
    config: IoConfig,
    parser: MessageParser,
}

impl<R: AsyncRead + Unpin> MessageReader<StreamSource<R>> {
    /// Creates a reader of this stream.
    pub fn new(stream: R, config: IoConfig) -> Self {
        Self::of(StreamSource { stream, buffer: BytesMut::new() }, config)
    }
}

impl<S: Source> MessageReader<S> {
    /// Creates a reader of this source.
    pub fn of(source: S, config: IoConfig) -> Self {
        Self { source, config, parser: MessageParser::new(config.limits) }
    }

    /// Reads the next message. Returns `None` if the stream ends between messages. This is cancel safe.
    ///
    /// Each read has a timeout, and [`IoConfig::patience`] limits the whole message from its first byte on. Only time spent waiting in this
    /// function counts.
    ///
    /// # Errors
    /// As [`super::read_message_with`]. After a fault of a frame, there are no more messages.
    pub async fn next(&mut self) -> Result<Option<Frame>, WireError> {
        loop {
            match self.parser.next_message() {
                Ok(None) => {}
                outcome => return outcome,
            }
            let Self { source, config, parser } = self;
            let idle = parser.is_idle();
            let left = if idle { None } else { parser.time_left(|len| config.patience(len)) };
            let step = if idle { config.idle } else { Some(config.timeout) };
            let wait = left.map_or(step, |left| Some(left.min(config.timeout)));
            let mut waiting = None;
            let read = with_tracked_timeout(wait, ERROR_CONTEXT, source.read(parser), &mut waiting)
                .await?;
            if !idle && let Some(since) = waiting {
                parser.charge_wait(since.elapsed());
            }
            match read {
                true => {}
                false if idle => return Ok(None),
                false => return Err(WireError::Closed { step: ERROR_CONTEXT }),
            }
        }
    }

    /// The reader's parser, which has the statistics.
    pub fn parser(&self) -> &MessageParser {
        &self.parser
    }
}
