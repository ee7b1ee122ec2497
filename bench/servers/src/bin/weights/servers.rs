//! The node and SeaweedFS. Both listen on loopback, and refuse requests without a signature.
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::Path;
use std::process::Command;
use std::{fs, io};

use bench_servers::hub::Hub;
use bench_servers::model::{MODEL, Model};
use serde_json::json;
use straightway_testing::http::Client;
use straightway_testing::{Node, Process, quiet_port};
use tempfile::TempDir;

pub const KEY_ID: &str = "team";
pub const SECRET: &str = "the-secret-of-the-benchmark-client";
/// The distance from each port of SeaweedFS to its port for gRPC.
const GRPC_OFFSET: u16 = 10_000;

/// A running server. Dropping it kills the process and removes its files.
pub struct Server {
    pub s3: SocketAddr,
    /// The node's data listener, or the filer of SeaweedFS.
    pub http: SocketAddr,
    process: Process,
    /// Sockets that the server makes outside its folder.
    sockets: Vec<String>,
    _folder: TempDir,
}

impl Server {
    /// Starts a private mirror with an empty cache. It offers all files by Xet, so the client chooses the protocol.
    pub fn node(binary: &Path, hub: &Hub, model: &Model) -> io::Result<Self> {
        let cache_mib = ((3 * model.bytes()) >> 20).max(1024);
        let folder = bench_servers::folder(cache_mib << 20);
        let route = format!(
            "[[route]]\nmirror = 'huggingface'\norigin = '{}'\nallow_hosts = ['{}']\nxet_from = '1KiB'\n",
            hub.api.url(),
            hub.storage.address
        );
        fs::write(folder.path().join("straightway.toml"), route)?;
        fs::write(folder.path().join("admin.token"), "the-secret-of-the-benchmark-admin")?;
        fs::write(folder.path().join(format!("{KEY_ID}.token")), SECRET)?;
        let s3 = loopback(quiet_port());
        let arguments = format!(
            "serve --listen 127.0.0.1:0 --admin 127.0.0.1:0 --s3 {s3} --cache cache --size {cache_mib}MiB --max-object {} \
             --private / --token-file admin.token --read-token-file {KEY_ID}.token",
            model.bytes()
        );
        let mut command = Command::new(binary);
        command.args(arguments.split(' ')).current_dir(&folder).env_clear();
        command.env("STRAIGHTWAY_LOG", "error");
        let node = Node::spawn(command)?;
        Self { s3, http: node.data, process: node.child, sockets: Vec::new(), _folder: folder }
            .checked()
    }

    /// Starts master, volume server, filer and S3 gateway in one process, without a bucket.
    pub fn seaweedfs(weed: &Path, model: &Model) -> io::Result<Self> {
        let folder = bench_servers::folder(model.bytes());
        let key = json!({"accessKey": KEY_ID, "secretKey": SECRET});
        let identity = json!({"name": KEY_ID, "credentials": [key], "actions": ["Admin"]});
        fs::write(folder.path().join("s3.json"), json!({"identities": [identity]}).to_string())?;
        let [master, volume, filer, s3] = seaweedfs_ports()?;
        let arguments = format!(
            "server -dir=. -ip=127.0.0.1 -ip.bind=127.0.0.1 -master.port={master} -master.peers=none -master.telemetry=false \
             -volume.port={volume} -volume.max=32 -volume.hasSlowRead=false -volume.readBufferSizeMB=1 \
             -filer.port={filer} -filer.localSocket=filer.sock \
             -s3 -s3.port={s3} -s3.port.iceberg=0 -s3.localSocket=s3.sock -s3.config=s3.json"
        );
        let mut command = Command::new(weed);
        command.args(arguments.split(' ')).current_dir(&folder).env_clear();
        command.env("HOME", folder.path()).env("TMPDIR", folder.path());
        command.env("GOGC", "400");
        let process = Process::listening(&mut command, loopback(s3), &folder.path().join("log"));
        let sockets = [("master", master), ("volume", volume), ("filer", filer), ("s3", s3)]
            .map(|(part, port)| format!("/tmp/seaweedfs-{part}-grpc-{}.sock", port + GRPC_OFFSET))
            .into();
        Self { s3: loopback(s3), http: loopback(filer), process, sockets, _folder: folder }
            .checked()
    }

    pub fn pid(&self) -> u32 {
        self.process.id()
    }

    /// Fails unless the server demands signatures.
    fn checked(self) -> io::Result<Self> {
        match Client::connect(self.s3)?.get(&format!("/huggingface/{MODEL}/file"))?.status {
            403 => Ok(self),
            status => Err(io::Error::other(format!(
                "a server has answered an unsigned request with {status} in place of 403"
            ))),
        }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        for socket in &self.sockets {
            drop(fs::remove_file(socket));
        }
    }
}

fn loopback(port: u16) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, port).into()
}

/// Four free ports, whose ports for gRPC are free too.
fn seaweedfs_ports() -> io::Result<[u16; 4]> {
    let is_free = |port| TcpListener::bind(loopback(port)).is_ok();
    std::iter::repeat_with(quiet_port)
        .take(100)
        .map(|first| [first, first + 1, first + 2, first + 3])
        .find(|ports| ports.iter().all(|port| is_free(*port) && is_free(port + GRPC_OFFSET)))
        .ok_or_else(|| io::Error::other("there are no free ports for SeaweedFS"))
}
