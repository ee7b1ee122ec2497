//! Sockets that a service manager has opened for the node (socket activation).
//!
//! The manager keeps them while the node restarts, so that clients wait for the next process and are not refused.
use std::io;
use std::net::TcpListener;

use listenfd::ListenFd;

/// Maximum number of sockets inherited from the service manager.
const MAX_SOCKETS: usize = 64;

/// The listening sockets passed in by socket activation, grouped by name (`FileDescriptorName=` in a systemd socket unit).
#[derive(Debug, Default)]
pub(crate) struct InheritedSockets {
    /// The data listeners: all sockets that have none of the names below.
    pub(crate) data: Vec<TcpListener>,
    /// The sockets named `plain`: data listeners without TLS.
    pub(crate) plain: Vec<TcpListener>,
    /// The socket named `admin`: the admin listener.
    pub(crate) admin: Option<TcpListener>,
    /// The socket named `admin-tls`: the admin listener with TLS.
    pub(crate) admin_tls: Option<TcpListener>,
}

impl InheritedSockets {
    /// Takes the sockets passed through `LISTEN_FDS`. Call this before spawning threads, because it modifies the environment.
    pub(crate) fn take() -> io::Result<Self> {
        let names = std::env::var("LISTEN_FDNAMES").unwrap_or_default();
        let mut names = names.split(':');
        let mut listen_fds = ListenFd::from_env();
        let mut inherited_sockets = Self::default();
        for index in 0..listen_fds.len().min(MAX_SOCKETS) {
            let name = names.next().unwrap_or_default();
            let Some(socket) = listen_fds.take_tcp_listener(index)? else { continue };
            socket.set_nonblocking(true)?;
            match name {
                "admin" | "admin-tls" => {
                    let Self { admin, admin_tls, .. } = &mut inherited_sockets;
                    let slot = if name == "admin" { admin } else { admin_tls };
                    if slot.replace(socket).is_some() {
                        let message = format!(
                            "two sockets have the name {name}; the node has one {name} listener"
                        );
                        return Err(io::Error::new(io::ErrorKind::InvalidInput, message));
                    }
                }
                "plain" => inherited_sockets.plain.push(socket),
                _ => inherited_sockets.data.push(socket),
            }
        }
        Ok(inherited_sockets)
    }
}
