//! [`LocalNode`]: finds a node's addresses and token in the local configuration file.
//!
//! The file may be untrusted, for example if it came with a download. Commands therefore use it only if all its listener addresses belong
//! to this machine, and send its token only to those addresses.
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use crate::client::address_of;
use crate::config::options::{DEFAULT_FILE, read_token};
use crate::config::outline::{self, ConfigOutline, check_regular};
use crate::config::settings::{NodeSettings, Secret};
use crate::config::values::parse_path;
use crate::state::addresses::NodeAddresses;

const CONFIG_VARIABLE: &str = "STRAIGHTWAY_CONFIG";

/// A node on this machine, as its settings describe it.
#[derive(Debug, Clone)]
pub(super) struct LocalNode {
    pub(super) file: PathBuf,
    /// The configuration file's path as shown in error messages. It includes a remark if the file has a syntax error, because an address or
    /// token may then have been missed.
    pub(super) label: String,
    /// Whether the user specified the configuration file explicitly, in which case the file is trusted.
    is_named: bool,
    /// The URL scheme and address of each data listener, in order of preference. Commands connect to the first.
    data: Vec<(&'static str, SocketAddr)>,
    admin: SocketAddr,
    /// Whether the settings specify the `admin` address explicitly.
    pub(super) has_admin: bool,
    /// Whether the node's first cache file exists, which shows that it has run on this machine.
    pub(super) has_cache: bool,
    pub(super) certificate: Option<PathBuf>,
    /// The path of the most privileged token file in the settings.
    pub(super) token_file: Option<PathBuf>,
}

impl LocalNode {
    /// Reads the node's settings from the file in `STRAIGHTWAY_CONFIG`, or else from `straightway.toml`. Returns `None` if the variable is
    /// unset and that file does not exist, and an error message if the file cannot be used.
    pub(super) fn find() -> Option<Result<Self, String>> {
        let variable = |name: &str| std::env::var(name).ok().filter(|text| !text.is_empty());
        let named = variable(CONFIG_VARIABLE);
        let file = parse_path(named.as_deref().unwrap_or(DEFAULT_FILE));
        if named.is_none() {
            let owner = file.symlink_metadata().ok()?.uid();
            if owner != 0 && owner != rustix::process::geteuid().as_raw() {
                return Some(Err(format!(
                    "{DEFAULT_FILE} belongs to another user; to use it, name it in {CONFIG_VARIABLE}"
                )));
            }
        }
        let node = Self::read(&file, named.is_some(), variable, is_local_address);
        Some(node.map_err(|why| format!("{} is not used: {why}", file.display())))
    }

    pub(super) fn read(
        file: &Path,
        is_named: bool,
        variable: impl Fn(&str) -> Option<String>,
        is_local: impl Fn(SocketAddr) -> bool,
    ) -> Result<Self, String> {
        let outline = ConfigOutline::read(file)?;
        let text = |key: &str| {
            variable(&format!("STRAIGHTWAY_{}", key.to_uppercase())).or_else(|| outline.text(key))
        };
        let listeners = |key: &str| text(key).as_deref().map(outline::parse_listeners).transpose();
        let file_of = |key: &str| text(key).as_deref().map(parse_path);
        // Look for relative paths beside the configuration file first. The node resolves them against its working directory, which is
        // usually that folder.
        let locate = |name: PathBuf| {
            let beside = file.with_file_name("").join(&name);
            if beside.exists() { beside } else { name }
        };
        let defaults = NodeSettings::default();
        let certificate = file_of("tls_cert").map(locate);
        let scheme = if certificate.is_some() { "https" } else { "http" };
        let first = listeners("listen")?.unwrap_or(defaults.listen);
        let plain = listeners("listen_plain")?.unwrap_or_default();
        let mut data: Vec<_> = first.into_iter().map(|address| (scheme, address)).collect();
        data.extend(plain.into_iter().map(|address| ("http", address)));
        data.retain(|(_, address)| address.port() != 0);
        data.sort_by_key(listener_sort_key);
        let named_admin = listeners("admin")?.and_then(|all| all.first().copied());
        let admin = named_admin.unwrap_or(defaults.admin);
        let mut addresses = data.iter().map(|(_, address)| *address).chain([admin]);
        if let Some(foreign) = addresses.find(|address| !is_local(connect_address(*address))) {
            return Err(format!(
                "{foreign} is no address of this machine; name the node with --url"
            ));
        }
        let of_table = |access: &str| outline.token_files(access).into_iter().next();
        let token_file = file_of("token_file")
            .or_else(|| of_table("admin"))
            .or_else(|| of_table("write"))
            .or_else(|| file_of("read_token_file"))
            .or_else(|| of_table("read"));
        let cache =
            text("cache").as_deref().and_then(outline::first_disk).unwrap_or(defaults.cache);
        let remark = if outline.is_malformed() {
            ", which has a syntax error that straightway check shows"
        } else {
            ""
        };
        Ok(Self {
            file: file.to_owned(),
            label: format!("{}{remark}", file.display()),
            is_named,
            data,
            admin,
            has_cache: locate(cache).exists(),
            has_admin: named_admin.is_some(),
            certificate: certificate.filter(|file| check_regular(file).is_ok()),
            token_file: token_file.map(locate),
        })
    }

    /// Replaces the configured addresses with the addresses that the running node actually listens on.
    pub(super) fn adopt_addresses(&mut self, running: &NodeAddresses, admin: SocketAddr) {
        self.admin = admin;
        let mut data: Vec<_> = running.http.iter().map(|address| ("http", *address)).collect();
        data.extend(running.https.iter().map(|address| ("https", *address)));
        data.retain(|(_, address)| is_local_address(connect_address(*address)));
        data.sort_by_key(listener_sort_key);
        if !data.is_empty() {
            self.data = data;
        }
    }

    /// Whether a running node listens on the configuration file's preferred data address. `running` holds the addresses that the node has
    /// reported.
    pub(super) fn matches_addresses(&self, running: &NodeAddresses) -> bool {
        let Some(&(scheme, wanted)) = self.data.first() else { return false };
        let listeners = if scheme == "https" { &running.https } else { &running.http };
        listeners.iter().any(|listener| {
            *listener == connect_address(wanted)
                || (listener.ip().is_unspecified() && listener.port() == wanted.port())
        })
    }

    /// Returns the address for connecting to the preferred data listener. `None` if all configured ports are 0.
    pub(super) fn data_address(&self) -> Option<SocketAddr> {
        self.data.first().map(|(_, address)| connect_address(*address))
    }

    pub(super) fn admin_address(&self) -> SocketAddr {
        connect_address(self.admin)
    }

    /// The URL of the preferred data listener. `None` if the configured port is 0, so the real port is unknown.
    pub(super) fn url(&self) -> Option<String> {
        self.data
            .first()
            .map(|(scheme, address)| format!("{scheme}://{}", connect_address(*address)))
    }

    /// The URL of the admin listener. `None` if the configured port is 0, so the real port is unknown.
    pub(super) fn admin_url(&self) -> Option<String> {
        (self.admin.port() != 0).then(|| format!("http://{}", connect_address(self.admin)))
    }

    /// Whether `url` certainly points to one of this node's listeners. False if the host would need a DNS lookup.
    pub(super) fn listens_at(&self, url: &str) -> bool {
        let Some(address) = address_of(url).map(connect_address) else { return false };
        self.data.iter().map(|(_, listener)| listener).chain([&self.admin]).any(|listener| {
            let takes_all = listener.ip().is_unspecified()
                && listener.port() == address.port()
                && (listener.is_ipv6() || address.is_ipv4());
            *listener == address || (takes_all && is_local_address(address))
        })
    }

    /// Reads the token in `file`. Unless the user chose the configuration file explicitly, the token file must be inside the
    /// configuration's folder or end in `.token`. This prevents an untrusted configuration from having an arbitrary file sent as a token.
    pub(super) fn load_token(&self, file: &Path) -> Result<Secret, String> {
        check_regular(file)?;
        let real = file.canonicalize().map_err(|error| format!("{}: {error}", file.display()))?;
        let folder = self.file.with_file_name(".").canonicalize();
        let is_token = folder.is_ok_and(|folder| real.starts_with(folder))
            || real.extension().is_some_and(|extension| extension == "token");
        if !self.is_named && !is_token {
            let name = file.display();
            return Err(format!(
                "{name} is outside this folder; name the settings in {CONFIG_VARIABLE}"
            ));
        }
        read_token(&real).map_err(|error| error.to_string())
    }
}

/// The sort key of a data listener. Commands prefer one without TLS, then the default address, and then one on loopback.
fn listener_sort_key((scheme, address): &(&'static str, SocketAddr)) -> [bool; 3] {
    let is_default = NodeSettings::default().listen.contains(&connect_address(*address));
    [*scheme == "https", !is_default, !address.ip().is_loopback()]
}

/// Returns an address for connecting to `listener`. A wildcard IP address such as `0.0.0.0` is replaced with loopback.
pub(super) fn connect_address(listener: SocketAddr) -> SocketAddr {
    if listener.ip().is_unspecified() {
        (Ipv4Addr::LOCALHOST, listener.port()).into()
    } else {
        listener
    }
}

/// Whether `address` belongs to this machine, according to the routing table. Sends no packet. Trying to bind the address would be
/// unreliable, because `ip_nonlocal_bind` allows binding any address.
fn is_local_address(address: SocketAddr) -> bool {
    let any: IpAddr =
        if address.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let source = || -> std::io::Result<SocketAddr> {
        let socket = UdpSocket::bind((any, 0))?;
        socket.connect(address)?;
        socket.local_addr()
    };
    address.ip().is_loopback() || source().is_ok_and(|source| source.ip() == address.ip())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The node of these settings, on a machine with the address 192.0.2.1.
    fn node(folder: &Path, text: &str) -> Result<LocalNode, String> {
        let file = folder.join(DEFAULT_FILE);
        std::fs::write(&file, text).unwrap();
        let is_local =
            |at: SocketAddr| at.ip().is_loopback() || at.ip() == Ipv4Addr::new(192, 0, 2, 1);
        LocalNode::read(&file, false, |_| None, is_local)
    }

    #[test]
    fn settings_lead_only_to_this_machine() {
        let dir = tempfile::tempdir().unwrap();
        for (text, expected) in [
            ("", Some("http://127.0.0.1:8080")),
            ("\u{feff}listen = ':90'\r\nsise = \r\n", Some("http://127.0.0.1:90")),
            ("listen = '192.0.2.1:90'", Some("http://192.0.2.1:90")),
            ("listen = ['192.0.2.1:90', '[::1]:91']", Some("http://[::1]:91")),
            ("listen = ':90'\ntls_cert = 'c'", Some("https://127.0.0.1:90")),
            ("listen_plain = ':91'\ntls_cert = 'c'", Some("http://127.0.0.1:91")),
            ("listen = ':0'", None),
            ("listen = '192.0.2.2:90'", None),
            ("admin = '192.0.2.2:90'", None),
            ("listen = 'a.example:90'", None),
        ] {
            let url = node(dir.path(), text).ok().and_then(|node| node.url());
            assert_eq!(url.as_deref(), expected, "{text}");
        }
    }

    #[test]
    fn errors_mention_invalid_syntax_in_the_settings() {
        let dir = tempfile::tempdir().unwrap();
        for (text, is_malformed) in [
            ("\u{feff}token_file = 'a'\r\n", false),
            ("token_file\u{a0}= 'a'", true),
            ("```toml\ntoken_file = 'a'\n```", true),
        ] {
            let label = node(dir.path(), text).unwrap().label;
            assert_eq!(label.contains("straightway check"), is_malformed, "{text}");
        }
    }

    #[test]
    fn other_ports_and_names_are_other_nodes() {
        let dir = tempfile::tempdir().unwrap();
        let node = node(dir.path(), "listen = '0.0.0.0:90'").unwrap();
        for url in [":90", "http://localhost:90/", "127.0.0.2:90", "127.0.0.1:8081"] {
            assert!(node.listens_at(url), "{url}");
        }
        for url in [":91", "a.example:90", "[::1]:90", "127.0.0.2:8081", ""] {
            assert!(!node.listens_at(url), "{url}");
        }
    }

    #[test]
    fn a_file_elsewhere_is_a_token_only_for_named_settings() {
        let dir = tempfile::tempdir().unwrap();
        let password = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&password, "s3cret").unwrap();
        let link = dir.path().join("admin.token");
        std::os::unix::fs::symlink(&password, &link).unwrap();
        let mut node = node(dir.path(), "[[token]]\nfile = 'admin.token'").unwrap();
        assert_eq!(node.token_file.as_ref(), Some(&link));
        assert!(node.load_token(&link).is_err());
        node.is_named = true;
        assert_eq!(node.load_token(&link).unwrap().expose(), "s3cret");
    }
}
