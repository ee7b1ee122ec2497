//! Alternative forms of the API, for programs that use these names: messages and calls as values that own their parts, and
//! functions that read or write one of them with default settings. The rest of the crate uses none of this. It works on a
//! [`Frame`](crate::Frame), on views into its bytes, and on [`Segments`](crate::Segments).
pub(crate) mod io;
mod message;
mod rpc;
pub mod utils;

pub use message::{SharedMessage, ZeroCopyMessage, serialize_header_zero_copy};
pub use rpc::{RpcRequest, RpcResponse};
