//! Decides whether a command contacts the node in the local configuration file, or the node at the default addresses.
//!
//! The file alone is unreliable: flags may have overridden it, it may have been edited since startup, or its node may be stopped. This
//! module therefore probes the listeners.
use std::io;
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use clap::ArgMatches;
use clap::parser::ValueSource;
use http::{HeaderMap, Method};

use super::global::GlobalOptions;
use super::local_node::{LocalNode, connect_address};
use super::output::escape_controls;
use crate::client::{Client, address_of};
use crate::config::settings::NodeSettings;
use crate::state::addresses::{NodeAddresses, config_id};

/// How long to wait for a listener on this machine to answer.
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);

/// How much damage a command could do if it were sent to the wrong node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CommandRisk {
    Harmless,
    Replaces,
    Removes,
}

impl CommandRisk {
    /// Returns how much damage the command in `matches` could do if it were sent to the wrong node. `None` if the command contacts no node.
    fn from_matches(matches: &ArgMatches) -> Option<Self> {
        let (name, arguments) = matches.subcommand()?;
        Some(match name {
            "serve" | "check" | "fsck" | "probe" | "completions" | "man" => return None,
            "get" | "ls" | "du" | "stat" | "explain" | "watch" | "top" | "history" | "env" => {
                Self::Harmless
            }
            "cluster" if arguments.subcommand_name() == Some("status") => Self::Harmless,
            "cluster" if arguments.subcommand_name() != Some("remove") => Self::Replaces,
            "sync" if !arguments.get_flag("delete") => Self::Replaces,
            "put" | "warm" | "import" | "export" | "verify" | "reload" | "confirm" | "bench" => {
                Self::Replaces
            }
            _ => Self::Removes,
        })
    }
}

/// Queries the listeners of this machine, without sending a token.
trait Machine {
    fn accepts(&self, listener: SocketAddr) -> bool;
    /// Asks the admin listener at `admin` for its node's addresses. Fails if no node listens there, the node is still starting, or
    /// it is too old to support the query.
    fn ask(&self, admin: SocketAddr) -> io::Result<NodeAddresses>;
}

struct ThisMachine;

impl Machine for ThisMachine {
    fn accepts(&self, listener: SocketAddr) -> bool {
        TcpStream::connect_timeout(&listener, PROBE_TIMEOUT).is_ok()
    }

    fn ask(&self, admin: SocketAddr) -> io::Result<NodeAddresses> {
        let client =
            Client::new(&format!("http://{admin}"), None, None).map_err(io::Error::other)?;
        let request = Box::pin(async {
            let response = client
                .send(Method::GET, "/api/listeners", HeaderMap::new(), None)
                .await
                .map_err(io::Error::other)?;
            serde_json::from_str::<NodeAddresses>(&response.text(64 * 1024).await)
                .map_err(io::Error::other)
        });
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(async { tokio::time::timeout(PROBE_TIMEOUT, request).await })?
    }
}

/// Fills in the node addresses that no flag or environment variable specifies. Fails if the command might modify a different node than the
/// user intends.
pub(super) fn resolve_addresses(
    global: &mut GlobalOptions,
    matches: &ArgMatches,
) -> Result<(), String> {
    let Some(harm) = CommandRisk::from_matches(matches) else { return Ok(()) };
    let has_url = matches.value_source("url") != Some(ValueSource::DefaultValue);
    global.local = LocalNode::find();
    choose(global, has_url, harm, &ThisMachine)
}

fn choose(
    global: &mut GlobalOptions,
    has_url: bool,
    harm: CommandRisk,
    machine: &impl Machine,
) -> Result<(), String> {
    let Some(Ok(mut node)) = global.local.clone() else { return Ok(()) };
    let config_path = node.config_path.display().to_string();
    let explicit_urls: Vec<_> =
        global.admin_url.iter().chain(has_url.then_some(&global.url)).collect();
    if !explicit_urls.is_empty() && !explicit_urls.iter().any(|url| node.listens_at(url)) {
        global.local =
            Some(Err(format!("{config_path} is not used, because it has other addresses")));
        return Ok(());
    }
    let Some(data_address) = address_of(&global.url).map(connect_address) else { return Ok(()) };
    if has_url {
        if global.admin_url.is_none() && should_use_configured_admin(&node, data_address, machine) {
            global.admin_url = node.admin_url();
        }
        return Ok(());
    }
    let explicit_admin = global.admin_url.as_deref().and_then(address_of).map(connect_address);
    let admin_address = explicit_admin.unwrap_or_else(|| NodeSettings::default().admin);
    let has_defaults =
        node.url().as_ref() == Some(&global.url) && node.admin_address() == admin_address;
    if has_defaults
        || locate(&mut node, admin_address, machine)
        || !(machine.accepts(admin_address) || machine.accepts(data_address))
    {
        global.admin_url = global.admin_url.take().or_else(|| node.admin_url());
        if let Some(url) = node.url() {
            global.url = url;
        }
        global.local = Some(Ok(node));
        return Ok(());
    }
    let reason = format!("the node of {config_path} does not answer at the addresses in that file");
    // An existing cache file shows that the configuration belongs to a real but stopped node, rather than being an example or a draft. The
    // user then probably meant to write to that node.
    let is_risky =
        harm == CommandRisk::Removes || (harm == CommandRisk::Replaces && node.has_cache);
    let is_explicit = explicit_admin.is_some() && machine.accepts(admin_address);
    if is_risky && !is_explicit {
        return Err(format!(
            "{reason}; start it, or add --url {data_address} if you mean the node at that address"
        ));
    }
    if !global.quiet && !global.json {
        eprintln!("warning: {}, so this command goes to {data_address}", escape_controls(&reason));
    }
    global.local = Some(Err(reason));
    Ok(())
}

/// Returns whether the node described by the configuration file is running. Looks for it at the admin address in the file, and then at
/// `default_admin`. If a running node reports that it was started with this file, its actual addresses are copied into `node`.
fn locate(node: &mut LocalNode, default_admin: SocketAddr, machine: &impl Machine) -> bool {
    let id = config_id(&node.config_path).ok();
    let mut admin_addresses = vec![node.admin_address(), default_admin];
    admin_addresses.dedup();
    for admin in admin_addresses {
        let Ok(actual_addresses) = machine.ask(admin) else { continue };
        if id.is_some() && actual_addresses.config_id == id {
            node.adopt_addresses(&actual_addresses, admin);
            return true;
        }
        // Every configuration without `admin` uses this default address, so an unrelated node may have answered. Require the data address
        // to match too.
        if node.admin_address() == default_admin && !node.matches_addresses(&actual_addresses) {
            return false;
        }
    }
    // No node confirmed that it uses this file, which happens with a container, an older release or a copied file. Fall back to checking
    // that both addresses accept connections.
    machine.accepts(node.admin_address())
        && node.data_address().is_some_and(|data_address| machine.accepts(data_address))
}

/// Whether the admin address in the configuration file should be used for the node that listens on `data_address`. Probes the admin
/// address, because the node may have been started with a different `--admin`.
fn should_use_configured_admin(
    node: &LocalNode,
    data_address: SocketAddr,
    machine: &impl Machine,
) -> bool {
    // The file's implicit admin address is not needed for 127.0.0.1, because commands already try the data port plus one and then the
    // default admin address.
    if !node.has_admin && data_address.ip() == std::net::Ipv4Addr::LOCALHOST {
        return false;
    }
    match machine.ask(node.admin_address()) {
        Ok(actual_addresses) => node.matches_addresses(&actual_addresses),
        Err(_) => machine.accepts(node.admin_address()) || !machine.accepts(data_address),
    }
}

#[cfg(test)]
mod tests {
    use clap::FromArgMatches as _;

    use super::*;

    const MOVED: &str = "listen = ':90'\nadmin = ':95'";

    /// The data port and the admin port of a running node, and whether it was started with the file.
    type Running = (u16, u16, bool);

    struct Simulated<'a> {
        nodes: &'a [Running],
        id: Option<String>,
    }

    impl Machine for Simulated<'_> {
        fn accepts(&self, listener: SocketAddr) -> bool {
            self.nodes.iter().any(|node| node.0 == listener.port() || node.1 == listener.port())
        }

        fn ask(&self, admin: SocketAddr) -> io::Result<NodeAddresses> {
            let (data, _, has_file) = *self
                .nodes
                .iter()
                .find(|node| node.1 == admin.port())
                .ok_or(io::ErrorKind::ConnectionRefused)?;
            Ok(NodeAddresses {
                config_id: self.id.clone().filter(|_| has_file),
                http: vec![SocketAddr::from(([127, 0, 0, 1], data))],
                https: Vec::new(),
            })
        }
    }

    /// The ports that a command takes, with `usual` for an admin listener that is chosen as without a file.
    fn chosen(settings: &str, nodes: &[Running], line: &str) -> String {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("straightway.toml");
        std::fs::write(&file, settings).unwrap();
        std::fs::write(dir.path().join("used.cache"), "").unwrap();
        let words = std::iter::once("straightway").chain(line.split(' '));
        let matches = super::super::command().try_get_matches_from(words).unwrap();
        let mut global = GlobalOptions::from_arg_matches(&matches).unwrap();
        global.local = Some(LocalNode::read(&file, false, |_| None, |_| true));
        let machine = Simulated { nodes, id: config_id(&file).ok() };
        if choose(
            &mut global,
            line.contains("--url"),
            CommandRisk::from_matches(&matches).unwrap(),
            &machine,
        )
        .is_err()
        {
            return "refused".to_owned();
        }
        let admin = global.admin_url.as_deref().unwrap_or("usual");
        format!("{} {admin}", global.url).replace("http://127.0.0.1", "")
    }

    #[test]
    fn the_node_of_a_file_is_found_where_its_flags_have_put_it() {
        for (nodes, expected) in [
            (&[(8080, 8081, true)][..], ":8080 :8081"),
            (&[(70, 95, true), (8080, 8081, false)], ":70 :95"),
            (&[(90, 95, false), (8080, 8081, true)], ":8080 :8081"),
            (&[(90, 95, false), (8080, 8081, false)], ":90 :95"),
            (&[], ":90 :95"),
        ] {
            assert_eq!(chosen(MOVED, nodes, "rm a"), expected, "{nodes:?}");
        }
        assert_eq!(chosen(MOVED, &[(90, 95, true)], "rm a --url :90"), ":90 :95");
        assert_eq!(chosen(MOVED, &[(90, 91, true)], "rm a --url :90"), ":90 usual");
    }

    #[test]
    fn another_node_at_the_default_addresses_is_used_but_not_harmed() {
        let other = [(8080, 8081, false)];
        for settings in [MOVED, "listen = ':90'", "admin = ':95'", "tls_cert = 'c'"] {
            for line in ["ls", "put a", "sync a b/", "cluster status", "rm a --url :8080"] {
                assert_eq!(chosen(settings, &other, line), ":8080 usual", "{settings}: {line}");
            }
            for line in ["rm a", "purge --all", "sync a b/ --delete", "cluster remove 1"] {
                assert_eq!(chosen(settings, &other, line), "refused", "{settings}: {line}");
            }
            let stopped = format!("{settings}\ncache = 'used.cache'");
            assert_eq!(chosen(&stopped, &other, "put a"), "refused", "{settings}");
        }
        assert_eq!(chosen("", &other, "rm a"), ":8080 :8081");
        assert_eq!(chosen("listen = ':90'", &[(90, 91, true), other[0]], "purge --all"), "refused");
    }
}
