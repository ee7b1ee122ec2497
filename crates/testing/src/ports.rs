//! Ports for servers that are started again at the same address.
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::time::{SystemTime, UNIX_EPOCH};

use crate::Random;

/// The first of two adjacent ports that are free for UDP and TCP, outside the range from which the system assigns ports. So both stay free
/// while a server is restarted.
pub fn quiet_port() -> u16 {
    let is_free = |port: u16| {
        let address = (Ipv4Addr::LOCALHOST, port);
        UdpSocket::bind(address).is_ok() && TcpListener::bind(address).is_ok()
    };
    let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970");
    // Tests of other processes look for ports at the same moment.
    let mut random =
        Random::new(u64::from(std::process::id()) << 32 | u64::from(now.subsec_nanos()));
    loop {
        let port = 12_000 + u16::try_from(random.below(10_000)).expect("small") * 2;
        if is_free(port) && is_free(port + 1) {
            return port;
        }
    }
}
