//! HTTP/1.1 by hand, so that a test decides and sees every byte.
#[cfg(feature = "tokio")]
mod async_client;
mod client;
mod message;

#[cfg(feature = "tokio")]
pub use async_client::AsyncClient;
pub use client::{Client, Incoming};
#[cfg(feature = "servers")]
pub(crate) use message::Framing;
pub use message::{Answer, Body, content_range, field, read_head, selected};
