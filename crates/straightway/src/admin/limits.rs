//! Limits on the connections of the admin listener.
use std::time::Duration;

/// Maximum number of admin connections at a time.
pub(super) const MAX_CONNECTIONS: usize = 256;
/// The same for the listener with TLS, handshakes included. It is higher because strangers can hold connections until they time out.
pub(super) const MAX_TLS_CONNECTIONS: usize = 1024;
/// Timeout for receiving the complete headers of a request.
pub(super) const HEADER_TIMEOUT: Duration = Duration::from_secs(15);
/// Maximum number of response bytes buffered for a slow client, in addition to the chunk being written.
pub(super) const BUFFER_BYTES: usize = 64 * 1024;
/// How long to wait after `accept` fails before trying again.
pub(super) const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);
