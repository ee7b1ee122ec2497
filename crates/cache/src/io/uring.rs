//! io_uring: one thread submits reads and writes to the kernel in batches, so a waiting operation needs no thread.
//!
//! The thread owns the ring. Requests reach it over a bounded channel; an `eventfd` that the ring itself reads wakes it
//! while it waits for completions. Buffers belong to the operation until its completion is seen.
use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::thread::JoinHandle;

use bytes::Bytes;
use crossbeam_channel::{Receiver, Sender};
use straightway_buffer::PooledBuffer;

use crate::device::CacheFile;
use crate::device::watch::WatchedOperation;
use crate::io::{Completion, CompletionSender, IoEngine, IoGuard};
use crate::sys::ring::{EventFd, Operation, Ring};

/// The I/O backend that uses io_uring.
pub(crate) struct UringEngine {
    requests: Option<Sender<Request>>,
    eventfd: Arc<EventFd>,
    thread: Option<JoinHandle<()>>,
}

struct Request {
    operation: Operation,
    completion: ResultSender,
    /// A guard that counts the operation as in flight. `None` until the operation is submitted to the kernel.
    in_flight_guard: Option<WatchedOperation>,
}

enum ResultSender {
    /// A write. Holds the sender for the result, and a guard that must stay alive until the write completes.
    Write(CompletionSender<()>, IoGuard),
    Read(CompletionSender<PooledBuffer>),
}

/// Maximum number of operations in flight in the kernel.
const QUEUE_DEPTH: u32 = 128;
/// Maximum number of requests waiting to be submitted. Each reader and writer has only a few outstanding, so the queue stays far shorter in
/// practice.
const MAX_WAITING: usize = 64 * 1024;

impl UringEngine {
    /// Sets up io_uring and starts the thread that drives it. Fails if the kernel does not support or allow io_uring.
    pub(crate) fn start(device: Arc<CacheFile>) -> io::Result<Self> {
        let eventfd = Arc::new(EventFd::new()?);
        let mut ring = Ring::new(QUEUE_DEPTH)?;
        ring.probe()?;
        let (requests, receiver) = crossbeam_channel::bounded(MAX_WAITING);
        let thread = {
            let eventfd = eventfd.clone();
            std::thread::Builder::new()
                .name("sw-uring".into())
                .spawn(move || drive(ring, &device, &receiver, &eventfd))?
        };
        Ok(Self { requests: Some(requests), eventfd, thread: Some(thread) })
    }

    fn submit(&self, operation: Operation, completion: ResultSender) {
        // If the queue is full, the request is dropped. That closes its result channel, so the caller gets an error.
        let is_queued = self.requests.as_ref().is_some_and(|requests| {
            requests.try_send(Request { operation, completion, in_flight_guard: None }).is_ok()
        });
        if is_queued {
            self.eventfd.signal();
        }
    }
}

impl IoEngine for UringEngine {
    fn name(&self) -> &'static str {
        "io_uring"
    }

    fn write(&self, buffers: Vec<Bytes>, offset: u64, guard: IoGuard) -> Completion<()> {
        let (sender, completion) = Completion::pair();
        self.submit(Operation::write(buffers, offset), ResultSender::Write(sender, guard));
        completion
    }

    fn read(&self, buffer: PooledBuffer, offset: u64, len: usize) -> Completion<PooledBuffer> {
        let (sender, completion) = Completion::pair();
        match Operation::read(buffer, offset, len) {
            Ok(operation) => self.submit(operation, ResultSender::Read(sender)),
            Err(error) => drop(sender.send(Err(error))),
        }
        completion
    }
}

impl Drop for UringEngine {
    fn drop(&mut self) {
        self.requests = None;
        self.eventfd.signal();
        if let Some(thread) =
            self.thread.take().filter(|thread| thread.thread().id() != std::thread::current().id())
        {
            drop(thread.join());
        }
    }
}

const WAKE_ID: u64 = 0;
/// The delay before retrying after a failed wait for io_uring completions.
const RETRY_DELAY: std::time::Duration = std::time::Duration::from_millis(10);

/// The ring's thread. Submits requests while there is room, waits for completions, and answers the callers. Ends when
/// the channel is closed and no operation is under way.
fn drive(mut ring: Ring, file: &CacheFile, requests: &Receiver<Request>, eventfd: &EventFd) {
    let mut in_flight: HashMap<u64, Request> = HashMap::new();
    let mut next_id = WAKE_ID + 1;
    let mut is_open = true;
    let mut is_waker_armed = false;
    while is_open || !in_flight.is_empty() {
        if is_open && !is_waker_armed {
            is_waker_armed = ring.read_wake(eventfd, WAKE_ID).is_ok();
        }
        while in_flight.len() < QUEUE_DEPTH as usize - 2 {
            match requests.try_recv() {
                Ok(request) => {
                    submit_request(&mut ring, file, request, next_id, &mut in_flight);
                    next_id += 1;
                }
                Err(error) => {
                    is_open &= !error.is_disconnected();
                    break;
                }
            }
        }
        if !is_open && in_flight.is_empty() {
            break;
        }
        if let Err(error) = ring.wait() {
            tracing::error!(%error, "waiting for io_uring failed; retrying");
            // Back off before retrying, because the kernel is temporarily short of a resource.
            std::thread::sleep(RETRY_DELAY);
        }
        while let Some((id, result)) = ring.completed() {
            if id == WAKE_ID {
                is_waker_armed = false;
            } else if let Some(request) = in_flight.remove(&id) {
                handle_completion(&mut ring, file, request, result, id, &mut in_flight);
            }
        }
    }
}

fn submit_request(
    ring: &mut Ring,
    file: &CacheFile,
    mut request: Request,
    id: u64,
    in_flight: &mut HashMap<u64, Request>,
) {
    request.in_flight_guard.get_or_insert_with(|| file.watch.begin());
    match ring.push(file.descriptors(), &mut request.operation, id) {
        Ok(()) => drop(in_flight.insert(id, request)),
        Err(error) => finish(request, Err(error)),
    }
}

/// Handles a completion. Resubmits the remainder after a short read or write, and otherwise sends the result to the caller.
fn handle_completion(
    ring: &mut Ring,
    file: &CacheFile,
    mut request: Request,
    result: i32,
    id: u64,
    in_flight: &mut HashMap<u64, Request>,
) {
    match request.operation.advance(result) {
        Ok(true) => finish(request, Ok(())),
        Ok(false) => submit_request(ring, file, request, id, in_flight),
        Err(error) => finish(request, Err(error)),
    }
}

fn finish(request: Request, result: io::Result<()>) {
    let Request { operation, completion, in_flight_guard } = request;
    drop(in_flight_guard);
    match completion {
        ResultSender::Write(completion, guard) => {
            drop((guard, operation));
            drop(completion.send(result));
        }
        ResultSender::Read(completion) => {
            let buffer = operation.into_buffer();
            drop(completion.send(
                result.and_then(|()| buffer.ok_or_else(|| io::ErrorKind::InvalidData.into())),
            ));
        }
    }
}
