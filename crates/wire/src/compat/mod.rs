//! One call for each whole message. Prefer the rest of the crate to set limits or to work with frames.
//!
//! In this module, messages and RPC calls are values that own or borrow their data. Each function reads, writes or handles one of them with
//! the default settings. The rest of the crate does not use this module, and works with [`Frame`](crate::Frame), views into its bytes, and
//! [`Segments`](crate::Segments). Both APIs use the same wire format, so each end of a connection can use either.
//! The exception is a sender that puts other messages than keep-alive heartbeats between the chunks of a long one. Its peer needs a
//! [`MessageReader`](crate::MessageReader).
//!
//! ```
//! use straightway_wire::compat::raft_utils::create_raft_rpc_request;
//! use straightway_wire::compat::{RaftProtocolHandler, Result, RpcResponse, read_message_zero_copy};
//! use tokio::sync::mpsc;
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<()> {
//! let (mut send, mut peer) = tokio::io::duplex(4096);
//! let (raft_rx_tx, mut raft_rx) = mpsc::unbounded_channel();
//! let vote = raft::prelude::Message { from: 2, to: 1, term: 7, ..Default::default() };
//! let request = create_raft_rpc_request(&vote, Some([1; 16]))?;
//!
//! RaftProtocolHandler::process_message_zero_copy(&mut send, request, raft_rx_tx).await?;
//! assert_eq!(raft_rx.recv().await, Some((2, vote)));
//! let (header, answer) = read_message_zero_copy(&mut peer).await?;
//! assert_eq!(header.request_id, Some([1; 16]));
//! assert!(RpcResponse::decode(&answer)?.success);
//! # Ok(())
//! # }
//! ```
//!
//! The streams are any of tokio's [`AsyncRead`](tokio::io::AsyncRead) and [`AsyncWrite`](tokio::io::AsyncWrite), such as those of
//! iroh. Dialling members and reusing their connections is the job of the crate `straightway-cluster`.
mod handler;
pub(crate) mod io;
mod message;
pub mod raft_utils;
mod rpc;

use raft::prelude::Message;

pub use handler::{RaftProtocolHandler, process_message_zero_copy};
pub use io::{read_message, read_message_zero_copy, write_message, write_message_zero_copy};
pub use message::{SharedMessage, ZeroCopyMessage, serialize_header_zero_copy};
pub use rpc::{RpcRequest, RpcResponse};

pub use crate::error::WireError;
pub use crate::header::MessageHeader;
pub use crate::kind::MessageType;
pub use crate::limits::{LARGE_MESSAGE_THRESHOLD, MAX_HEADER_SIZE};
pub use crate::payload::{deserialize_payload, serialize_payload_zero_copy};
pub use crate::raft::serialize_raft_message_fast;

/// The result of the functions in this module.
pub type Result<T, E = WireError> = std::result::Result<T, E>;

/// Decodes a Raft message from borrowed bytes, which are copied once if the message has a payload. The
/// [function for shared bytes](crate::raft::deserialize_raft_message_fast) copies nothing.
///
/// # Errors
/// [`WireError::Invalid`] if the bytes are not a Raft message.
pub fn deserialize_raft_message_fast(data: &[u8]) -> Result<Message> {
    crate::raft::deserialize_raft_message_fast(data)
}
