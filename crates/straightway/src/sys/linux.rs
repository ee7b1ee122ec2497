//! Options of sockets and of the process on Linux.
use std::io;
use std::time::Duration;

use rustix::event::PollFlags;
use rustix::net::sockopt;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::net::TcpStream;

/// The poll event that signals that the peer has shut down its write half.
pub(crate) const CLOSED_HALF: PollFlags = PollFlags::RDHUP;

/// Sets `TCP_QUICKACK`, which makes the kernel send any delayed ACK immediately.
pub(crate) fn acknowledge_now(tcp: &TcpStream) -> io::Result<()> {
    tcp.set_quickack(true)
}

/// Sets `TCP_CORK`, which makes the kernel hold back partial segments.
pub(crate) fn set_cork(tcp: &TcpStream, is_on: bool) -> io::Result<()> {
    Ok(sockopt::set_tcp_cork(tcp, is_on)?)
}

/// Sets `TCP_USER_TIMEOUT`, which limits how long the kernel retransmits. Values above the kernel's maximum are clamped.
pub(crate) fn set_user_timeout(tcp: &std::net::TcpStream, timeout: Duration) -> io::Result<()> {
    let timeout_ms = i32::try_from(timeout.as_millis()).unwrap_or(i32::MAX).cast_unsigned();
    Ok(sockopt::set_tcp_user_timeout(tcp, timeout_ms)?)
}

/// Raises the soft limit on open files to the hard one.
pub(crate) fn raise_open_files() -> io::Result<()> {
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    Ok(setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })?)
}
