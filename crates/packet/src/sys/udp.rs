//! The calls and options of UDP sockets that differ between systems.
use std::net::UdpSocket;
#[cfg(target_os = "linux")]
use std::os::fd::AsFd;

#[cfg(target_os = "linux")]
use super::sockopt::{SOL_UDP, UDP_GRO, set_int};
#[cfg(unix)]
pub(crate) use super::unix::{enlarge, is_icmp_report, receive_from, refusal, wait_for};
#[cfg(windows)]
pub(crate) use super::windows::{enlarge, is_icmp_report, receive_from, refusal, wait_for};
use crate::error::PacketError;

/// Whether this platform supports batched UDP system calls (`sendmmsg` and `recvmmsg`).
pub(crate) const HAS_BATCHES: bool = cfg!(target_os = "linux");

/// Enables or disables UDP receive coalescing (GRO), overriding any earlier setting of the socket. Also enables reports of dropped
/// datagrams. Returns whether the kernel may coalesce datagrams.
#[cfg(target_os = "linux")]
pub(crate) fn join_received(socket: &UdpSocket, join: bool) -> bool {
    let fd = socket.as_fd();
    // Ignore a failure to enable drop reports, because they only feed the statistics. The drop count then stays 0.
    let _counted = set_int(fd, libc::SOL_SOCKET, libc::SO_RXQ_OVFL, 1);
    set_int(fd, SOL_UDP, UDP_GRO, join.into()).is_ok() && join
}

#[cfg(not(target_os = "linux"))]
pub(crate) fn join_received(_socket: &UdpSocket, _join: bool) -> bool {
    false
}

/// Configures `socket` for path MTU probing: datagrams are never fragmented, and the kernel's cached path MTU is ignored.
#[cfg(target_os = "linux")]
pub(crate) fn never_fragment(socket: &UdpSocket) -> Result<(), PacketError> {
    let failed = |source| PacketError::Io {
        operation: "setting up a socket to probe failed".to_owned(),
        source,
    };
    let fd = socket.as_fd();
    if socket.local_addr().map_err(failed)?.is_ipv6() {
        set_int(fd, libc::IPPROTO_IPV6, libc::IPV6_MTU_DISCOVER, libc::IPV6_PMTUDISC_PROBE)
            .map_err(failed)?;
    }
    // An IPv6 socket needs this option too, for its datagrams to IPv4-mapped addresses.
    set_int(fd, libc::IPPROTO_IP, libc::IP_MTU_DISCOVER, libc::IP_PMTUDISC_PROBE).map_err(failed)
}

#[cfg(not(target_os = "linux"))]
pub(crate) fn never_fragment(_socket: &UdpSocket) -> Result<(), PacketError> {
    Err(PacketError::Unsupported {
        what: "probing for the path MTU",
        instead: "take the interface's MTU",
    })
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use super::*;
    use crate::sys::sockopt::get;

    #[test]
    fn a_dual_stack_socket_fragments_in_neither_family() {
        // Some machines have no IPv6.
        let Ok(socket) = UdpSocket::bind("[::ffff:127.0.0.1]:0") else { return };
        never_fragment(&socket).expect("set");
        for (level, name, expected) in [
            (libc::IPPROTO_IP, libc::IP_MTU_DISCOVER, libc::IP_PMTUDISC_PROBE),
            (libc::IPPROTO_IPV6, libc::IPV6_MTU_DISCOVER, libc::IPV6_PMTUDISC_PROBE),
        ] {
            let mut mode: libc::c_int = 0;
            get(socket.as_fd(), level, name, &mut mode).expect("read");
            assert_eq!(mode, expected, "level {level}");
        }
    }
}
