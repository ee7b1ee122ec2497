//! The join protocol: a new node obtains a member ID by proving to a member that it holds a ticket.
//!
//! The joining node connects with a dedicated ALPN name, opens one stream and sends one request. The response holds its member ID and the
//! member list. The ticket's secret is never sent. Instead, the node sends a MAC over keying material from this TLS session, so the proof
//! cannot be replayed on another connection.
mod ask;
mod serve;

mod wire;

pub use ask::join;
pub(crate) use serve::serve;
