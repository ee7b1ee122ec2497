//! A node with an empty cache: a mirror of the hub, and a plain route to the hub's storage.
use std::fs::{self, File};
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::process::{Child, Command};

use bench_servers::options::Options;
use bench_servers::{processes, sys};
use tempfile::TempDir;

use crate::hub::{self, Hub};

/// The path of the model behind the plain route.
pub const PLAIN: &str = "/plain/model";

/// A running node. Dropping it stops the process and removes its files.
pub struct Node {
    pub address: SocketAddr,
    process: Child,
    _folder: TempDir,
}

impl Node {
    pub fn start(options: &Options, hub: &Hub, model: u64) -> io::Result<Self> {
        let folder = bench_servers::folder(3 * model);
        let Hub { address: origin, storage, .. } = hub;
        let routes = format!(
            "[[route]]\nmirror = 'huggingface'\norigin = 'http://{origin}'\nallow_hosts = ['{storage}']\n\
             [[route]]\npath = '/plain/'\norigin = 'http://{storage}/'\n"
        );
        fs::write(folder.path().join("straightway.toml"), routes)?;
        let address = TcpListener::bind("127.0.0.1:0")?.local_addr()?;
        // It holds the model twice, without evicting.
        let cache = (3 * model).max(256 << 20);
        let arguments = format!(
            "serve --listen {address} --admin 127.0.0.1:0 --cache cache --size {cache} --max-object {model}"
        );
        let mut command = Command::new(&options.binary);
        command.args(arguments.split(' ')).current_dir(&folder).env_clear();
        command.env("STRAIGHTWAY_LOG", "warn");
        // The removal of the previous cache file must not keep the disk busy during a measurement.
        rustix::fs::syncfs(File::open(&folder)?)?;
        Ok(Self { address, process: processes::ready(&mut command), _folder: folder })
    }

    pub fn anonymous_mib(&self) -> io::Result<f64> {
        Ok(processes::anonymous_kib(self.process.id())? as f64 / 1024.0)
    }

    pub fn processor_seconds(&self) -> io::Result<f64> {
        sys::processor_seconds(self.process.id()).ok_or_else(ended)
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        processes::stop(&mut self.process);
    }
}

/// The path of a repository's model behind the mirror.
pub fn mirrored(repository: &str) -> String {
    format!("/huggingface{}", hub::file_in(repository))
}

fn ended() -> io::Error {
    io::Error::other("the node has ended")
}
