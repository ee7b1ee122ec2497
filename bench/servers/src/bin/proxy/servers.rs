//! The proxies, each started with an empty cache in front of the same origin.
use std::fs;
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use bench_servers::processes::{self, pinned};
use bench_servers::trafficserver;

pub const OURS: &str = "straightway";
/// The same node without an origin: its hits are the measure for those of the proxy.
pub const OWN: &str = "straightway, own objects";
pub const NAMES: [&str; 7] = [
    OURS,
    OWN,
    "nginx sendfile off",
    "nginx sendfile on",
    "nginx sendfile on, aio threads",
    "varnish",
    "trafficserver",
];

/// A running server; stopped when dropped.
pub struct Server {
    child: Child,
    pub port: u16,
    /// Whether it speaks TLS.
    pub tls: bool,
}

impl Server {
    /// `root` is an empty folder.
    pub fn start(name: &str, root: &Path, origin: u16, tls: bool) -> Self {
        if tls {
            certify(root);
        }
        let (child, port) = match name {
            OURS => straightway(root, Some(origin), tls),
            OWN => straightway(root, None, tls),
            "varnish" => varnish(root, origin),
            "trafficserver" => trafficserver(root, origin, tls),
            nginx => self::nginx(nginx, root, origin, tls),
        };
        let server = Self { child, port, tls };
        let started = Instant::now();
        while TcpStream::connect(("127.0.0.1", server.port)).is_err() {
            assert!(started.elapsed() < Duration::from_secs(20), "{name} does not listen on {}", server.port);
            std::thread::sleep(Duration::from_millis(50));
        }
        server
    }

    /// Microseconds of processor time so far.
    pub fn cpu_us(&self) -> f64 {
        processes::cpu_us(self.child.id())
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        processes::stop(&mut self.child);
    }
}

/// Makes `cert.pem` and `key.pem`.
fn certify(root: &Path) {
    let args = ["req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes", "-subj", "/CN=localhost"];
    let made = Command::new("openssl").args(args).args(["-keyout", "key.pem", "-out", "cert.pem"]).current_dir(root).output();
    assert!(made.is_ok_and(|made| made.status.success()), "openssl made no certificate");
}

fn straightway(root: &Path, origin: Option<u16>, tls: bool) -> (Child, u16) {
    let file = |name: &str| root.join(name).display().to_string();
    let mut node = pinned(&bench_servers::straightway());
    node.args(["serve", "--listen", "127.0.0.1:18301", "--admin", "127.0.0.1:18302", "--size", "4GiB", "--cache", &file("bench.cache")])
        .args(origin.map(|port| format!("--origin=http://127.0.0.1:{port}")))
        .args(if tls { vec!["--tls-cert".to_owned(), file("cert.pem"), "--tls-key".to_owned(), file("key.pem")] } else { Vec::new() });
    let child = processes::ready(&mut node);
    (child, 18_301)
}

fn nginx(name: &str, root: &Path, origin: u16, tls: bool) -> (Child, u16) {
    let tls = if tls { " ssl; ssl_certificate ROOT/cert.pem; ssl_certificate_key ROOT/key.pem;" } else { ";" };
    let conf = include_str!("../../../engines/nginx/proxy.conf")
        .replace("PORT;", &format!("PORT{tls}"))
        .replace("SENDFILE", if name.contains("sendfile on") { "on" } else { "off" })
        .replace("AIO", if name.ends_with("aio threads") { "aio threads; aio_write on;" } else { "" })
        .replace("ROOT", &root.to_string_lossy())
        .replace("ORIGIN", &origin.to_string())
        .replace("PORT", "18303");
    let path = root.join("nginx.conf");
    fs::write(&path, conf).expect("written");
    (pinned("nginx").arg("-c").arg(&path).spawn().expect("nginx"), 18_303)
}

fn varnish(root: &Path, origin: u16) -> (Child, u16) {
    let vcl = include_str!("../../../engines/varnish/proxy.vcl").replace("ORIGIN", &origin.to_string());
    fs::write(root.join("proxy.vcl"), vcl).expect("written");
    let child = pinned("varnishd")
        .args(["-F", "-a", "127.0.0.1:18304", "-s", "malloc,4g", "-p", "thread_pools=1", "-p", "thread_pool_min=100"])
        .args(["-p", "workspace_client=128k", "-n"])
        .arg(root.join("varnish"))
        .arg("-f")
        .arg(root.join("proxy.vcl"))
        .spawn()
        .expect("varnishd");
    (child, 18_304)
}

fn trafficserver(root: &Path, origin: u16, tls: bool) -> (Child, u16) {
    let (scheme, port) = if tls { ("https", "18305:ssl") } else { ("http", "18305") };
    let remap = format!(
        "map {scheme}://127.0.0.1:18305/range/ http://127.0.0.1:{origin}/range/ @plugin=cache_range_requests.so\n\
         map {scheme}://127.0.0.1:18305/ http://127.0.0.1:{origin}/\n"
    );
    (trafficserver::start(root, port, &remap, 4096), 18_305)
}
