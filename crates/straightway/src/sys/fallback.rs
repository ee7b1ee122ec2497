//! Fallbacks for the `linux` module on other systems. The socket option setters do nothing.
#![allow(clippy::unnecessary_wraps, reason = "the signatures are those of `linux`")]
use std::io;
use std::time::Duration;

use rustix::event::PollFlags;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::net::TcpStream;

pub(crate) const CLOSED_HALF: PollFlags = PollFlags::HUP;

/// The soft limit on open files to request if macOS rejects an unlimited value. The macOS default is only 256.
const OPEN_MAX: u64 = 10_240;

pub(crate) fn acknowledge_now(_: &TcpStream) -> io::Result<()> {
    Ok(())
}

pub(crate) fn set_cork(_: &TcpStream, _is_on: bool) -> io::Result<()> {
    Ok(())
}

pub(crate) fn set_user_timeout(_: &std::net::TcpStream, _: Duration) -> io::Result<()> {
    Ok(())
}

pub(crate) fn raise_open_files() -> io::Result<()> {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let set = |current| setrlimit(Resource::Nofile, Rlimit { current, maximum });
    Ok(set(maximum).or_else(|_| set(current.map(|files| files.max(OPEN_MAX))))?)
}

/// Leaves reading ahead to the system.
pub(crate) fn prefetch(_file: &std::fs::File, _range: std::ops::Range<u64>) {}

pub(crate) fn share_secret(_secret: &[u8]) -> io::Result<(std::fs::File, String)> {
    Err(io::ErrorKind::Unsupported.into())
}

pub(crate) fn read_shared_secret(_path: &str, _secret: &mut [u8]) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}
