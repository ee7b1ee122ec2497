//! The servers behind a mirror. Each is reached through a relay, which counts its bytes and changes none.
use std::fs;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use straightway_testing::Process;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::runtime::{Builder, Runtime};

pub(super) use crate::origins::kinds::sha256;
use crate::origins::{Asked, Origin, Reply};
use crate::support::Addresses;

/// A server, and the relay in front of it.
pub(super) struct Server {
    /// `admin` is the relay's, and `data` that of a process.
    addresses: Addresses,
    sent_bytes: Arc<AtomicUsize>,
    running: Option<(Runtime, Backend)>,
}

#[expect(dead_code, reason = "each serves until it is dropped")]
enum Backend {
    Scripted(Origin),
    Real(Process),
}

impl Server {
    /// A server whose replies a function computes.
    pub(super) fn scripted(script: impl Fn(&Asked) -> Reply + Send + Sync + 'static) -> Self {
        let origin = Origin::answering(script);
        Self::relayed(Addresses::hold(), origin.address, Backend::Scripted(origin))
    }

    /// A server of static files. Like most such servers, it sets no lifetime.
    pub(super) fn of_folder(root: PathBuf) -> Self {
        Self::scripted(move |asked| file(&root, asked))
    }

    /// Starts a program that listens on `$PORT`, and waits for that.
    pub(super) fn spawn(mut command: Command, log: &Path) -> Self {
        let addresses = Addresses::hold();
        let address = addresses.data;
        let process =
            Process::listening(command.env("PORT", address.port().to_string()), address, log);
        Self::relayed(addresses, address, Backend::Real(process))
    }

    pub(super) fn address(&self) -> SocketAddr {
        self.addresses.admin
    }

    pub(super) fn url(&self) -> String {
        format!("http://{}", self.address())
    }

    /// The bytes that it has sent since the last call.
    pub(super) fn take_sent_bytes(&self) -> usize {
        self.sent_bytes.swap(0, Ordering::SeqCst)
    }

    /// Closes all connections and refuses new ones.
    pub(super) fn stop(&mut self) {
        self.running = None;
    }

    fn relayed(addresses: Addresses, to: SocketAddr, backend: Backend) -> Self {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_io().build().unwrap();
        let listener = runtime.block_on(tokio::net::TcpListener::bind(addresses.admin)).unwrap();
        let sent_bytes = Arc::<AtomicUsize>::default();
        let counter = Arc::clone(&sent_bytes);
        runtime.spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(relay(client, to, Arc::clone(&counter)));
            }
        });
        Self { addresses, sent_bytes, running: Some((runtime, backend)) }
    }
}

/// Passes bytes on in both directions until one side closes.
async fn relay(
    mut client: tokio::net::TcpStream,
    to: SocketAddr,
    sent_bytes: Arc<AtomicUsize>,
) -> io::Result<()> {
    let mut server = tokio::net::TcpStream::connect(to).await?;
    let (mut from_client, mut to_client) = client.split();
    let (mut from_server, mut to_server) = server.split();
    let responses = async {
        let mut buffer = vec![0; 64 << 10];
        while let len @ 1.. = from_server.read(&mut buffer).await? {
            // Counted first, so that a client cannot end before its bytes are counted.
            sent_bytes.fetch_add(len, Ordering::SeqCst);
            to_client.write_all(&buffer[..len]).await?;
        }
        Ok(())
    };
    tokio::select! {
        ended = responses => ended,
        ended = tokio::io::copy(&mut from_client, &mut to_server) => ended.map(drop),
    }
}

fn file(root: &Path, asked: &Asked) -> Reply {
    let path = asked.target.split('?').next().unwrap().trim_start_matches('/');
    let Ok(body) = fs::read(root.join(path)) else { return Reply::status(404) };
    let tag = format!("\"{}\"", sha256(&body));
    let reply = if asked.field("if-none-match") == Some(&tag) {
        Reply::status(304)
    } else if asked.field("range") == Some("bytes=0-0") {
        Reply::part(body[..1].to_vec()).with(format!("content-range: bytes 0-0/{}", body.len()))
    } else {
        Reply::ok(body)
    };
    reply.with(format!("etag: {tag}")).with("last-modified: Mon, 01 Jan 2024 00:00:00 GMT")
}
