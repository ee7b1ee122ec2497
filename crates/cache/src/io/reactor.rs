//! A thread that waits for any number of sockets to become writable.
//!
//! The caller's tokio runtime cannot be used for this. Its I/O driver may be disabled. The driver also rejects a socket that is already
//! registered, so each transfer would need a duplicate descriptor.
use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::JoinHandle;

use mio::{Events, Poll, Registry, Token, Waker};
use parking_lot::Mutex;
use rustix::fd::BorrowedFd;
use tokio::sync::oneshot;

use crate::sys::socket::Registration;

/// The event that ends the thread.
const STOP_TOKEN: Token = Token(0);
/// Limit on the events that one system call returns.
const MAX_EVENTS: usize = 256;

/// A thread that waits for sockets to become writable. Dropping the `Reactor` stops the thread.
#[derive(Debug)]
pub(crate) struct Reactor {
    registry: Registry,
    shared: Arc<Shared>,
    next_token: AtomicUsize,
    thread: Option<JoinHandle<()>>,
}

#[derive(Debug)]
struct Shared {
    /// The wake-up channel of each pending [`Reactor::writable`] call. Holds `None` once the reactor thread has exited.
    waiters: Mutex<Option<HashMap<Token, oneshot::Sender<()>>>>,
    stop_waker: Waker,
}

impl Reactor {
    pub(crate) fn start() -> io::Result<Self> {
        let poll = Poll::new()?;
        let registry = poll.registry().try_clone()?;
        let stop_waker = Waker::new(&registry, STOP_TOKEN)?;
        let shared = Arc::new(Shared { waiters: Mutex::new(Some(HashMap::new())), stop_waker });
        let thread = std::thread::Builder::new().name("sw-sockets".to_owned()).spawn({
            let shared = shared.clone();
            move || {
                if let Err(error) = shared.dispatch(poll) {
                    tracing::error!(%error, "waiting for sockets failed, so transfers to full sockets fail");
                }
                let _waiters = shared.waiters.lock().take();
            }
        })?;
        Ok(Self {
            registry,
            shared,
            next_token: AtomicUsize::new(STOP_TOKEN.0 + 1),
            thread: Some(thread),
        })
    }

    /// Waits until the socket is writable or has failed. Cancel-safe.
    pub(crate) async fn writable(&self, socket: BorrowedFd<'_>) -> io::Result<()> {
        let stopped_error = || io::Error::other("the thread that waits for sockets has ended");
        let token = self.new_token();
        let (sender, receiver) = oneshot::channel();
        self.shared.waiters.lock().as_mut().ok_or_else(stopped_error)?.insert(token, sender);
        let _entry = WaiterGuard { shared: &self.shared, token };
        // Registration fires an event if the socket is already writable, so no wakeup is lost between the failed send and this call.
        let _registration = Registration::new(&self.registry, socket, token)?;
        receiver.await.map_err(|_| stopped_error())
    }

    fn new_token(&self) -> Token {
        loop {
            // Skip `STOP_TOKEN`, which the counter can reach by wrapping on 32-bit targets.
            let token = Token(self.next_token.fetch_add(1, Ordering::Relaxed));
            if token != STOP_TOKEN {
                return token;
            }
        }
    }
}

impl Drop for Reactor {
    fn drop(&mut self) {
        // Do not join the reactor thread from itself. That can happen if waking a task drops the last clone of the cache.
        if self.shared.stop_waker.wake().is_ok()
            && let Some(thread) = self.thread.take()
            && thread.thread().id() != std::thread::current().id()
        {
            drop(thread.join());
        }
    }
}

impl Shared {
    /// Runs the event loop, which wakes each task whose socket has become writable. Returns on the [`STOP_TOKEN`] event.
    fn dispatch(&self, mut poll: Poll) -> io::Result<()> {
        let mut events = Events::with_capacity(MAX_EVENTS);
        loop {
            match poll.poll(&mut events, None) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                polled => polled?,
            }
            for event in &events {
                if event.token() == STOP_TOKEN {
                    return Ok(());
                }
                if let Some(waiter) = self.remove(event.token()) {
                    let _was_cancelled = waiter.send(());
                }
            }
        }
    }

    fn remove(&self, token: Token) -> Option<oneshot::Sender<()>> {
        self.waiters.lock().as_mut()?.remove(&token)
    }
}

/// Removes a cancelled wait from [`Shared::waiters`].
struct WaiterGuard<'a> {
    shared: &'a Shared,
    token: Token,
}

impl Drop for WaiterGuard<'_> {
    fn drop(&mut self) {
        self.shared.remove(self.token);
    }
}
