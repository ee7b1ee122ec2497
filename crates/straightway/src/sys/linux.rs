//! Options of sockets and of the process on Linux.
use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::os::fd::AsRawFd as _;
use std::time::Duration;

use rustix::event::PollFlags;
use rustix::fs::{MemfdFlags, Mode, OFlags};
use rustix::net::sockopt;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::net::TcpStream;

/// The poll event that signals that the peer has shut down its write half.
pub(crate) const CLOSED_HALF: PollFlags = PollFlags::RDHUP;

const SECRET_NAME: &str = "straightway-secret";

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

/// Starts to read `range` of a file into the page cache.
pub(crate) fn prefetch(file: &File, range: std::ops::Range<u64>) {
    // One call reads no more than the device's read-ahead, which is this long by default.
    const STEP_BYTES: usize = 128 << 10;
    for offset in range.clone().step_by(STEP_BYTES) {
        let len = std::num::NonZeroU64::new((range.end - offset).min(STEP_BYTES as u64));
        let _ = rustix::fs::fadvise(file, offset, len, rustix::fs::Advice::WillNeed);
    }
}

/// Returns a file in memory with `secret`, and its path in `/proc`. The kernel opens that only for root and for this process's user, who
/// can open the cache file in the same way.
pub(crate) fn share_secret(secret: &[u8]) -> io::Result<(File, String)> {
    let mut file = File::from(rustix::fs::memfd_create(SECRET_NAME, MemfdFlags::CLOEXEC)?);
    rustix::fs::fchmod(&file, Mode::RUSR)?;
    file.write_all(secret)?;
    let path = format!("/proc/{}/fd/{}", std::process::id(), file.as_raw_fd());
    Ok((file, path))
}

/// Reads the secret of another process's [`share_secret`]. Opens no other file, because `path` comes from the network.
pub(crate) fn read_shared_secret(path: &str, secret: &mut [u8]) -> io::Result<()> {
    let handle = rustix::fs::open(path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
    let own_path = format!("/proc/self/fd/{}", handle.as_raw_fd());
    let name = format!("/memfd:{SECRET_NAME} (deleted)");
    if std::fs::read_link(&own_path)?.as_os_str() != name.as_str()
        || rustix::fs::fstat(&handle)?.st_nlink > 0
    {
        return Err(io::ErrorKind::InvalidInput.into());
    }
    File::open(own_path)?.read_exact(secret)
}
