//! Logins that hold for a connection instead of a request: NTLM and Negotiate (RFC 4559).
//!
//! A connection that has carried one never returns to the pool. It is closed after its response, unless that is a challenge, which
//! the client must answer on the same connection.
use std::sync::Arc;

use http::HeaderMap;
use http::header::AUTHORIZATION;
use parking_lot::Mutex;

use super::connection::RequestSender;

/// Holds the connection on which an origin has challenged one client, until the client answers or leaves.
///
/// It belongs to one connection of a client, and is passed in the extensions of its requests. Only requests with such a login use it.
#[derive(Debug, Clone, Default)]
pub struct LoginHandshake(Arc<Mutex<Option<Challenged>>>);

#[derive(Debug)]
struct Challenged {
    /// Scheme, host and port of the server.
    server: String,
    sender: RequestSender,
}

impl LoginHandshake {
    /// Saves the connection to `server` for the next step of the authentication handshake, closing any previously saved connection.
    pub(super) fn keep(&self, server: String, sender: RequestSender) {
        *self.0.lock() = Some(Challenged { server, sender });
    }

    /// The kept connection, if it leads to this server and is still open.
    pub(super) fn take(&self, server: &str) -> Option<RequestSender> {
        let kept = self.0.lock().take_if(|kept| kept.server == server)?;
        kept.sender.is_ready().then_some(kept.sender)
    }
}

/// Whether `headers` use an authentication scheme that applies to the whole connection: NTLM, Negotiate or Kerberos.
pub(crate) fn signs_in(headers: &HeaderMap) -> bool {
    let lines = headers.get_all(AUTHORIZATION).into_iter();
    let mut values = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b','));
    values.any(|value| {
        // By prefix, because some servers do not look for the space.
        ["NTLM", "Negotiate", "Kerberos"].iter().any(|scheme| {
            let start = value.trim_ascii_start().get(..scheme.len());
            start.is_some_and(|start| start.eq_ignore_ascii_case(scheme.as_bytes()))
        })
    })
}
