//! An origin that answers as each test says, and records the requests.
mod reply;
mod request;

use std::collections::{HashMap, VecDeque};
use std::io::{self, BufReader};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::str::FromStr;
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::{fmt, thread};

pub use reply::{Hold, Reply};
pub use request::Asked;

use crate::{EVENT_TIMEOUT, HeldPort};

/// A server that answers by a script. It keeps connections open, as real servers do, and has a thread for each.
pub struct Origin {
    /// The loopback address at which the origin listens.
    pub address: SocketAddr,
    /// Reserves the port, so that no other server gets it while the origin is stopped.
    _port: HeldPort,
    shared: Arc<Shared>,
    accepting: Option<thread::JoinHandle<()>>,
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
    /// The open connections, by the client's port.
    connections: HashMap<u16, TcpStream>,
    stopped: bool,
    is_unrecorded: bool,
}

impl Origin {
    /// An origin that answers 404 to everything.
    pub fn start() -> Self {
        let port = HeldPort::any();
        let address = port.address;
        let mut origin = Self { address, _port: port, shared: Arc::default(), accepting: None };
        origin.resume();
        origin
    }

    /// An origin with one function that computes all its replies.
    pub fn answering(script: impl Fn(&Asked) -> Reply + Send + Sync + 'static) -> Self {
        let origin = Self::start();
        origin.otherwise(script);
        origin
    }

    /// As [`Self::answering`], for long runs: it keeps no record of requests.
    pub fn unrecorded(script: impl Fn(&Asked) -> Reply + Send + Sync + 'static) -> Self {
        let origin = Self::answering(script);
        origin.state().is_unrecorded = true;
        origin
    }

    /// The origin's URL, without a trailing slash.
    pub fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    /// The origin's URL, parsed into the type that a route's setting needs.
    pub fn as_setting<T: FromStr<Err: fmt::Debug>>(&self) -> T {
        self.url().parse().unwrap()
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

    /// The number of requests so far that pass `test`.
    pub fn count(&self, test: impl Fn(&Asked) -> bool) -> usize {
        self.state().asked.iter().filter(|asked| test(asked)).count()
    }

    /// All requests so far, as `METHOD target`.
    pub fn lines(&self) -> Vec<String> {
        self.state().asked.iter().map(|a| format!("{} {}", a.method, a.target)).collect()
    }

    /// Waits until the requests for this target satisfy `test`.
    pub fn wait_for(&self, target: &str, test: impl Fn(&[Asked]) -> bool) {
        let all = |state: &mut State| {
            let asked: Vec<_> =
                state.asked.iter().filter(|asked| asked.target == target).cloned().collect();
            !test(&asked)
        };
        let (state, waited) =
            self.shared.changed.wait_timeout_while(self.state(), EVENT_TIMEOUT, all).unwrap();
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

impl fmt::Debug for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.url())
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
            let _end = serve(&stream, &shared);
        });
    }
}

/// Reads, records and answers requests, until the other side closes or a reply ends the connection.
fn serve(stream: &TcpStream, shared: &Shared) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let mut reader = BufReader::new(stream);
    loop {
        let asked = Asked::read(&mut reader)?;
        let (number, script) = record(shared, &asked);
        let reply = script.map_or_else(|| Reply::status(404), |script| script(&asked));
        let sent = reply.send(stream, &asked);
        if let Some(recorded) = shared.state.lock().unwrap().asked.get_mut(number) {
            recorded.answered = Some(sent.is_ok());
        }
        shared.changed.notify_all();
        if !sent? || !asked.complete {
            return Ok(());
        }
    }
}

/// Records a request. Returns its index in the record, and the script that answers it.
fn record(shared: &Shared, asked: &Asked) -> (usize, Option<Script>) {
    let mut state = shared.state.lock().unwrap();
    let script = state.scripts.get(&asked.target).or(state.otherwise.as_ref()).cloned();
    let number = state.asked.len();
    if !state.is_unrecorded {
        state.asked.push(asked.clone());
    }
    shared.changed.notify_all();
    (number, script)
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
