//! Ports for servers that are started again at the same address.
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::time::{SystemTime, UNIX_EPOCH};

use crate::Random;

/// The first of two adjacent ports that are free for UDP and TCP. Both stay free while a server is restarted: they are outside the range
/// from which the system assigns ports, and no other call returns them while this process runs.
pub fn quiet_port() -> u16 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970");
    // At random, because the members of an ended test may still dial their ports.
    let mut random =
        Random::new(u64::from(std::process::id()) << 32 | u64::from(now.subsec_nanos()));
    loop {
        let port = 12_000 + u16::try_from(random.below(5_000)).expect("small") * 4;
        if reserve(port) {
            return port;
        }
    }
}

/// Reserves `port` and the next one until the process ends. The ports of a stopped server look free, so a socket on a third port tells
/// the tests of all processes that they are taken.
fn reserve(port: u16) -> bool {
    let is_free = |port: u16| {
        let address = (Ipv4Addr::LOCALHOST, port);
        UdpSocket::bind(address).is_ok() && TcpListener::bind(address).is_ok()
    };
    // First, because a test of the ports would disturb a server that is starting there.
    let Ok(marker) = UdpSocket::bind((Ipv4Addr::LOCALHOST, port + 2)) else { return false };
    std::mem::forget(marker);
    is_free(port) && is_free(port + 1)
}

/// A port that is bound, but not listening. While this exists, the system gives the port to no socket that asks for a free one. A server
/// can listen there if it sets `SO_REUSEADDR`.
#[cfg(feature = "servers")]
#[derive(Debug)]
pub struct HeldPort {
    /// The loopback address with the held port.
    pub address: std::net::SocketAddr,
    _socket: std::os::fd::OwnedFd,
}

#[cfg(feature = "servers")]
impl HeldPort {
    /// Holds a port that the system chooses.
    pub fn any() -> Self {
        use rustix::net::{self, AddressFamily, SocketFlags, SocketType};
        let socket =
            net::socket_with(AddressFamily::INET, SocketType::STREAM, SocketFlags::CLOEXEC, None);
        let socket = socket.expect("a socket");
        net::sockopt::set_socket_reuseaddr(&socket, true).expect("SO_REUSEADDR");
        net::bind(&socket, &net::SocketAddrV4::new(Ipv4Addr::LOCALHOST, 0)).expect("a port");
        let address = net::getsockname(&socket).expect("bound").try_into().expect("an address");
        Self { address, _socket: socket }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ports_of_a_stopped_server_are_not_given_out_again() {
        let port = quiet_port();
        drop(UdpSocket::bind((Ipv4Addr::LOCALHOST, port)).expect("a server can take it"));
        assert!(!reserve(port));
    }
}
