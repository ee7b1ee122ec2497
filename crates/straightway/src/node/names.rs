//! The name and the address by which others know a node.
use std::net::SocketAddr;

/// The address of the first data listener.
pub(super) fn url(data: &[SocketAddr], tls: bool) -> String {
    let scheme = if tls { "https" } else { "http" };
    data.first().map_or_else(String::new, |data| format!("{scheme}://{data}"))
}

/// The name of a node whose settings have none: that of the machine.
pub(crate) fn host_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}
