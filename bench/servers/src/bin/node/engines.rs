//! The contestants: how each server is started with an empty cache, and its settings. Proxies speak TLS on the port after their own.
use std::rc::Rc;
use std::{env, fs, io};

use crate::client::{RequestPattern, StopCondition};
use crate::data::{GIB, KIB, MIB};
use crate::network::ClientLocation;
use crate::report::Role;
use crate::rig::{Listener, ORIGIN_PORT, Rig};
use crate::server::{Server, ServerHome};
use crate::services::Services;

/// A server at one setting.
#[derive(Clone)]
pub struct Contestant {
    pub name: &'static str,
    pub role: Role,
    pub server: Rc<Server>,
    pub listener: Listener,
}

impl Contestant {
    fn new(name: &'static str, role: Role, server: Server) -> Self {
        Self {
            name,
            role,
            listener: Listener { port: server.port, is_tls: false },
            server: server.into(),
        }
    }

    /// The same server with the settings of another port.
    fn variant(&self, name: &'static str, port: u16) -> Self {
        Self { name, listener: Listener { port, is_tls: false }, ..self.clone() }
    }

    pub fn with_tls(&self) -> Self {
        Self { listener: Listener { port: self.listener.port + 1, is_tls: true }, ..self.clone() }
    }
}

/// Starts the node, nginx with sendfile, and Traffic Server.
pub fn proxies(rig: &Rig, workers: usize) -> io::Result<[Contestant; 3]> {
    Ok([
        node(rig, rig.new_home()?, workers, true)?,
        nginx(rig.new_home()?, workers)?,
        traffic_server(rig, rig.new_home()?, workers)?,
    ])
}

pub fn cache_bytes(rig: &Rig) -> u64 {
    (8 * rig.options.data_bytes).max(GIB)
}

pub fn node(
    rig: &Rig,
    home: ServerHome,
    workers: usize,
    has_origin: bool,
) -> io::Result<Contestant> {
    let origin =
        if has_origin { format!("--origin http://127.0.0.1:{ORIGIN_PORT}") } else { String::new() };
    start_node(rig, home, workers, &origin)
}

/// Starts the node with one worker. `routes` has the route tables of its settings file.
pub fn node_as_mirror(rig: &Rig, home: ServerHome, routes: &str) -> io::Result<Contestant> {
    fs::write(home.folder.path().join("routes.toml"), routes)?;
    start_node(rig, home, 1, "--config routes.toml")
}

fn start_node(rig: &Rig, home: ServerHome, workers: usize, flags: &str) -> io::Result<Contestant> {
    let arguments = format!(
        "serve --cache cache --size {} --workers {workers} --listen-plain 0.0.0.0:8100 --listen 0.0.0.0:8101 --admin 127.0.0.1:8102 \
         --tls-cert ../cert.pem --tls-key ../key.pem --insecure {flags}",
        cache_bytes(rig)
    );
    let binary = rig.options.binary.to_string_lossy();
    let words: Vec<&str> = [&*binary].into_iter().chain(arguments.split_whitespace()).collect();
    Ok(Contestant::new(
        "Straightway",
        Role::Node,
        Server::start(home, &words, 8100, workers, "READY")?,
    ))
}

pub fn nginx(home: ServerHome, workers: usize) -> io::Result<Contestant> {
    let folder = &home.folder;
    let settings = include_str!("../../../engines/nginx/proxy.conf");
    let settings = settings
        .replace("WORKERS", &workers.to_string())
        .replace("ORIGIN", &ORIGIN_PORT.to_string());
    fs::write(
        folder.path().join("locations.conf"),
        include_str!("../../../engines/nginx/locations.conf"),
    )?;
    let server = start_nginx(home, &settings, 8110, workers)?;
    Ok(Contestant::new("nginx, sendfile", Role::Rival, server))
}

/// Starts an nginx that follows the services' redirects. Its variants [`nginx_corked`] and [`nginx_copying`] stand in front of the node instead.
pub fn nginx_as_mirror(home: ServerHome, services: &Services) -> io::Result<Contestant> {
    let settings = include_str!("../../../engines/nginx/mirror.conf")
        .replace("SERVICES", &services.port().to_string())
        .replace("STORAGE", &ORIGIN_PORT.to_string());
    Ok(Contestant::new("nginx", Role::Rival, start_nginx(home, &settings, 8110, 1)?))
}

/// Starts an nginx that sends the data file as any layer of an image, or relays the layer from `upstream`.
pub fn nginx_with_layer(
    home: ServerHome,
    port: u16,
    upstream: Option<&Server>,
) -> io::Result<Server> {
    let source = match upstream {
        Some(upstream) => format!("proxy_pass http://127.0.0.1:{}", upstream.port),
        None => "alias ../data".into(),
    };
    let settings = include_str!("../../../engines/nginx/layer.conf");
    let settings = settings.replace("PORT", &port.to_string()).replace("SOURCE", &source);
    start_nginx(home, &settings, port, 1)
}

fn start_nginx(home: ServerHome, settings: &str, port: u16, workers: usize) -> io::Result<Server> {
    fs::write(home.folder.path().join("nginx.conf"), settings)?;
    let prefix = home.folder.path().display().to_string();
    Server::start(home, &["nginx", "-p", &prefix, "-c", "nginx.conf"], port, workers, "")
}

pub fn nginx_corked(nginx: &Contestant) -> Contestant {
    nginx.variant("nginx, tcp_nopush", 8112)
}

/// The variant of nginx with `tcp_nopush`, and threads that wait for the disk in place of the worker.
pub fn nginx_threaded(nginx: &Contestant) -> Contestant {
    nginx.variant("nginx, aio threads", 8116)
}

/// The variant of nginx without sendfile, and with large buffers for TLS.
pub fn nginx_copying(nginx: &Contestant) -> Contestant {
    nginx.variant("nginx, copying", 8114)
}

/// Starts Varnish, which stores in memory and has no TLS.
pub fn varnish(rig: &Rig, workers: usize) -> io::Result<Contestant> {
    let home = rig.new_home()?;
    let state = home.folder.path().display().to_string();
    let arguments = format!(
        "varnishd -F -j none -T none -a 0.0.0.0:8120 -b 127.0.0.1:{ORIGIN_PORT} -s malloc,3g -p thread_pools={workers} \
         -p thread_pool_min=100 -p thread_queue_limit=20000 -p workspace_client=128k -p timeout_idle=300 -p listen_depth=4096 \
         -p cli_timeout=3600 -p thread_pool_watchdog=3600 -n"
    );
    let words: Vec<&str> = arguments.split(' ').chain([&*state]).collect();
    Ok(Contestant::new("Varnish", Role::Rival, Server::start(home, &words, 8120, workers, "")?))
}

pub fn traffic_server(rig: &Rig, home: ServerHome, workers: usize) -> io::Result<Contestant> {
    let origin = format!("http://127.0.0.1:{ORIGIN_PORT}");
    let remap = format!(
        "map http://bench/range/ {origin}/range/ @plugin=cache_range_requests.so\nmap http://bench/ {origin}/\nmap https://bench/ {origin}/\n"
    );
    start_traffic_server(rig, home, workers, &remap, "")
}

/// Starts a Traffic Server that follows a redirect of the services, and stores the file under the URL that the client has named.
pub fn traffic_server_as_mirror(
    rig: &Rig,
    home: ServerHome,
    services: &Services,
) -> io::Result<Contestant> {
    let remap = format!(
        "map http://bench/ready/ http://127.0.0.1:{ORIGIN_PORT}/ready/\nmap http://bench/ http://127.0.0.1:{}/\n",
        services.port()
    );
    // It stores nothing once it has followed as many redirects as it may.
    let records = "CONFIG proxy.config.http.number_of_redirections INT 2\n\
        CONFIG proxy.config.http.redirect_use_orig_cache_key INT 1\n\
        CONFIG proxy.config.http.redirect.actions STRING default:follow,self:follow,loopback:follow\n";
    start_traffic_server(rig, home, 1, &remap, records)
}

/// Starts Traffic Server. In a control group, its buffers are sized to fit into 1 GiB.
fn start_traffic_server(
    rig: &Rig,
    home: ServerHome,
    workers: usize,
    remap: &str,
    more_records: &str,
) -> io::Result<Contestant> {
    let folder = &home.folder;
    let less_memory = format!(
        "CONFIG proxy.config.cache.ram_cache.size INT {}\nCONFIG proxy.config.cache.agg_write_backlog INT {}\n",
        384 * MIB,
        256 * MIB
    );
    let records = if home.group.is_some() { &*less_memory } else { "" };
    let records = format!("{records}{more_records}");
    let root = folder.path().display().to_string();
    let etc = folder.path().join("etc");
    bench_servers::traffic_server::configure(
        folder.path(),
        workers,
        cache_bytes(rig),
        remap,
        &records,
    )?;
    fs::write(
        etc.join("ssl_multicert.config"),
        format!("dest_ip=* ssl_cert_name={root}/../cert.pem ssl_key_name={root}/../key.pem\n"),
    )?;
    let server = Server::start(
        home,
        &["env", &format!("TS_RUNROOT={root}"), "traffic_server"],
        8130,
        workers,
        "",
    )?;
    let contestant = Contestant::new("Traffic Server", Role::Rival, server);
    // It listens before its cache is ready, and answers afterwards.
    let awake = contestant.server.wake();
    rig.connect(ClientLocation::Local, contestant.listener, 1)?
        .run(RequestPattern::get("ready", KIB, 1), StopCondition::Count(1))?;
    drop(awake);
    Ok(contestant)
}

/// Starts the minimal server whose cost is the lower bound for hits. `way` names a send method that `floor::run` knows.
pub fn floor(rig: &Rig, name: &'static str, way: &str, port: u16) -> io::Result<Contestant> {
    this_program(rig, name, ["--floor", way, &port.to_string(), "../data"], port)
}

/// Starts the minimal relay whose cost is the lower bound for misses.
pub fn relay(rig: &Rig) -> io::Result<Contestant> {
    this_program(rig, "floor", ["--relay", "8160", &ORIGIN_PORT.to_string(), "file"], 8160)
}

fn this_program(
    rig: &Rig,
    name: &'static str,
    arguments: [&str; 4],
    port: u16,
) -> io::Result<Contestant> {
    let program = env::current_exe()?.display().to_string();
    let words = [&[&*program][..], &arguments].concat();
    Ok(Contestant::new(name, Role::Floor, Server::start(rig.new_home()?, &words, port, 1, "")?))
}
