//! Options of sockets and of the process on Linux.
use std::io;
use std::time::Duration;

use rustix::event::PollFlags;
use rustix::net::sockopt;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::net::TcpStream;

/// The event of a peer that has closed its half of a connection.
pub(crate) const CLOSED_HALF: PollFlags = PollFlags::RDHUP;

/// Sends a delayed acknowledgement.
pub(crate) fn acknowledge_now(tcp: &TcpStream) -> io::Result<()> {
    tcp.set_quickack(true)
}

/// Sets whether the kernel holds short segments back.
pub(crate) fn set_cork(tcp: &TcpStream, is_on: bool) -> io::Result<()> {
    Ok(sockopt::set_tcp_cork(tcp, is_on)?)
}

/// Limits the time for which the kernel retransmits. A longer time than it accepts becomes its maximum.
pub(crate) fn set_user_timeout(tcp: &std::net::TcpStream, timeout: Duration) -> io::Result<()> {
    let timeout_ms = i32::try_from(timeout.as_millis()).unwrap_or(i32::MAX).cast_unsigned();
    Ok(sockopt::set_tcp_user_timeout(tcp, timeout_ms)?)
}

/// Raises the soft limit on open files to the hard one.
pub(crate) fn raise_open_files() -> io::Result<()> {
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    Ok(setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })?)
}
