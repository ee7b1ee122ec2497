//! The servers, each started in the group and filled with the same objects.
use std::fs;
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use bench_servers::group::ControlGroup;
use bench_servers::load::{Connection, ObjectSet};
use bench_servers::processes;

pub const OURS: &str = "straightway";
pub const NAMES: [&str; 4] = [
    OURS,
    "nginx aio threads, sendfile on",
    "nginx aio threads, sendfile off",
    "varnish file storage",
];

/// A running server; stopped when dropped.
pub struct Server {
    /// The server's processes, in the order in which they are stopped.
    children: Vec<Child>,
    pub port: u16,
}

impl Server {
    pub fn start(name: &str, root: &Path, group: &ControlGroup, objects: ObjectSet) -> Self {
        let server = match name.split(' ').next() {
            Some(OURS) => Self::straightway(root, group, objects),
            Some("varnish") => Self::varnish(root, group, objects),
            _ => Self::nginx(root, Some(group), name.ends_with("on"), 18_200),
        };
        server.wait();
        // Behind Varnish the first request for an object stores it.
        if name.starts_with("varnish") {
            let mut connection = Connection::open(server.port);
            for name in names(objects) {
                connection.get(&format!("/{name}")).expect("fetched");
            }
        }
        server
    }

    fn straightway(root: &Path, group: &ControlGroup, objects: ObjectSet) -> Self {
        let binary = bench_servers::straightway();
        // Each round begins with an empty cache, as Varnish does.
        drop(fs::remove_file(root.join("bench.cache")));
        let size = (objects.cold * objects.cold_bytes as u64 * 3 / 2).max(64 << 20);
        let mut node = inside(Some(group), &binary);
        node.args([
            "serve",
            "--listen",
            "127.0.0.1:18201",
            "--admin",
            "127.0.0.1:18202",
            "--workers",
            "1",
        ])
        .args(["--size", &size.to_string(), "--cache"])
        .arg(root.join("bench.cache"));
        let child = processes::ready(&mut node);
        let server = Self { children: vec![child], port: 18_201 };
        let mut connection = Connection::open(server.port);
        for name in names(objects) {
            let body = fs::read(root.join("www").join(&name)).expect("read");
            connection.put(&format!("/{name}"), &body).expect("stored");
        }
        server
    }

    fn nginx(root: &Path, group: Option<&ControlGroup>, sendfile: bool, port: u16) -> Self {
        let conf = include_str!("../../../engines/nginx/cold.conf")
            .replace("SENDFILE", if sendfile { "on" } else { "off" })
            .replace("ROOT", &root.to_string_lossy())
            .replace("PORT", &port.to_string());
        let path = root.join(format!("nginx-{port}.conf"));
        fs::write(&path, conf).expect("written");
        let child = inside(group, "nginx").arg("-c").arg(&path).spawn().expect("nginx");
        Self { children: vec![child], port }
    }

    fn varnish(root: &Path, group: &ControlGroup, objects: ObjectSet) -> Self {
        // The origin has the machine's memory: after the first round nothing is asked of it.
        let mut origin = Self::nginx(root, None, true, 18_204);
        origin.wait();
        let vcl = include_str!("../../../engines/varnish/default.vcl").replace("ORIGIN", "18204");
        fs::write(root.join("default.vcl"), vcl).expect("written");
        let storage = format!(
            "file,{},{}",
            root.join("varnish.storage").display(),
            objects.cold * objects.cold_bytes as u64 * 3 / 2
        );
        let child = inside(Some(group), "varnishd")
            .args([
                "-F",
                "-a",
                "127.0.0.1:18203",
                "-s",
                &storage,
                "-p",
                "thread_pools=1",
                "-p",
                "thread_pool_min=40",
                "-n",
            ])
            .arg(root.join("varnish"))
            .arg("-f")
            .arg(root.join("default.vcl"))
            .spawn()
            .expect("varnishd");
        let mut children = vec![child];
        children.append(&mut origin.children);
        Self { children, port: 18_203 }
    }

    /// Waits at most 20 seconds until the server accepts connections.
    fn wait(&self) {
        let started = Instant::now();
        while TcpStream::connect(("127.0.0.1", self.port)).is_err() {
            assert!(
                started.elapsed() < Duration::from_secs(20),
                "no server listens on {}",
                self.port
            );
            std::thread::sleep(Duration::from_millis(50));
        }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        for child in &mut self.children {
            // Asked, so that each ends its own workers.
            drop(Command::new("kill").args(["-TERM", &child.id().to_string()]).status());
            let asked = Instant::now();
            while asked.elapsed() < Duration::from_secs(30)
                && !matches!(child.try_wait(), Ok(Some(_)))
            {
                std::thread::sleep(Duration::from_millis(20));
            }
            drop((child.kill(), child.wait()));
        }
    }
}

/// The names of all objects. The hot ones come last, so that they are in memory when the measurement begins.
pub fn names(objects: ObjectSet) -> impl Iterator<Item = String> {
    (0..objects.cold)
        .map(|n| format!("cold-{n}"))
        .chain((0..objects.hot).map(|n| format!("hot-{n}")))
}

/// A program on core 0, which joins the group before it starts.
fn inside(group: Option<&ControlGroup>, program: &str) -> Command {
    let mut command = Command::new("sh");
    let joining = group.map(ControlGroup::joining).unwrap_or_default();
    command.args(["-c", &format!("{joining}exec taskset -c 0 \"$@\""), "sh", program]);
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    command
}
