//! Other caches that fetch a large file in slices of 8 MiB, each with an empty cache.
use std::net::{SocketAddr, TcpListener};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use std::{fs, io, thread};

use bench_servers::{processes, sys, traffic_server};
use tempfile::TempDir;

use crate::client;

const START_TIMEOUT: Duration = Duration::from_secs(60);

/// A running cache of another project. Dropping it stops the process and removes its files.
pub struct RivalCache {
    pub address: SocketAddr,
    process: Child,
    _folder: TempDir,
}

impl RivalCache {
    pub fn nginx(origin: SocketAddr) -> io::Result<Self> {
        let folder = bench_servers::folder(1 << 30);
        let address = free_address()?;
        let settings = include_str!("../../../engines/nginx/slice.conf")
            .replace("ADDRESS", &address.to_string())
            .replace("ORIGIN", &origin.to_string());
        fs::write(folder.path().join("nginx.conf"), settings)?;
        let mut command = Command::new("nginx");
        command.arg("-p").arg(folder.path()).args(["-c", "nginx.conf"]);
        Self::start(command, address, folder)
    }

    pub fn traffic_server(origin: SocketAddr) -> io::Result<Self> {
        let folder = bench_servers::folder(1 << 30);
        let address = free_address()?;
        let remap = format!(
            "map http://{address}/ http://{origin}/ @plugin=slice.so @pparam=--blockbytes=8m @pparam=--prefetch-count=15 \
             @plugin=cache_range_requests.so\n"
        );
        // A later line overrides an earlier one. A client that reaches a slice waits for its prefetch instead of asking the origin again.
        let records = format!(
            "CONFIG proxy.config.http.server_ports STRING {}\nCONFIG proxy.config.cache.read_while_writer.max_retries INT 100\n",
            address.port()
        );
        let workers = thread::available_parallelism()?.get();
        traffic_server::configure(folder.path(), workers, 1 << 30, &remap, &records)?;
        let mut command = Command::new("traffic_server");
        command.env("TS_RUNROOT", folder.path());
        Self::start(command, address, folder)
    }

    /// Starts the cache and waits for a first answer, because Traffic Server listens before its cache is ready.
    fn start(mut command: Command, address: SocketAddr, folder: TempDir) -> io::Result<Self> {
        let process = command.stdout(Stdio::null()).spawn()?;
        let mut rival = Self { address, process, _folder: folder };
        let began = Instant::now();
        while client::ask_head(address, "/ready").is_err() {
            sys::check_interrupt()?;
            if rival.process.try_wait()?.is_some() || began.elapsed() > START_TIMEOUT {
                return Err(io::Error::other(format!("{command:?} did not start")));
            }
            thread::sleep(Duration::from_millis(50));
        }
        Ok(rival)
    }
}

impl Drop for RivalCache {
    fn drop(&mut self) {
        processes::stop(&mut self.process);
    }
}

fn free_address() -> io::Result<SocketAddr> {
    TcpListener::bind("127.0.0.1:0")?.local_addr()
}
