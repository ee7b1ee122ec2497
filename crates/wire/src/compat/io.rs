//! Reads and writes messages on a stream, with the default limits and timeouts.
use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncWrite};

use super::message::ZeroCopyMessage;
use crate::error::WireError;
use crate::header::{MessageHeader, RequestId};
use crate::io::{IoConfig, read_message_with, write_payload};
use crate::kind::MessageType;

/// Reads one message from `stream`, with the default limits and timeouts. Use [`read_message_with`] to configure them.
///
/// A keep-alive heartbeat between the chunks of a long message is skipped. Any other message there is an error.
///
/// # Errors
/// As [`read_message_with`].
pub async fn read_message_zero_copy<R: AsyncRead + Unpin>(
    stream: &mut R,
) -> Result<(MessageHeader, Bytes), WireError> {
    read_message_with(stream, &IoConfig::default()).await
}

/// Reads one message from `stream`, with the default limits and timeouts. Returns the payload as a `Vec`, without an extra copy.
///
/// # Errors
/// As [`read_message_with`].
pub async fn read_message<R: AsyncRead + Unpin>(
    stream: &mut R,
) -> Result<(MessageHeader, Vec<u8>), WireError> {
    let (header, payload) = read_message_zero_copy(stream).await?;
    Ok((header, Vec::from(payload)))
}

/// Writes `message` to `stream` with the default timeout, in chunks if it is large.
///
/// # Errors
/// As [`write_payload`].
pub async fn write_message_zero_copy<W: AsyncWrite + Unpin>(
    stream: &mut W,
    message: &ZeroCopyMessage<'_>,
) -> Result<(), WireError> {
    write_payload(stream, message.header(), &message.payload, IoConfig::default().timeout).await
}

/// Writes a message with the given type, request id and payload to `stream`, with the default timeout.
///
/// # Errors
/// As [`write_payload`].
pub async fn write_message<W: AsyncWrite + Unpin>(
    stream: &mut W,
    msg_type: MessageType,
    request_id: Option<RequestId>,
    payload: &[u8],
) -> Result<(), WireError> {
    let message = ZeroCopyMessage::new_borrowed(msg_type, request_id, payload);
    write_message_zero_copy(stream, &message).await
}
