//! An origin that answers as each test says and records what it was asked, and a node in front of it.
#![allow(dead_code, unused_imports, unreachable_pub, reason = "each test binary uses a part of it")]
#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test stops at the first surprise")]
mod connection;
mod front;
pub mod kinds;
mod reply;
pub mod service;

use std::collections::{HashMap, VecDeque};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::thread;
use std::time::Duration;

use http::uri::Scheme;
use straightway::config::settings::OriginAddress;
use tokio::net::TcpSocket;

pub use front::{Front, Incoming, is_hit, ttl};
pub use reply::{Hold, Reply};

/// Generous: a test that waits this long has failed.
pub const PATIENCE: Duration = Duration::from_secs(30);

/// A server that answers by a script. It keeps connections open, as real servers do, and has a thread for each.
pub struct Origin {
    pub address: SocketAddr,
    /// Bound and not listening: while the origin is stopped, no other server is given its port.
    _port: TcpSocket,
    shared: Arc<Shared>,
    accepting: Option<thread::JoinHandle<()>>,
}

/// A request that reached the origin.
#[derive(Debug, Clone)]
pub struct Asked {
    pub method: String,
    /// As it stood in the request line.
    pub target: String,
    /// Names in lower case.
    pub fields: Vec<(String, String)>,
    pub body: Vec<u8>,
    /// Whether the body came to its end.
    pub complete: bool,
    /// Whether all of the response could be written; `None` while it is on its way.
    pub answered: Option<bool>,
}

type Script = Arc<dyn Fn(&Asked) -> Reply + Send + Sync>;

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    scripts: HashMap<String, Script>,
    otherwise: Option<Script>,
    asked: Vec<Asked>,
    /// By the port at the other end.
    connections: HashMap<u16, TcpStream>,
    stopped: bool,
}

impl Asked {
    /// The value of a field, which must not be repeated.
    pub fn field(&self, name: &str) -> Option<&str> {
        let mut found = self.fields.iter().filter(|(have, _)| have == name);
        let first = found.next().map(|(_, value)| value.as_str());
        assert!(found.next().is_none(), "{name} stands twice in {:?}", self.fields);
        first
    }
}

impl Origin {
    /// An origin that answers 404 to everything.
    pub fn start() -> Self {
        let port = TcpSocket::new_v4().unwrap();
        port.set_reuseaddr(true).unwrap();
        port.bind(SocketAddr::from(([127, 0, 0, 1], 0))).unwrap();
        let address = port.local_addr().unwrap();
        let mut origin = Self { address, _port: port, shared: Arc::default(), accepting: None };
        origin.resume();
        origin
    }

    pub fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    /// The origin as a route names it.
    pub fn as_setting(&self) -> OriginAddress {
        let authority = self.address.to_string().parse().unwrap();
        OriginAddress::Server { scheme: Scheme::HTTP, authority, path: None }
    }

    /// Sets the replies for this target. They are used in order, and the last one repeats.
    pub fn answers<const N: usize>(&self, target: &str, replies: [Reply; N]) {
        let left = Mutex::new(VecDeque::from(replies));
        self.decides(target, move |_| {
            let mut left = left.lock().unwrap();
            if left.len() > 1 { left.pop_front().unwrap() } else { left[0].clone() }
        });
    }

    /// Sets a function that computes the reply to each request for this target.
    pub fn decides(&self, target: &str, script: impl Fn(&Asked) -> Reply + Send + Sync + 'static) {
        self.state().scripts.insert(target.to_owned(), Arc::new(script));
    }

    /// Sets the function that replies for all other targets.
    pub fn otherwise(&self, script: impl Fn(&Asked) -> Reply + Send + Sync + 'static) {
        self.state().otherwise = Some(Arc::new(script));
    }

    /// The requests for this target so far.
    pub fn asked(&self, target: &str) -> Vec<Asked> {
        self.state().asked.iter().filter(|asked| asked.target == target).cloned().collect()
    }

    /// All requests so far, as `METHOD target`.
    pub fn lines(&self) -> Vec<String> {
        self.state().asked.iter().map(|a| format!("{} {}", a.method, a.target)).collect()
    }

    /// Waits until the requests for this target are as `test` wants them.
    pub fn wait_for(&self, target: &str, test: impl Fn(&[Asked]) -> bool) {
        let all = |state: &mut State| {
            let asked: Vec<_> =
                state.asked.iter().filter(|asked| asked.target == target).cloned().collect();
            !test(&asked)
        };
        let (state, waited) =
            self.shared.changed.wait_timeout_while(self.state(), PATIENCE, all).unwrap();
        assert!(!waited.timed_out(), "{target}: not what was waited for: {:?}", state.asked);
    }

    /// Closes all connections and refuses new ones.
    pub fn stop(&mut self) {
        let Some(accepting) = self.accepting.take() else { return };
        {
            let mut state = self.state();
            state.stopped = true;
            state.connections.values().for_each(|open| drop(open.shutdown(Shutdown::Both)));
        }
        drop(TcpStream::connect(self.address));
        accepting.join().unwrap();
    }

    /// Accepts connections again, at the same address.
    pub fn resume(&mut self) {
        let listener = TcpListener::bind(self.address).unwrap();
        let shared = Arc::clone(&self.shared);
        self.state().stopped = false;
        self.accepting = Some(thread::spawn(move || accept(&listener, &shared)));
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.shared.state.lock().unwrap()
    }
}

impl Drop for Origin {
    fn drop(&mut self) {
        if !thread::panicking() {
            self.stop();
        }
    }
}

fn accept(listener: &TcpListener, shared: &Arc<Shared>) {
    while let Ok((stream, peer)) = listener.accept() {
        let mut state = shared.state.lock().unwrap();
        if state.stopped {
            return;
        }
        state.connections.insert(peer.port(), stream.try_clone().unwrap());
        drop(state);
        let shared = Arc::clone(shared);
        // It ends with its connection, or with the process.
        thread::spawn(move || {
            let _open = Open(&shared, peer.port());
            let _end = connection::serve(&stream, &shared);
        });
    }
}

/// Forgets a connection when it ends, also by a panic of the script: the last handle closes it, or resets it.
struct Open<'a>(&'a Shared, u16);

impl Drop for Open<'_> {
    fn drop(&mut self) {
        if let Ok(mut state) = self.0.state.lock() {
            state.connections.remove(&self.1);
        }
    }
}
