//! The name and the address by which others know a node.
use std::net::SocketAddr;

use straightway_proxy::PublicUrl;

use crate::config::settings::ServedHost;
use crate::public_address;
use crate::state::NodeState;

/// Returns the URL of the first data listener, or an empty string if there is none.
pub(super) fn url(data: &[SocketAddr], uses_tls: bool) -> String {
    let scheme = if uses_tls { "https" } else { "http" };
    data.first().map_or_else(String::new, |data| format!("{scheme}://{data}"))
}

/// Returns the machine's host name, which is the default node name.
pub(super) fn host_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

/// Returns the URL that the startup output tells clients to use for `listener`.
pub(super) fn public_url(node: &NodeState, listener: Option<&SocketAddr>) -> Option<PublicUrl> {
    public_address::suggested_url(node, &authority(*listener?, &node.request_settings.hosts))
}

/// Guesses the `host:port` at which clients can reach `listener`. A wildcard address is replaced by the first of `hosts`, or else by the
/// machine's host name.
fn authority(listener: SocketAddr, hosts: &[ServedHost]) -> String {
    if !listener.ip().is_unspecified() {
        // Rebuild the address to drop any IPv6 zone ID, which is meaningless on another machine.
        return SocketAddr::new(listener.ip(), listener.port()).to_string();
    }
    let host = hosts.first().map_or_else(host_name, |host| host.as_str().to_owned());
    format!("{host}:{}", listener.port())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_are_given_a_host_that_they_can_use() {
        let service = [ServedHost::new("service").unwrap()];
        assert_eq!(authority("[::1]:80".parse().unwrap(), &service), "[::1]:80");
        for all in ["0.0.0.0:80", "[::]:80"] {
            assert_eq!(authority(all.parse().unwrap(), &[]), format!("{}:80", host_name()));
            assert_eq!(authority(all.parse().unwrap(), &service), "service:80");
        }
    }
}
