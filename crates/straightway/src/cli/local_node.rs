//! [`LocalNode`]: finds a node's addresses and token in the local configuration file.
//!
//! The file may be untrusted, for example if it came with a download. Commands therefore use it only if all its listener addresses belong
//! to this machine, and send its token only to those addresses.
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use crate::client::address_of;
use crate::config::options::{DEFAULT_FILE, read_token};
use crate::config::outline::{self, ConfigOutline, check_small_regular_file};
use crate::config::settings::{NodeSettings, Secret};
use crate::config::values::parse_path;
use crate::state::addresses::NodeAddresses;

const CONFIG_VARIABLE: &str = "STRAIGHTWAY_CONFIG";

/// A node on this machine, as its settings describe it.
#[derive(Debug, Clone)]
pub(super) struct LocalNode {
    pub(super) config_path: PathBuf,
    /// The configuration file's path as shown in error messages. It includes a remark if the file has a syntax error, because an address or
    /// token may then have been missed.
    pub(super) label: String,
    /// Whether the user specified the configuration file explicitly, in which case the file is trusted.
    is_explicit: bool,
    /// The URL scheme and address of each data listener, in order of preference. Commands connect to the first.
    data_listeners: Vec<(&'static str, SocketAddr)>,
    admin_listener: SocketAddr,
    /// Whether the settings specify the `admin` address explicitly.
    pub(super) has_admin: bool,
    /// Whether the node's first cache file exists, which shows that it has run on this machine.
    pub(super) has_cache: bool,
    pub(super) certificate: Option<PathBuf>,
    /// The path of the most privileged token file in the settings.
    pub(super) token_file: Option<PathBuf>,
    /// The path of the first file in the settings whose token may only read.
    pub(super) read_token_file: Option<PathBuf>,
}

impl LocalNode {
    /// Reads the node's settings from the file in `STRAIGHTWAY_CONFIG`, or else from `straightway.toml`. Returns `None` if the variable is
    /// unset and that file does not exist, and an error message if the file cannot be used.
    pub(super) fn find() -> Option<Result<Self, String>> {
        let env_var = |name: &str| std::env::var(name).ok().filter(|text| !text.is_empty());
        let explicit_path = env_var(CONFIG_VARIABLE);
        let config_path = parse_path(explicit_path.as_deref().unwrap_or(DEFAULT_FILE));
        if explicit_path.is_none() {
            let owner_uid = config_path.symlink_metadata().ok()?.uid();
            if owner_uid != 0 && owner_uid != rustix::process::geteuid().as_raw() {
                return Some(Err(format!(
                    "{DEFAULT_FILE} belongs to another user; to use it, name it in {CONFIG_VARIABLE}"
                )));
            }
        }
        let node = Self::read(&config_path, explicit_path.is_some(), env_var, is_local_address);
        Some(node.map_err(|reason| format!("{} is not used: {reason}", config_path.display())))
    }

    pub(super) fn read(
        file: &Path,
        is_explicit: bool,
        env_var: impl Fn(&str) -> Option<String>,
        is_local: impl Fn(SocketAddr) -> bool,
    ) -> Result<Self, String> {
        let outline = ConfigOutline::read(file)?;
        let setting = |key: &str| {
            env_var(&format!("STRAIGHTWAY_{}", key.to_uppercase()))
                .or_else(|| outline.setting_text(key))
        };
        let listeners =
            |key: &str| setting(key).as_deref().map(outline::parse_listeners).transpose();
        let file_of = |key: &str| setting(key).as_deref().map(parse_path);
        // Look for relative paths beside the configuration file first. The node resolves them against its working directory, which is
        // usually that folder.
        let locate = |name: PathBuf| {
            let sibling_path = file.with_file_name("").join(&name);
            if sibling_path.exists() { sibling_path } else { name }
        };
        let defaults = NodeSettings::default();
        let certificate = file_of("tls_cert").map(locate);
        let scheme = if certificate.is_some() { "https" } else { "http" };
        let main_addresses = listeners("listen")?.unwrap_or(defaults.listen);
        let plain_addresses = listeners("listen_plain")?.unwrap_or_default();
        let mut data_listeners: Vec<_> =
            main_addresses.into_iter().map(|address| (scheme, address)).collect();
        data_listeners.extend(plain_addresses.into_iter().map(|address| ("http", address)));
        data_listeners.retain(|(_, address)| address.port() != 0);
        data_listeners.sort_by_key(listener_sort_key);
        let explicit_admin = listeners("admin")?.and_then(|configured| configured.first().copied());
        let admin_listener = explicit_admin.unwrap_or(defaults.admin);
        let mut addresses =
            data_listeners.iter().map(|(_, address)| *address).chain([admin_listener]);
        if let Some(remote_address) = addresses.find(|address| !is_local(connect_address(*address)))
        {
            return Err(format!(
                "{remote_address} is no address of this machine; name the node with --url"
            ));
        }
        let token_file_for = |access: &str| outline.token_files(access).into_iter().next();
        let read_token_file = file_of("read_token_file").or_else(|| token_file_for("read"));
        let token_file = file_of("token_file")
            .or_else(|| token_file_for("admin"))
            .or_else(|| token_file_for("write"))
            .or_else(|| read_token_file.clone());
        let cache =
            setting("cache").as_deref().and_then(outline::first_disk).unwrap_or(defaults.cache);
        let remark = if outline.is_malformed() {
            ", which has a syntax error that straightway check shows"
        } else {
            ""
        };
        Ok(Self {
            config_path: file.to_owned(),
            label: format!("{}{remark}", file.display()),
            is_explicit,
            data_listeners,
            admin_listener,
            has_cache: locate(cache).exists(),
            has_admin: explicit_admin.is_some(),
            certificate: certificate.filter(|file| check_small_regular_file(file).is_ok()),
            token_file: token_file.map(locate),
            read_token_file: read_token_file.map(locate),
        })
    }

    /// Replaces the configured addresses with the addresses that the running node actually listens on.
    pub(super) fn adopt_addresses(
        &mut self,
        actual_addresses: &NodeAddresses,
        admin_listener: SocketAddr,
    ) {
        self.admin_listener = admin_listener;
        let mut data_listeners: Vec<_> =
            actual_addresses.http.iter().map(|address| ("http", *address)).collect();
        data_listeners.extend(actual_addresses.https.iter().map(|address| ("https", *address)));
        data_listeners.retain(|(_, address)| is_local_address(connect_address(*address)));
        data_listeners.sort_by_key(listener_sort_key);
        if !data_listeners.is_empty() {
            self.data_listeners = data_listeners;
        }
    }

    /// Whether a running node listens on the configuration file's preferred data address. `actual_addresses` holds the addresses that the
    /// node has reported.
    pub(super) fn matches_addresses(&self, actual_addresses: &NodeAddresses) -> bool {
        let Some(&(scheme, expected_address)) = self.data_listeners.first() else { return false };
        let listeners =
            if scheme == "https" { &actual_addresses.https } else { &actual_addresses.http };
        listeners.iter().any(|listener| {
            *listener == connect_address(expected_address)
                || (listener.ip().is_unspecified() && listener.port() == expected_address.port())
        })
    }

    /// Returns the address for connecting to the preferred data listener. `None` if all configured ports are 0.
    pub(super) fn data_address(&self) -> Option<SocketAddr> {
        self.data_listeners.first().map(|(_, address)| connect_address(*address))
    }

    pub(super) fn admin_address(&self) -> SocketAddr {
        connect_address(self.admin_listener)
    }

    /// The URL of the preferred data listener. `None` if the configured port is 0, so the real port is unknown.
    pub(super) fn url(&self) -> Option<String> {
        self.data_listeners
            .first()
            .map(|(scheme, address)| format!("{scheme}://{}", connect_address(*address)))
    }

    /// The URL of the admin listener. `None` if the configured port is 0, so the real port is unknown.
    pub(super) fn admin_url(&self) -> Option<String> {
        (self.admin_listener.port() != 0)
            .then(|| format!("http://{}", connect_address(self.admin_listener)))
    }

    /// Whether `url` certainly points to one of this node's listeners. False if the host would need a DNS lookup.
    pub(super) fn listens_at(&self, url: &str) -> bool {
        let Some(address) = address_of(url).map(connect_address) else { return false };
        self.data_listeners.iter().map(|(_, listener)| listener).chain([&self.admin_listener]).any(
            |listener| {
                let matches_wildcard = listener.ip().is_unspecified()
                    && listener.port() == address.port()
                    && (listener.is_ipv6() || address.is_ipv4());
                *listener == address || (matches_wildcard && is_local_address(address))
            },
        )
    }

    /// Reads the token in `file`, which the settings name.
    pub(super) fn load_token(&self, file: &Path) -> Result<Secret, String> {
        read_token(&self.trusted_token_path(file)?).map_err(|error| error.to_string())
    }

    /// Returns the canonical path of a token file. Unless the user chose the configuration file explicitly, the token file must be inside
    /// the configuration's folder or end in `.token`. This prevents an untrusted configuration from having any file sent as a token.
    pub(super) fn trusted_token_path(&self, file: &Path) -> Result<PathBuf, String> {
        check_small_regular_file(file)?;
        let canonical_path =
            file.canonicalize().map_err(|error| format!("{}: {error}", file.display()))?;
        let folder = self.config_path.with_file_name(".").canonicalize();
        let is_allowed_path = folder.is_ok_and(|folder| canonical_path.starts_with(folder))
            || canonical_path.extension().is_some_and(|extension| extension == "token");
        if !self.is_explicit && !is_allowed_path {
            let name = file.display();
            return Err(format!(
                "{name} is outside this folder; name the settings in {CONFIG_VARIABLE}"
            ));
        }
        Ok(canonical_path)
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
    let wildcard_ip: IpAddr =
        if address.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let source = || -> std::io::Result<SocketAddr> {
        let socket = UdpSocket::bind((wildcard_ip, 0))?;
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
        node.is_explicit = true;
        assert_eq!(node.load_token(&link).unwrap().expose(), "s3cret");
    }
}
