//! The setup that all parts share: the network, the data, the origin and the meter.
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::{fs, io};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use rustls::ClientConfig;
use tempfile::TempDir;

use crate::client::Client;
use crate::data::{DataFile, GIB, MIB};
use crate::floor::{self, SendMethod, ServedCounts};
use crate::meter::Meter;
use crate::network::{ClientLocation, Network, output};
use crate::options::Options;
use crate::server::ServerHome;
use crate::{relay, sys, tls};

pub const ORIGIN_PORT: u16 = 8000;

/// A listener of a server.
#[derive(Clone, Copy)]
pub struct Listener {
    pub port: u16,
    pub is_tls: bool,
}

pub struct Rig {
    pub options: Options,
    pub network: Network,
    pub meter: Meter,
    pub data: Arc<DataFile>,
    tls: Arc<ClientConfig>,
    origin: Arc<ServedCounts>,
    /// The folder with `data`, `cert.pem`, `key.pem`, and a folder for each server.
    folder: TempDir,
}

impl Rig {
    /// Builds the setup. Moves this thread to the client's core, which the origin shares: core 2, or core 1 if there are only two.
    pub fn new(options: Options) -> io::Result<Self> {
        let client_core = match std::thread::available_parallelism()?.get() {
            1 => return Err(io::Error::other("the benchmark needs two cores")),
            cores => cores.min(3) - 1,
        };
        sys::pin(None, [client_core])?;
        let hard_limit = getrlimit(Resource::Nofile).maximum;
        setrlimit(Resource::Nofile, Rlimit { current: hard_limit, maximum: hard_limit })?;
        let network = Network::new(client_core)?;
        let folder = bench_servers::folder(scratch_bytes(&options));
        let certify = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -subj /CN=bench -keyout key.pem -out cert.pem \
            -addext basicConstraints=critical,CA:FALSE -addext subjectAltName=DNS:bench";
        output(Command::new("openssl").args(certify.split(' ')).current_dir(&folder))?;
        let tls = tls::config(&folder.path().join("cert.pem"))?;
        let data = Arc::new(DataFile::create(&folder.path().join("data"), options.data_bytes)?);
        let origin = Arc::new(ServedCounts::default());
        let listener = floor::listen(ORIGIN_PORT)?;
        let bodies = data.clone();
        let served = origin.clone();
        std::thread::spawn(move || {
            let ended = floor::serve(&listener, &bodies, SendMethod::BySize, &served);
            eprintln!("the origin has stopped: {ended:?}");
        });
        let meter = Meter::new(folder.path(), client_core, options.data_bytes)?;
        Ok(Self { options, network, meter, data, tls, origin, folder })
    }

    /// Makes a server's folder, beside the data and the certificate. The server gets no resource limits.
    pub fn new_home(&self) -> io::Result<ServerHome> {
        self.new_home_in(self.folder.path())
    }

    /// Makes a server's folder in `parent`, which gets the certificate. The server gets no resource limits.
    pub fn new_home_in(&self, parent: &Path) -> io::Result<ServerHome> {
        for name in ["cert.pem", "key.pem"].into_iter().filter(|name| !parent.join(name).exists()) {
            fs::copy(self.path(name), parent.join(name))?;
        }
        Ok(ServerHome { group: None, folder: TempDir::new_in(parent)? })
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    pub fn connect(
        &self,
        peer: ClientLocation,
        to: Listener,
        connections: usize,
    ) -> io::Result<Client<'_>> {
        let tls = to.is_tls.then_some(&self.tls);
        self.network.at(peer, |address| {
            Client::connect(&self.data, (address, to.port).into(), connections, tls)
        })
    }

    pub fn origin_requests(&self) -> u64 {
        self.origin.requests.load(Ordering::Relaxed)
    }

    pub fn origin_bytes(&self) -> u64 {
        self.origin.bytes.load(Ordering::Relaxed)
    }
}

/// The most disk space that one of the wanted parts takes. The node allocates its whole cache, and the rivals only what they store.
fn scratch_bytes(options: &Options) -> u64 {
    let data = options.data_bytes.max(128 * MIB);
    let node = 8 * data;
    let cluster = (12 * data).max(4 * GIB);
    // In each round, each of two rivals stores three sizes of objects, which take little more than 1 GiB together.
    let rivals = 2 * options.rounds as u64 * ((3 * data).min(GIB) + 64 * MIB);
    let has_relay = options.wants("misses") || options.wants("ranges");
    data + cluster.max(node + rivals + if has_relay { relay::FILE_BYTES } else { 0 })
}
