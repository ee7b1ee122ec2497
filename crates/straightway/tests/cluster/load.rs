//! Clients that store objects continuously and record which PUTs were acknowledged.
#![allow(unreachable_pub, reason = "a module of each test binary")]
#![allow(dead_code, reason = "each test binary uses its own part of this module")]
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use straightway_testing::rounds;

use crate::nodes::{Nodes, PATIENCE};
use crate::process::{Client, body_of};

/// Longer than a node takes to report a failure.
const ANSWER: Duration = Duration::from_secs(20);
/// Between two looks, and before an address that does not answer is tried again.
const PAUSE: Duration = Duration::from_millis(10);

/// An object whose PUT was acknowledged.
#[derive(Debug, Clone)]
pub struct Acknowledged {
    pub path: String,
    pub len: usize,
    /// The node that acknowledged it.
    pub node: usize,
    pub sent: Instant,
    pub answered: Instant,
}

#[derive(Default)]
struct Progress {
    stopped: bool,
    /// When the test last waited for writes.
    awaited: Option<Instant>,
    /// The address of each node, or `None` for a node that must get no requests.
    addresses: Vec<Option<SocketAddr>>,
    acknowledged: Vec<Acknowledged>,
    /// Requests that failed. That is allowed while the cluster has no leader.
    failed: usize,
    /// Answers that are never acceptable.
    odd: Vec<String>,
}

/// The clients. Each stays with its node.
pub struct Load {
    progress: Arc<Mutex<Progress>>,
    writers: Vec<JoinHandle<()>>,
}

impl Load {
    /// Starts `writers_per_node` clients for each of these nodes.
    pub fn start(nodes: &Nodes, at: &[usize], writers_per_node: usize) -> Self {
        let mut load = Self { progress: Arc::default(), writers: Vec::new() };
        for &at in at {
            load.add(nodes, at, writers_per_node);
        }
        load
    }

    /// Starts `count` more clients for this node.
    pub fn add(&mut self, nodes: &Nodes, at: usize, count: usize) {
        self.moved(nodes, at);
        for _ in 0..count {
            let progress = self.progress.clone();
            let name = self.writers.len();
            self.writers.push(std::thread::spawn(move || write(&progress, at, name)));
        }
    }

    /// A node has been started anew: it listens elsewhere.
    pub fn moved(&self, nodes: &Nodes, at: usize) {
        let mut progress = lock(&self.progress);
        if progress.addresses.len() <= at {
            progress.addresses.resize(at + 1, None);
        }
        progress.addresses[at] = nodes.nodes[at].as_ref().map(|node| node.data);
    }

    /// A node is not written to any more.
    pub fn leave(&self, at: usize) {
        lock(&self.progress).addresses[at] = None;
    }

    /// Waits until `at` has acknowledged `count` objects that were sent after `since`; when it did so first.
    pub fn wait(&self, at: usize, since: Instant, count: usize) -> Instant {
        let deadline = Instant::now() + PATIENCE;
        loop {
            lock(&self.progress).awaited = Some(Instant::now());
            let mut answered: Vec<_> = lock(&self.progress)
                .acknowledged
                .iter()
                .filter(|write| write.node == at && write.sent > since)
                .map(|write| write.answered)
                .collect();
            if answered.len() >= count {
                answered.sort_unstable();
                return answered[0];
            }
            assert!(Instant::now() < deadline, "node {at} acknowledged {answered:?} of {count}");
            // Pause: other processes are asked, and must have something of the processor.
            std::thread::sleep(PAUSE);
        }
    }

    /// Stops the clients, and returns all acknowledged objects.
    pub fn stop(self) -> Vec<Acknowledged> {
        lock(&self.progress).stopped = true;
        for writer in self.writers {
            writer.join().expect("a client does not panic");
        }
        let mut progress = lock(&self.progress);
        assert!(progress.odd.is_empty(), "{:?}", progress.odd);
        println!(
            "{} objects acknowledged, {} requests failed",
            progress.acknowledged.len(),
            progress.failed
        );
        std::mem::take(&mut progress.acknowledged)
    }
}

fn lock(progress: &Mutex<Progress>) -> MutexGuard<'_, Progress> {
    progress.lock().expect("no client panics")
}

/// A fault that follows [`Load::wait`] meets the full load. Then the usual run slows down, because each object is read back from each node.
fn pause_after_answer(progress: &Mutex<Progress>) -> Duration {
    let since_wait = lock(progress).awaited.as_ref().map_or(Duration::ZERO, Instant::elapsed);
    (since_wait / 4).clamp(PAUSE / 2, rounds(PAUSE * 25, PAUSE / 2))
}

fn write(progress: &Mutex<Progress>, at: usize, name: usize) {
    let mut connection: Option<(SocketAddr, Client)> = None;
    for serial in 0.. {
        // A failed PUT may still have taken effect, so its key is not reused.
        let path = format!("/load/{name}/{serial}");
        let len = if serial % 32 == 31 { 100_000 } else { serial * 37 % 3000 };
        let address = {
            let progress = lock(progress);
            if progress.stopped {
                return;
            }
            progress.addresses[at]
        };
        let sent = Instant::now();
        let mut put = || {
            let address = address.ok_or(io::ErrorKind::NotConnected)?;
            let (_, mut client) = match connection.take() {
                Some(kept) if kept.0 == address => kept,
                _ => (address, Client::connect_within(address, ANSWER)?),
            };
            let status = client.put(&path, &body_of(&path, 1, len))?;
            connection = Some((address, client));
            Ok::<_, io::Error>(status)
        };
        let status = put();
        let answered = Instant::now();
        {
            let mut progress = lock(progress);
            match &status {
                Ok(201) => {
                    progress.acknowledged.push(Acknowledged {
                        path,
                        len,
                        node: at,
                        sent,
                        answered,
                    });
                }
                Ok(503) | Err(_) => progress.failed += 1,
                Ok(other) => progress.odd.push(format!("PUT {path} to node {at} gave {other}")),
            }
        }
        // Leaves processor time to the nodes, and backs off after an error.
        // Pause: other processes are asked, and must have something of the processor.
        std::thread::sleep(if status.is_ok() { pause_after_answer(progress) } else { PAUSE * 2 });
    }
}

/// Asserts that a node serves all that was acknowledged, each with its own bytes.
pub fn serves(nodes: &Nodes, at: usize, acknowledged: &[Acknowledged]) {
    let Some(last) = acknowledged.last() else { return };
    nodes.wait_for("the node knows the acknowledged objects", |nodes| {
        let linearizable = [("consistency", "linearizable")];
        let answer = nodes.client(at).request("HEAD", &last.path, &linearizable, None);
        answer.is_ok_and(|answer| answer.status == 200)
    });
    let mut client = nodes.client(at);
    let mut lost = Vec::new();
    for Acknowledged { path, len, node, .. } in acknowledged {
        let mut answer = client.get(path);
        // The node may have to ask the leader, and there may be none at the moment.
        let deadline = Instant::now() + PATIENCE;
        while matches!(&answer, Ok(answer) if answer.status == 503) && Instant::now() < deadline {
            // Pause: other processes are asked, and must have something of the processor.
            std::thread::sleep(PAUSE);
            answer = client.get(path);
        }
        match answer {
            Ok(answer) if answer.status == 200 => {
                assert!(
                    answer.body == body_of(path, 1, *len),
                    "{path} from node {at}: other bytes"
                );
            }
            Ok(answer) => {
                let why = String::from_utf8_lossy(&answer.body).into_owned();
                lost.push(format!("{path} (put on node {node}): {} {why}", answer.status));
            }
            Err(error) => {
                client = nodes.client(at);
                let again = client.get(path).map(|answer| answer.status);
                client = nodes.client(at);
                let everywhere: Vec<_> = nodes
                    .running()
                    .into_iter()
                    .map(|other| (other, nodes.client(other).get(path).map(|answer| answer.status)))
                    .collect();
                lost.push(format!(
                    "{path} (put on node {node}): {error}; then {again:?}; on all: {everywhere:?}"
                ));
            }
        }
    }
    assert!(
        lost.is_empty(),
        "node {at} does not serve {} of {}: {:#?}",
        lost.len(),
        acknowledged.len(),
        &lost[..lost.len().min(10)]
    );
}
