//! A node in this process.
#![allow(dead_code, unused_imports, unreachable_pub, reason = "each test binary uses a part of it")]
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use straightway::cache::{IoMode, ZeroCopyConfig};
use straightway::config::settings::{MoreSettings, NodeSettings};
use straightway::counters::HttpStats;
use straightway::feed::FeedLimits;
use straightway::node::Node;
pub use straightway_testing::http::{Answer as Reply, AsyncClient as Client};
pub use straightway_testing::within;
use straightway_testing::{HeldPort, random_bytes};
use tempfile::TempDir;
use tokio::net::TcpStream;

/// A running node with a cache of its own.
pub struct TestNode {
    node: Option<Node>,
    dir: TempDir,
}

/// Settings for a small cache on free ports, with one network thread.
pub fn settings(dir: &TempDir) -> NodeSettings {
    NodeSettings {
        listen: vec![SocketAddr::from(([127, 0, 0, 1], 0))],
        admin: SocketAddr::from(([127, 0, 0, 1], 0)),
        cache: dir.path().join("test.cache"),
        size: 64 << 20,
        io: IoMode::Standard,
        workers: 1,
        data_dir: dir.path().join("data"),
        // On a busy machine, a ping could arrive between the messages that a test expects, and the node disconnects a subscriber that does
        // not answer it. Tests of pings set their own interval.
        feed: FeedLimits { heartbeat: Duration::from_hours(1), ..FeedLimits::default() },
        // Longer than a test waits, so that a stop fails if it waits for a response that the test has left unread.
        drain_timeout: Duration::from_mins(5),
        ..NodeSettings::default()
    }
}

/// Addresses reserved for a test. While this exists, no other process gets their ports, even while the node is stopped.
pub struct Addresses {
    _held: [HeldPort; 2],
    pub data: SocketAddr,
    pub admin: SocketAddr,
}

impl Addresses {
    pub fn hold() -> Self {
        let held = [HeldPort::any(), HeldPort::any()];
        let [data, admin] = held.each_ref().map(|port| port.address);
        Self { _held: held, data, admin }
    }

    /// Has a node listen there.
    pub fn give(&self, settings: &mut NodeSettings) {
        settings.listen = vec![self.data];
        settings.admin = self.admin;
    }
}

impl TestNode {
    pub async fn start() -> Self {
        Self::start_with(|_| {}).await
    }

    pub async fn start_with(change: impl FnOnce(&mut NodeSettings)) -> Self {
        Self::start_more(|settings, _| change(settings)).await
    }

    pub async fn start_more(change: impl FnOnce(&mut NodeSettings, &mut MoreSettings)) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mut settings = settings(&dir);
        let mut more = MoreSettings::default();
        change(&mut settings, &mut more);
        let node = Node::start_with(settings, more).await.unwrap();
        Self { node: Some(node), dir }
    }

    pub fn node(&self) -> &Node {
        self.node.as_ref().unwrap()
    }

    pub fn address(&self) -> SocketAddr {
        self.node().ready().data[0]
    }

    pub fn admin(&self) -> SocketAddr {
        self.node().ready().admin
    }

    pub fn cache_path(&self) -> PathBuf {
        self.dir.path().join("test.cache")
    }

    pub fn http(&self) -> HttpStats {
        self.node().state().http_stats()
    }

    /// Waits until the requests of all closed connections are counted. The node counts a response after sending its last byte, when the
    /// client may already have it, and counts a connection as closed after its responses. The wait times out if a connection is still open.
    pub async fn settled(&self) {
        within(async {
            while self.http().connections_open() > 0 {
                tokio::task::yield_now().await;
            }
        })
        .await;
    }

    pub fn set_zero_copy(&self, config: ZeroCopyConfig) {
        self.node().state().cache().zero_copy().set_config(config);
    }

    pub async fn client(&self) -> Client<TcpStream> {
        Client::new(TcpStream::connect(self.address()).await.unwrap())
    }

    pub async fn admin_client(&self) -> Client<TcpStream> {
        Client::new(TcpStream::connect(self.admin()).await.unwrap())
    }

    pub async fn put(&self, key: &str, body: &[u8]) -> Reply {
        self.client().await.put(key, "", body).await
    }

    pub async fn get(&self, key: &str, headers: &str) -> Reply {
        self.client().await.get(key, headers).await
    }

    pub async fn stop(mut self) {
        within(self.node.take().unwrap().stop()).await.unwrap();
    }

    pub fn into_node(mut self) -> (Node, TempDir) {
        (self.node.take().unwrap(), self.dir)
    }
}

/// Bytes that repeat nowhere within an object, so that any mixing up shows.
pub fn pattern(seed: u64, len: usize) -> Vec<u8> {
    random_bytes(seed, len)
}

/// Always from the mapping, by the way that is asked for.
pub fn mapped(enable_sendfile: bool) -> ZeroCopyConfig {
    ZeroCopyConfig { mmap_threshold: 1, enable_sendfile, adaptive: false }
}
