//! Connection-based authentication: NTLM and Negotiate (RFC 4559).
//!
//! A connection that has carried such credentials never returns to the pool, and is closed after its response. The exception is a 401
//! challenge, which the client must answer on the same connection.
use std::sync::Arc;

use http::HeaderMap;
use http::header::AUTHORIZATION;
use parking_lot::Mutex;

use super::connection::RequestSender;

/// Reserves an origin connection for one client during an NTLM or Negotiate handshake, which must complete on a single connection.
///
/// Each client connection has its own value, which is passed in the request extensions.
#[derive(Debug, Clone, Default)]
pub struct ConnectionAuthHandshake(Arc<Mutex<Option<ReservedConnection>>>);

#[derive(Debug)]
struct ReservedConnection {
    /// The server's key in the connection pool.
    server: String,
    sender: RequestSender,
}

impl ConnectionAuthHandshake {
    /// Saves the connection to `server` for the next step of the authentication handshake, closing any previously saved connection.
    pub(super) fn save_connection(&self, server: String, sender: RequestSender) {
        *self.0.lock() = Some(ReservedConnection { server, sender });
    }

    /// Takes the saved connection, if it is connected to `server` and ready for a request.
    pub(super) fn take_connection(&self, server: &str) -> Option<RequestSender> {
        let connection = self.0.lock().take_if(|connection| connection.server == server)?;
        connection.sender.is_ready().then_some(connection.sender)
    }
}

/// Whether `headers` use an authentication scheme that applies to the whole connection: NTLM, Negotiate or Kerberos.
pub(crate) fn uses_connection_auth(headers: &HeaderMap) -> bool {
    let lines = headers.get_all(AUTHORIZATION).into_iter();
    let mut values = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b','));
    values.any(|value| {
        // Match the scheme as a prefix, because some servers accept it without the space that should follow.
        ["NTLM", "Negotiate", "Kerberos"].iter().any(|scheme| {
            let prefix = value.trim_ascii_start().get(..scheme.len());
            prefix.is_some_and(|prefix| prefix.eq_ignore_ascii_case(scheme.as_bytes()))
        })
    })
}
