//! Reads a single message from a stream, and no byte beyond it.
use std::time::Duration;

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::time::Instant;

use super::{IoConfig, with_timeout, with_tracked_timeout};
use crate::assembler::ChunkAssembler;
use crate::error::WireError;
use crate::frame::{check_len, verify};
use crate::gather::GatherBuffer;
use crate::header::{MIN_HEADER_SIZE, MessageHeader, StreamPart, StreamRole};
use crate::kind::MessageType;
use crate::limits::{CHUNK_BYTES, MAX_HEADER_SIZE};

/// Reads one message, whole or in chunks, and not a byte beyond it. Memory grows with the bytes that arrive.
///
/// For streams that carry one message after the other. A [`MessageType::Heartbeat`] between the chunks of a long message is skipped. It gets
/// no echo, and does not extend the message's timeout. If other messages may come between the chunks, such as Raft's own heartbeats, use a
/// [`super::MessageReader`], which delivers them.
///
/// # Errors
/// Every fault of a frame, [`WireError::Timeout`], [`WireError::Closed`], [`WireError::Io`]. [`WireError::Stream`] for another message
/// between the chunks.
pub async fn read_message_with<R: AsyncRead + Unpin>(
    stream: &mut R,
    config: &IoConfig,
) -> Result<(MessageHeader, Bytes), WireError> {
    let header = read_header(stream, config, config.idle).await?;
    let Some(first) = header.stream else {
        let mut left = config.patience(header.payload_len as usize);
        return Ok((header, read_whole_payload(stream, config, &header, &mut left).await?));
    };
    let mut assembler = ChunkAssembler::new(config.limits);
    let mut header = header;
    let mut part = first;
    let total = if let StreamRole::Begin { total, .. } = part.role { total as usize } else { 0 };
    let mut left = config.patience(total);
    loop {
        if part.role == StreamRole::Chunk {
            let len = header.payload_len as usize;
            let from = assembler.check_chunk(part, len)?;
            let place = assembler.buffer_mut(part.id)?;
            read_payload(stream, config, place, len, &mut left).await?;
            assembler.verify(&header, part.id, from)?;
        } else if let Some(message) = assembler.handle_begin_or_end(&header, part)? {
            return Ok((message.header, message.payload));
        }
        if assembler.incomplete_count() == 0 {
            return Err(WireError::Stream { id: part.id, reason: "was abandoned by its sender" });
        }
        header = read_header_after_heartbeats(stream, config, &mut left).await?;
        let next: Option<StreamPart> = header.stream.filter(|next| next.id == first.id);
        let reason = "has another message between its chunks; read it with a MessageReader";
        part = next.ok_or(WireError::Stream { id: first.id, reason })?;
    }
}

/// Reads the header of the next frame that is not a heartbeat. Subtracts the time that heartbeats take from `left`, the message's remaining
/// timeout, so that they cannot keep a message open forever.
async fn read_header_after_heartbeats<R: AsyncRead + Unpin>(
    stream: &mut R,
    config: &IoConfig,
    left: &mut Duration,
) -> Result<MessageHeader, WireError> {
    loop {
        let started = Instant::now();
        let header = read_header(stream, config, Some(config.timeout)).await?;
        if header.msg_type != MessageType::Heartbeat {
            return Ok(header);
        }
        let mut payload_left = *left;
        read_whole_payload(stream, config, &header, &mut payload_left).await?;
        let waited = started.elapsed();
        *left = left
            .checked_sub(waited)
            .ok_or(WireError::Timeout { step: "reading a chunk", waited })?;
    }
}

/// Reads and verifies the payload of a message that is one frame.
async fn read_whole_payload<R: AsyncRead + Unpin>(
    stream: &mut R,
    config: &IoConfig,
    header: &MessageHeader,
    left: &mut Duration,
) -> Result<Bytes, WireError> {
    let len = header.payload_len as usize;
    let mut gather = GatherBuffer::new(len);
    read_payload(stream, config, &mut gather, len, left).await?;
    let payload = gather.finish();
    verify(header, &payload)?;
    Ok(payload)
}

async fn read_header<R: AsyncRead + Unpin>(
    stream: &mut R,
    config: &IoConfig,
    wait: Option<Duration>,
) -> Result<MessageHeader, WireError> {
    const STEP: &str = "reading a header";
    let mut bytes = [0; MAX_HEADER_SIZE];
    with_timeout(wait, STEP, stream.read_exact(&mut bytes[..MIN_HEADER_SIZE])).await?;
    let len = MessageHeader::peek_len(&bytes)?.unwrap_or(MIN_HEADER_SIZE);
    with_timeout(Some(config.timeout), STEP, stream.read_exact(&mut bytes[MIN_HEADER_SIZE..len]))
        .await?;
    let header = MessageHeader::decode(&bytes[..len])?;
    check_len(&header, &config.limits)?;
    Ok(header)
}

/// Reads `len` payload bytes into `gather`. Subtracts the time spent waiting from `left`, the message's remaining timeout.
async fn read_payload<R: AsyncRead + Unpin>(
    stream: &mut R,
    config: &IoConfig,
    gather: &mut GatherBuffer,
    len: usize,
    left: &mut Duration,
) -> Result<(), WireError> {
    const STEP: &str = "reading a payload";
    let end = gather.len() + len;
    while gather.len() < end {
        let mut room = gather.reserve_spare((end - gather.len()).min(CHUNK_BYTES));
        let wait = config.timeout.min(*left);
        let mut waiting = None;
        let read = stream.read_buf(&mut room);
        if with_tracked_timeout(Some(wait), STEP, read, &mut waiting).await? == 0 {
            return Err(WireError::Closed { step: STEP });
        }
        *left = left.saturating_sub(waiting.map_or(Duration::ZERO, |since| since.elapsed()));
    }
    Ok(())
}
