//! Two network namespaces with a veth pair between them: one for the servers and the origin, one for remote clients.
//!
//! They have no names, so they vanish with the benchmark.
use std::fs::File;
use std::io;
use std::net::Ipv4Addr;
use std::os::fd::{AsFd, AsRawFd};
use std::process::Command;

use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use crate::sys;

pub const SERVER: Ipv4Addr = Ipv4Addr::new(10, 213, 0, 1);
const CLIENT: Ipv4Addr = Ipv4Addr::new(10, 213, 0, 2);

/// Where a client is.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ClientLocation {
    /// Behind the veth pair.
    Remote,
    /// On the server's loopback device.
    Local,
}

pub struct Network {
    servers: File,
    clients: File,
}

impl Network {
    /// Creates both namespaces. Leaves this thread, and all that it starts, in the servers' namespace.
    pub fn new(client_core: usize) -> io::Result<Self> {
        let clients = sys::new_network_namespace().map_err(|error| {
            io::Error::other(format!("no network namespace ({error}); run this as root"))
        })?;
        let network = Self { clients, servers: sys::new_network_namespace()? };
        let far_end = format!("/proc/{}/fd/{}", std::process::id(), network.clients.as_raw_fd());
        output(
            Command::new("ip")
                .args(["link", "add", "wire", "type", "veth", "peer", "wire", "netns", &far_end]),
        )?;
        configure(SERVER, 0)?;
        network.at(ClientLocation::Remote, |_| configure(CLIENT, client_core))?;
        Ok(network)
    }

    /// Runs `work` at a client's place, with the servers' address as it is seen from there. Sockets stay where they were made.
    pub fn at<T>(
        &self,
        peer: ClientLocation,
        work: impl FnOnce(Ipv4Addr) -> io::Result<T>,
    ) -> io::Result<T> {
        if peer == ClientLocation::Local {
            return work(Ipv4Addr::LOCALHOST);
        }
        move_into_link_name_space(self.clients.as_fd(), Some(LinkNameSpaceType::Network))?;
        let result = work(SERVER);
        move_into_link_name_space(self.servers.as_fd(), Some(LinkNameSpaceType::Network))?;
        result
    }
}

/// Sets up this thread's namespace. It receives on its own core, as a machine does; otherwise the sender would run the receiver's TCP.
fn configure(address: Ipv4Addr, core: usize) -> io::Result<()> {
    let script = format!(
        "ip address add {address}/24 dev wire
         ip link set lo up
         ip link set wire up
         ip route replace 10.213.0.0/24 dev wire congctl cubic
         ip route replace local 127.0.0.1 dev lo table local congctl cubic
         ip route replace local {address} dev wire table local congctl cubic
         mount -t sysfs sysfs /sys
         echo {:x} > /sys/class/net/wire/queues/rx-0/rps_cpus",
        1 << core
    );
    // sysfs shows the devices of the namespace that mounted it, so the script gets mounts of its own.
    output(Command::new("unshare").args(["--mount", "sh", "-ec", &script])).map(drop)
}

/// Runs a command, and returns its standard output. Fails unless the command succeeds.
pub fn output(command: &mut Command) -> io::Result<String> {
    let output = command.output()?;
    if !output.status.success() {
        let stderr = String::from_utf8_lossy(&output.stderr);
        return Err(io::Error::other(format!(
            "{}: {}",
            command.get_program().display(),
            stderr.trim()
        )));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
