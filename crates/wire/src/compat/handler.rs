//! Handles one message at a time, with a stream for the answer and a channel to Raft.
use std::borrow::Cow;

use bytes::Bytes;
use raft::prelude::Message;
use tokio::io::AsyncWrite;
use tokio::sync::mpsc::UnboundedSender;

use super::message::ZeroCopyMessage;
use crate::error::WireError;
use crate::handler::{ERROR_PAYLOAD, handle_heartbeat, refuse_without_id};
use crate::hello::{Notice, encode_error};
use crate::io::{IoConfig, write_segments};
use crate::kind::MessageType;
use crate::raft::deserialize_raft_message_fast;
use crate::rpc::{RpcReply, encode_response};
use crate::segments::Segments;

/// A stateless handler for Raft messages and heartbeats. To serve RPC requests or use bounded queues, use [`crate::RaftProtocolHandler`].
#[derive(Debug, Clone, Copy, Default)]
pub struct RaftProtocolHandler;

impl RaftProtocolHandler {
    /// Handles a received message: forwards a Raft message to `raft_rx_tx`, and writes any response to `send`. See the free function
    /// [`process_message_zero_copy`] for details.
    ///
    /// # Errors
    /// As [`process_message_zero_copy`].
    pub async fn process_message_zero_copy<S: AsyncWrite + Unpin>(
        send: &mut S,
        message: ZeroCopyMessage<'_>,
        raft_rx_tx: UnboundedSender<(u64, Message)>,
    ) -> Result<(), WireError> {
        process_message_zero_copy(send, message, raft_rx_tx).await
    }
}

/// Handles a received message, and writes the response to `send` if the message has a `request_id`.
///
/// | message | effect | answer |
/// |---|---|---|
/// | `RaftMessage` | goes into the channel, with its field `from` | a successful [`RpcResponse`](super::RpcResponse) |
/// | `Heartbeat` | none | an echo |
/// | `Request` | none, because this handler has no service | a failed `RpcResponse` |
/// | `Response`, `Hello` | none | none |
///
/// If the payload is owned, the decoded Raft log entries share its buffer without copying. A borrowed payload is copied once.
///
/// The message's `from` field is not authenticated, and the channel is unbounded. Use this function only with trusted peers, and
/// [`validate`](crate::raft::validate) each message before passing it to Raft.
///
/// This is not cancel safe, because a part of the answer may have been written.
///
/// # Errors
/// - [`WireError::Invalid`] for a Raft message that cannot be decoded, and [`WireError::NoReceiver`] for a closed channel. A
///   message with an id is answered with the reason first, and the stream stays usable.
/// - [`WireError::Peer`] for an `Error` of the peer, and [`WireError::Closed`] for its `Close`.
/// - [`WireError::Invalid`] for a damaged heartbeat, or a chunk of a message.
/// - [`WireError::Io`], and [`WireError::Timeout`] if the stream takes no bytes for 30 seconds.
pub async fn process_message_zero_copy<S: AsyncWrite + Unpin>(
    send: &mut S,
    message: ZeroCopyMessage<'_>,
    raft_rx_tx: UnboundedSender<(u64, Message)>,
) -> Result<(), WireError> {
    let mut answer = Segments::default();
    let handled = handle(message, &raft_rx_tx, &mut answer);
    if answer.is_empty() {
        return handled;
    }
    let written = write_segments(send, &mut answer, IoConfig::default().timeout).await;
    handled.and(written)
}

fn handle(
    message: ZeroCopyMessage<'_>,
    raft_rx_tx: &UnboundedSender<(u64, Message)>,
    answer: &mut Segments,
) -> Result<(), WireError> {
    match (message.msg_type, message.request_id) {
        (MessageType::RaftMessage, None) => deliver(message.payload, raft_rx_tx),
        (MessageType::RaftMessage, Some(id)) => {
            let delivered = deliver(message.payload, raft_rx_tx);
            match &delivered {
                Ok(()) => encode_response(answer, id, RpcReply::Ok(Bytes::new()))?,
                Err(error @ WireError::NoReceiver) => {
                    encode_response(answer, id, RpcReply::Err(error.to_string()))?;
                }
                Err(error) => encode_error(answer, Some(id), ERROR_PAYLOAD, &error.to_string())?,
            }
            delivered
        }
        (MessageType::Heartbeat, _) => {
            handle_heartbeat(&message.header(), &message.payload, answer).map(drop)
        }
        (MessageType::Request, Some(id)) => {
            let refusal = "this peer takes only Raft messages and heartbeats".to_owned();
            encode_response(answer, id, RpcReply::Err(refusal))
        }
        (MessageType::Request, None) => refuse_without_id(answer),
        (MessageType::Response | MessageType::Hello, _) => Ok(()),
        (MessageType::Error, _) => {
            let Notice { code, text } = Notice::decode(&message.into_shared().payload)?;
            Err(WireError::Peer { code, text })
        }
        (MessageType::Close, _) => Err(WireError::Closed { step: "handling messages" }),
        (MessageType::StreamBegin | MessageType::StreamChunk | MessageType::StreamEnd, _) => {
            let reason = "it is a chunk; read whole messages with read_message_zero_copy";
            Err(WireError::Invalid { what: "a message", reason: reason.to_owned() })
        }
    }
}

fn deliver(
    payload: Cow<'_, [u8]>,
    raft_rx_tx: &UnboundedSender<(u64, Message)>,
) -> Result<(), WireError> {
    let message = match payload {
        Cow::Borrowed(bytes) => deserialize_raft_message_fast(bytes)?,
        Cow::Owned(bytes) => deserialize_raft_message_fast(Bytes::from(bytes))?,
    };
    raft_rx_tx.send((message.from, message)).map_err(|_| WireError::NoReceiver)
}
