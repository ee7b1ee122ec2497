//! Additional options of `serve`. New settings are declared here, because the public [`ServeOptions`](super::ServeOptions) cannot gain
//! fields.
use std::sync::Arc;

use http::Uri;
use straightway_cluster::net::ClusterSecret;
use straightway_cluster::node::PeerName;
use straightway_proxy::route::RouteTls;
use straightway_proxy::route_tls;

use super::declare::{Setting, SettingText, TakesEffect, options, read};
use super::mirror::add_mirror;
use super::{ConfigError, RouteOptions, TokenOptions};
use crate::config::pem;
use crate::config::secret_text::{is_placeholder, node_token, unquoted};
use crate::config::settings::{
    HostHeader, MoreSettings, OriginAddress, RouteSettings, ServedHost, TokenAccess, TokenSettings,
    parse_bandwidth,
};
use crate::config::token_file;
use crate::config::units::{size, trim_space_and_bom};
use crate::config::values::{
    parse_bool, parse_choice, parse_host_header, parse_listener, parse_path, read_text,
};

options! {
    /// Further settings of a node, as typed. In `straightway.toml` the same names with underscores, next to those of
    /// [`ServeOptions`](super::ServeOptions).
    #[non_exhaustive]
    pub struct MoreOptions into |more: MoreSettings, text| {
        /// Be a caching reverse proxy for this server, such as `http://127.0.0.1:3000`, or for a directory, such as ./files; repeatable for
        /// failover
        #[arg(env = "STRAIGHTWAY_ORIGIN", value_name = "URL", value_delimiter = ',', display_order = 0)]
        origin: Vec<String>, Live => add_origin(&mut more.routes, text)?,
        /// Host header that the server of --origin is sent: origin, client (which many logins need) or a name [default: origin]
        #[arg(env = "STRAIGHTWAY_HOST_HEADER", value_name = "HOST", display_order = 0)]
        host_header: Option<String>, Live => set_host_header(&mut more.routes, text)?,
        /// HTTP proxy through which origins are reached, such as `http://proxy.example:3128`, for routes that name none
        #[arg(env = "STRAIGHTWAY_PROXY", value_name = "URL", hide_env_values = true)]
        proxy: Option<String>, Live => more.proxy = Some(Arc::new(trim_space_and_bom(text).parse()?)),
        /// Hosts that are reached without the proxy, such as localhost, .example.org or 10.0.0.0/8; repeatable or comma-separated
        #[arg(env = "STRAIGHTWAY_NO_PROXY", value_name = "HOSTS", value_delimiter = ',')]
        no_proxy: Vec<String>, Live => more.no_proxy.push(trim_space_and_bom(text).parse()?),
        /// Certificates (PEM) to trust for origins besides those of the system, for routes that name none; --ca-file does the same
        #[arg(env = "STRAIGHTWAY_ORIGIN_CA_FILE", value_name = "FILE")]
        origin_ca_file: Option<String>, Live => more.origin_tls = Some(Arc::new(read_ca_file(text)?)),
        /// Maximum number of parallel requests to an origin for the slices of one large body, for routes that name no number [default: 16]
        #[arg(env = "STRAIGHTWAY_FILL_CONNECTIONS", value_name = "N")]
        fill_connections: Option<String>, Live => more.fill_connections = Some(crate::config::values::parse_fill_connections(text)?),
        /// Be a mirror of huggingface, docker or github; with =URL also of pypi, npm, crates, go, maven, conda or apt; repeatable
        #[arg(env = "STRAIGHTWAY_MIRROR", value_name = "KIND[=URL]", value_delimiter = ',', display_order = 0)]
        mirror: Vec<String>, Live => add_mirror(&mut more.routes, text)?,
        /// For an air-gapped site: ask no origin, and serve the stored responses, however old they are
        #[arg(env = "STRAIGHTWAY_OFFLINE", value_name = "BOOL", num_args = 0..=1, default_missing_value = "yes", display_order = 0)]
        offline: Option<String>, Live => more.offline = parse_bool(text)?,
        /// Further data listener, without TLS even if there is a certificate; repeatable or comma-separated
        #[arg(env = "STRAIGHTWAY_LISTEN_PLAIN", value_name = "ADDR", value_delimiter = ',')]
        listen_plain: Vec<String>, Restart => more.listen_plain.push(parse_listener(text)?),
        /// Further admin listener for other machines, such as CI runners: with TLS, and each request needs a token
        #[arg(env = "STRAIGHTWAY_ADMIN_TLS", value_name = "ADDR")]
        admin_tls: Option<String>, Restart => more.admin_tls = Some(parse_listener(text)?),
        /// Further listener with only the health checks and /metrics, for probes and Prometheus on other machines
        #[arg(env = "STRAIGHTWAY_MONITOR", value_name = "ADDR")]
        monitor: Option<String>, Restart => more.monitor = Some(parse_listener(text)?),
        /// Further listener that serves the Hugging Face mirror as a read-only S3 bucket, for vLLM and other model loaders
        #[arg(env = "STRAIGHTWAY_S3", value_name = "ADDR")]
        s3: Option<String>, Restart => more.s3 = Some(parse_listener(text)?),
        /// Accept HTTP/2 beside HTTP/1.1 on the data listeners: yes or no [default: yes]
        #[arg(env = "STRAIGHTWAY_HTTP2", value_name = "BOOL")]
        http2: Option<String>, Restart => more.http1_only = !parse_bool(text)?,
        /// Further name of this node in absolute request targets (`GET http://NAME/KEY`), with :PORT if clients use another; repeatable
        #[arg(env = "STRAIGHTWAY_HOST", value_name = "NAME", value_delimiter = ',')]
        host: Vec<String>, Restart => add_host(more, trim_space_and_bom(text))?,
        /// Address by which clients reach this node, such as `https://mirror.example/prefix`, for links and the clients' settings
        #[arg(env = "STRAIGHTWAY_PUBLIC_URL", value_name = "URL")]
        public_url: Option<String>, Restart => more.public_url = Some(trim_space_and_bom(text).parse()?),
        /// Further header of a PUT that is stored and returned to readers; repeatable
        #[arg(env = "STRAIGHTWAY_KEEP_HEADER", value_name = "NAME", value_delimiter = ',')]
        keep_header: Vec<String>, Restart => more.keep_headers.add(trim_space_and_bom(text))?,
        /// Memory for the bodies of large objects, taken as needed and given back when the system runs short; 0 leaves them to the page
        /// cache [default: the cache's size, up to a cgroup's limit less a headroom, or else half of the machine's memory; 0 for a cache
        /// of up to 1GiB, on tmpfs, and without direct I/O or vmsplice]
        #[arg(env = "STRAIGHTWAY_MEMORY", value_name = "SIZE")]
        memory: Option<String>, Live => more.memory = Some(size(text)?),
        /// Memory limit of the object index; near it, the oldest objects are evicted [default: 512MiB for each TiB of the cache, up to a
        /// quarter of the memory; at least 64MiB and what an existing cache needs]
        #[arg(env = "STRAIGHTWAY_INDEX_MEMORY", value_name = "SIZE")]
        index_memory: Option<String>, Restart => more.index_memory = Some(size(text)?),
        /// Form a cluster without tickets: the DNS name of every node, this one included, as HOST or HOST:PORT; repeatable or
        /// comma-separated
        #[arg(env = "STRAIGHTWAY_CLUSTER_PEERS", value_name = "NAMES", value_delimiter = ',')]
        cluster_peers: Vec<String>, Restart => more.peers.names.extend(parse_peer_names(text)?),
        /// File with the secret that all nodes of --cluster-peers share, of at least 32 characters
        #[arg(env = "STRAIGHTWAY_CLUSTER_SECRET_FILE", value_name = "FILE")]
        cluster_secret_file: Option<String>, Restart => more.peers.secret = Some(read_cluster_secret(text)?),
        /// Serve kept files while this member cannot reach a majority; purges and removals at the other members may not hold here then
        #[arg(env = "STRAIGHTWAY_SERVE_WITHOUT_MAJORITY", value_name = "BOOL", num_args = 0..=1, default_missing_value = "yes")]
        serve_without_majority: Option<String>, Live => more.serve_without_majority = parse_bool(text)?,
        /// Memory limit of a cluster's catalogue; above it, a PUT evicts the oldest objects from all members [default: a sixteenth of the
        /// cache, from 16MiB to 1GiB, and what an existing catalogue needs]
        #[arg(env = "STRAIGHTWAY_CATALOGUE_MEMORY", value_name = "SIZE")]
        catalogue_memory: Option<String>, Restart => more.catalogue_memory = Some(size(text)?),
        /// Serve stored objects as a web server does: index pages, lists of directories, types by file extension, and KEY for KEY?query
        #[arg(env = "STRAIGHTWAY_WEB", value_name = "BOOL", num_args = 0..=1, default_missing_value = "yes")]
        web: Option<String>, Live => more.web = parse_bool(text)?,
        /// Answer as the clients of a build tool expect: nx or bazel
        #[arg(env = "STRAIGHTWAY_PROTOCOL", value_name = "NAME")]
        protocol: Option<String>, Live => more.protocol = Some(text.parse()?),
        /// Web page that may read responses of the data listener and use the admin listener, such as `https://tools.example`; with *, all
        /// pages may read; repeatable. --origins is the older name
        #[arg(env = "STRAIGHTWAY_ALLOW_ORIGIN", value_name = "PAGE", value_delimiter = ',')]
        allow_origin: Vec<String>, Live => more.allow_origins.push(parse_web_origin(trim_space_and_bom(text))?),
        /// Require a token to read paths that begin with this, such as / or /builds/; repeatable
        #[arg(env = "STRAIGHTWAY_PRIVATE", value_name = "PATH", value_delimiter = ',')]
        private: Vec<String>, Live => more.private.push(trim_space_and_bom(text).parse()?),
        /// Answer only clients from these networks, such as 10.0.0.0/8, and others with a token for a private path; routes may name their
        /// own; repeatable
        #[arg(env = "STRAIGHTWAY_ALLOW_CLIENTS", value_name = "NETWORKS", value_delimiter = ',')]
        allow_clients: Vec<String>, Live => more.allow_clients.push(trim_space_and_bom(text).parse()?),
        /// File with a token that only allows reading private paths
        #[arg(env = "STRAIGHTWAY_READ_TOKEN_FILE", value_name = "FILE")]
        read_token_file: Option<String>, Live => more.tokens.push(TokenSettings::new(token_file::read(&parse_path(text))?, TokenAccess::Read).with_name_from_file(&parse_path(text))),
        /// Peers that begin each connection with a PROXY header, such as 10.0.0.0/8; with @PORT, on that listener only; repeatable
        #[arg(env = "STRAIGHTWAY_PROXY_PROTOCOL", value_name = "PEERS", value_delimiter = ',')]
        proxy_protocol: Vec<String>, Restart => more.proxy_protocol.push(trim_space_and_bom(text).parse()?),
        /// Proxies whose X-Forwarded-For or Forwarded header names the client, such as 10.0.0.0/8; repeatable
        #[arg(env = "STRAIGHTWAY_TRUST_PROXY", value_name = "PEERS", value_delimiter = ',')]
        trust_proxy: Vec<String>, Restart => more.trust_proxy.push(trim_space_and_bom(text).parse()?),
        /// Requests that each client address may send, such as 10/s or 600/m; further ones are answered 429 [default: no limit]
        #[arg(env = "STRAIGHTWAY_LIMIT_REQUESTS", value_name = "RATE")]
        limit_requests: Option<String>, Restart => more.client_limits.requests = Some(text.parse()?),
        /// Requests beyond that rate that a client may send at once [default: as many as the rate names]
        #[arg(env = "STRAIGHTWAY_LIMIT_BURST", value_name = "N")]
        limit_burst: Option<String>, Restart => more.client_limits.burst = Some(parse_burst(text)?),
        /// Bytes per second that each client address receives over all its connections, such as 10MiB [default: no limit]
        #[arg(env = "STRAIGHTWAY_LIMIT_BANDWIDTH", value_name = "SIZE")]
        limit_bandwidth: Option<String>, Restart => more.client_limits.bandwidth = Some(parse_bandwidth(text)?),
        /// Format of the log on standard error: text or json [default: text]
        #[arg(env = "STRAIGHTWAY_LOG_FORMAT", value_name = "FORMAT")]
        log_format: Option<String>, Restart => more.json_log = parse_choice(text, "format", &[("text", false), ("json", true)])?,
    }
    tables {
        /// The `[[route]]` tables of the configuration file. They are matched before the routes from `mirror` and `origin`. No flag sets
        /// them.
        route: RouteOptions,
        /// The `[[token]]` tables of the file. No flag sets them.
        token: TokenOptions,
    }
}

impl MoreOptions {
    /// Parses and validates the options.
    pub fn settings(&self) -> Result<MoreSettings, ConfigError> {
        let tokens = self.token.iter().map(|token| token.settings().clone()).collect();
        let mut settings = MoreSettings { tokens, ..MoreSettings::default() };
        read(Self::ALL, self, &mut settings)?;
        let routes = self.route.iter().map(|route| route.settings().clone());
        settings.routes.splice(..0, routes);
        Ok(settings)
    }

    /// The warning for a `host_header` that has no effect.
    pub(crate) fn host_header_warning(&self) -> Option<&'static str> {
        let is_folder = |text: &String| matches!(text.parse(), Ok(OriginAddress::Folder(_)));
        // `--print-config` shows the default, so writing it out must not cause a warning.
        self.host_header
            .as_ref()
            .filter(|text| parse_host_header(trim_space_and_bom(text)) != Ok(HostHeader::Origin))?;
        if self.origin.is_empty() {
            Some("has no effect without origin; a [[route]] has its own key host_header")
        } else {
            let why = "has no effect, because a folder is sent no headers; leave it out";
            self.origin.iter().all(is_folder).then_some(why)
        }
    }
}

/// Adds an `--origin` value to the catch-all route, and creates that route if needed. No other route exists at this point.
fn add_origin(routes: &mut Vec<RouteSettings>, text: &str) -> Result<(), String> {
    let origin = text.parse()?;
    match routes.first_mut() {
        Some(route) => route.origins.push(origin),
        None => routes.push(RouteSettings::new(vec![origin])),
    }
    Ok(())
}

/// Adds a `--host` value, which is `NAME` or `NAME:PORT`.
fn add_host(more: &mut MoreSettings, text: &str) -> Result<(), String> {
    let with_port =
        text.rsplit_once(':').and_then(|(name, port)| Some((name, port.parse::<u16>().ok()?)));
    let Ok(host) = ServedHost::new(with_port.map_or(text, |(name, _)| name)) else {
        return Err(format!("{text:?} is not a host name; write it as NAME or NAME:PORT"));
    };
    if matches!(with_port, Some((_, 0))) {
        return Err(format!(
            "{text:?} has port 0, which no client can reach; name a port from 1 to 65535, or none"
        ));
    }
    more.host_ports.extend(with_port.map(|(_, port)| (host.clone(), port)));
    more.hosts.push(host);
    Ok(())
}

/// Sets the `Host` header policy of the `--origin` route, if there is one. Mirrors and `[[route]]` tables are added later, so they are not
/// affected.
fn set_host_header(routes: &mut [RouteSettings], text: &str) -> Result<(), String> {
    let host = parse_host_header(trim_space_and_bom(text))?;
    if let Some(route) = routes.first_mut() {
        route.host_header = host;
    }
    Ok(())
}

fn read_ca_file(file: &str) -> Result<RouteTls, String> {
    let certificates = pem::read_certificates(&parse_path(file))
        .map_err(|error| format!("{file} cannot be used: {error}"))?;
    route_tls(&certificates, None, None)
}

/// Parses the names of peers, separated by commas or white space. Accepts a trailing comma, which templates often leave.
fn parse_peer_names(text: &str) -> Result<Vec<PeerName>, String> {
    let names = trim_space_and_bom(text)
        .split(',')
        .flat_map(str::split_whitespace)
        .map(str::parse::<PeerName>);
    names.collect::<Result<_, _>>().map_err(|error| error.to_string())
}

fn read_cluster_secret(file: &str) -> Result<ClusterSecret, String> {
    // Tools that print Base64 break long lines.
    let text: String = read_text(&parse_path(file))?.lines().map(str::trim).collect();
    let secret = node_token(&text);
    if is_placeholder(unquoted(secret)) || secret.starts_with("# ") {
        return Err(format!("{file} holds a placeholder or a comment; put only the secret in it"));
    }
    ClusterSecret::new(secret).map_err(|error| error.to_string())
}

fn parse_burst(text: &str) -> Result<u32, String> {
    let count = trim_space_and_bom(text).parse();
    count.map_err(|_| format!("{text:?} is no number; write a whole number of requests"))
}

/// Normalizes a web origin to the form that browsers send in `Origin`: without a path or a default port.
fn parse_web_origin(text: &str) -> Result<String, String> {
    if text == "*" {
        return Ok(text.to_owned());
    }
    let uri = text.parse::<Uri>().ok();
    let parts = uri.as_ref().and_then(|uri| Some((uri.scheme_str()?, uri.authority()?.as_str())));
    let is_bare = uri.as_ref().is_some_and(|uri| uri.path() == "/" && uri.query().is_none());
    match parts.filter(|(_, host)| is_bare && !host.contains(['@', '*'])) {
        Some((scheme, host)) => {
            let port = if scheme == "https" { ":443" } else { ":80" };
            let host = host.strip_suffix(port).unwrap_or(host).to_ascii_lowercase();
            Ok(format!("{scheme}://{host}"))
        }
        None => Err(format!(
            "{text:?} is not the origin of a page; write its scheme and host, such as https://tools.example, or * for all pages"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn origins_of_the_flag_make_one_route_for_all_requests() {
        let typed = ["http://127.0.0.1:3000", "https://host/", "./files"].map(str::to_owned);
        let options = MoreOptions { origin: typed.to_vec(), ..Default::default() };
        let routes = options.settings().expect("good").routes;
        assert_eq!((routes.len(), routes[0].origins.len()), (1, 3));
        assert!(routes[0].takes("any.example", "/any"));
        assert!(MoreOptions::default().settings().expect("good").routes.is_empty());
    }

    #[test]
    fn a_host_may_have_a_port() {
        let mut more = MoreSettings::default();
        for good in ["A:80", "[::1]"] {
            add_host(&mut more, good).expect("good");
        }
        for bad in [":80", "a:", "a:0", "a:65536", "http://a", "http://a:80"] {
            assert!(add_host(&mut more, bad).is_err(), "{bad}");
        }
        assert_eq!(more.hosts.iter().map(ServedHost::as_str).collect::<Vec<_>>(), ["a", "[::1]"]);
        assert_eq!(more.host_ports, [(more.hosts[0].clone(), 80)]);
    }

    #[test]
    fn pages_are_named_as_browsers_name_them() {
        for (text, expected) in [
            ("https://A.example/", Some("https://a.example")),
            ("https://a.example:443", Some("https://a.example")),
            ("http://127.0.0.1:8443", Some("http://127.0.0.1:8443")),
            ("*", Some("*")),
            ("https://a.example/x", None),
            ("https://*.example", None),
            ("https://me@a.example", None),
            ("", None),
        ] {
            assert_eq!(parse_web_origin(text).ok().as_deref(), expected, "{text}");
        }
    }

    #[test]
    fn credentials_and_nonsense_are_refused_with_a_reason() {
        for (options, key) in [
            (
                MoreOptions { keep_header: vec!["Authorization".into()], ..Default::default() },
                "keep_header",
            ),
            (MoreOptions { keep_header: vec!["a b".into()], ..Default::default() }, "keep_header"),
            (MoreOptions { host: vec!["a/b".into()], ..Default::default() }, "host"),
            (
                MoreOptions { allow_origin: vec!["a.example".into()], ..Default::default() },
                "allow_origin",
            ),
            (MoreOptions { origin: vec!["http://a?b".into()], ..Default::default() }, "origin"),
        ] {
            let error = options.settings().expect_err("refused").to_string();
            assert!(error.starts_with(key) && error.len() > key.len() + 20, "{error}");
        }
    }
}
