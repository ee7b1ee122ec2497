//! The join protocol: a new node obtains a member ID by proving to a member that it holds a ticket.
//!
//! The joiner dials with an ALPN of its own, opens one stream and sends one request; the answer is its number and the members.
//! The ticket's secret is never sent. The joiner sends a MAC over key material of this TLS connection, so the proof cannot be replayed on
//! another one.
mod ask;
mod serve;

mod wire;

pub use ask::join;
pub(crate) use serve::serve;
