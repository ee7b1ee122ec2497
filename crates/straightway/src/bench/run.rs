//! Runs a benchmark and collects its results.
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::{Method, Uri};
use tokio::task::JoinSet;

use super::latency::Latencies;
use super::plan::{Options, Until, Xorshift};
use crate::client::{Client, ClientError, Kept};

/// Delay after a failed attempt to reconnect.
const PAUSE: Duration = Duration::from_millis(100);

/// The progress of a run.
#[derive(Debug, Default)]
pub struct Live {
    /// Requests answered or failed.
    pub requests: AtomicU64,
    /// Requests that failed.
    pub failed: AtomicU64,
    /// Bytes of objects received and sent.
    pub bytes: AtomicU64,
    stop: AtomicBool,
}

impl Live {
    /// Signals the benchmark to start no more requests, and returns immediately. Requests in flight still complete.
    pub fn stop(&self) {
        self.stop.store(true, Ordering::Relaxed);
    }
}

/// The benchmark results for one request type (reads or writes), or for both combined.
#[derive(Debug, Clone, Default)]
pub struct Side {
    /// Latencies of the successful requests.
    pub latencies: Latencies,
    /// Total object bytes transferred.
    pub bytes: u64,
}

impl Side {
    fn merge(&mut self, other: &Self) {
        self.latencies.merge(&other.latencies);
        self.bytes += other.bytes;
    }
}

/// The results of a run.
#[derive(Debug, Clone, Default)]
pub struct Outcome {
    /// The results of the reads.
    pub get: Side,
    /// The results of the writes.
    pub put: Side,
    /// Number of failures by status code or other cause.
    pub errors: BTreeMap<String, u64>,
    /// The error message of one failed request, shown as an example. `None` if no request failed.
    pub example: Option<String>,
    /// The time from the first request to the last answer.
    pub elapsed: Duration,
}

impl Outcome {
    /// Requests that failed.
    pub fn failed(&self) -> u64 {
        self.errors.values().sum()
    }

    /// Returns the combined results of reads and writes.
    pub fn all(&self) -> Side {
        let mut all = self.get.clone();
        all.merge(&self.put);
        all
    }

    fn merge(&mut self, other: Self) {
        self.get.merge(&other.get);
        self.put.merge(&other.put);
        for (what, count) in other.errors {
            *self.errors.entry(what).or_default() += count;
        }
        self.example = self.example.take().or(other.example);
    }
}

/// A load test against one node. Call [`Bench::fill`], [`Bench::measure`] and [`Bench::clean`], in that order.
#[derive(Debug)]
pub struct Bench(Arc<Workload>);

#[derive(Debug)]
struct Workload {
    client: Client,
    options: Options,
    keys: Vec<Uri>,
    body: Bytes,
    live: Arc<Live>,
}

impl Bench {
    /// Prepares the keys and the body of a run, without sending a request.
    pub fn new(client: Client, options: Options) -> Result<Self, ClientError> {
        let key = |n: usize| {
            let path = Client::key_path(&format!("{}{n:08}", options.prefix));
            let refused = |error: http::uri::InvalidUri| ClientError::Url {
                url: path.clone(),
                reason: error.to_string(),
            };
            path.parse().map_err(refused)
        };
        let keys = (0..options.keys.max(1)).map(key).collect::<Result<Vec<Uri>, _>>()?;
        let body = Xorshift::new(1).bytes(options.size).into();
        let live = Arc::default();
        Ok(Self(Arc::new(Workload { client, options, keys, body, live })))
    }

    /// The progress counters, which can be read during the run.
    pub fn live(&self) -> Arc<Live> {
        self.0.live.clone()
    }

    /// Stores every test object. Stops at the first request that the node rejects.
    pub async fn fill(&self) -> Result<(), ClientError> {
        self.0.clone().each_key(Method::PUT, |status| status.is_success()).await
    }

    /// Removes every object that [`Self::fill`] or [`Self::measure`] may have stored.
    pub async fn clean(&self) -> Result<(), ClientError> {
        let gone = |status: http::StatusCode| status.is_success() || status.as_u16() == 404;
        // Clear the stop flag, so that an interrupted run still removes its objects.
        self.0.live.stop.store(false, Ordering::Relaxed);
        self.0.clone().each_key(Method::DELETE, gone).await
    }

    /// Runs the timed phase of the benchmark. Fails if any of the initial connections cannot be opened. Later failures are only counted in
    /// the [`Outcome`].
    pub async fn measure(&self) -> Result<Outcome, ClientError> {
        let live = &self.0.live;
        for counter in [&live.requests, &live.failed, &live.bytes] {
            counter.store(0, Ordering::Relaxed);
        }
        let mut connections = Vec::new();
        for _ in 0..self.0.options.connections.max(1) {
            connections.push(self.0.client.keep().await?);
        }
        let issued = Arc::new(AtomicU64::new(0));
        let started = Instant::now();
        let mut workers = JoinSet::new();
        for (number, connection) in connections.into_iter().enumerate() {
            let shared = self.0.clone();
            let issued = issued.clone();
            workers.spawn(shared.work(number as u64, connection, started, issued));
        }
        let mut outcome = Outcome::default();
        while let Some(done) = workers.join_next().await {
            // Skip a worker that panicked, because the panic has already been reported.
            if let Ok(part) = done {
                outcome.merge(part);
            }
        }
        outcome.elapsed = started.elapsed();
        Ok(outcome)
    }
}

impl Workload {
    fn stopped(&self) -> bool {
        self.live.stop.load(Ordering::Relaxed)
    }

    /// Sends one `method` request per key, spread over all connections. Fails at the first response whose status `good` rejects.
    async fn each_key(
        self: Arc<Self>,
        method: Method,
        good: fn(http::StatusCode) -> bool,
    ) -> Result<(), ClientError> {
        let next = Arc::new(AtomicUsize::new(0));
        let mut workers = JoinSet::new();
        for _ in 0..self.options.connections.clamp(1, self.keys.len()) {
            let shared = self.clone();
            let next = next.clone();
            let method = method.clone();
            workers.spawn(async move {
                let mut connection = shared.client.keep().await?;
                let body = if method == Method::PUT { shared.body.clone() } else { Bytes::new() };
                while !shared.stopped()
                    && let Some(path) = shared.keys.get(next.fetch_add(1, Ordering::Relaxed))
                {
                    let answer = connection.request(method.clone(), path, body.clone()).await?;
                    if !good(answer.status) {
                        return Err(ClientError::Refused {
                            method,
                            key: path.path().to_owned(),
                            status: answer.status,
                            detail: answer.detail,
                        });
                    }
                    if answer.closes {
                        connection = shared.client.keep().await?;
                    }
                    shared.live.requests.fetch_add(1, Ordering::Relaxed);
                    shared.live.bytes.fetch_add(body.len() as u64, Ordering::Relaxed);
                }
                Ok(())
            });
        }
        while let Some(done) = workers.join_next().await {
            // Returning an error drops `workers`, which aborts the other workers and closes their connections.
            done.unwrap_or(Ok(()))?;
        }
        Ok(())
    }

    async fn work(
        self: Arc<Self>,
        number: u64,
        connection: Kept,
        started: Instant,
        issued: Arc<AtomicU64>,
    ) -> Outcome {
        let mut random = Xorshift::new(number + 2);
        let mut connection = Some(connection);
        let mut outcome = Outcome::default();
        while !self.stopped() && self.goes_on(started, &issued) {
            let get = self.options.mix.reads(random.next());
            let at = usize::try_from(random.next()).unwrap_or(0) % self.keys.len();
            let begun = Instant::now();
            let done = self.one(&mut connection, get, &self.keys[at]).await;
            let ns = u64::try_from(begun.elapsed().as_nanos()).unwrap_or(u64::MAX);
            self.live.requests.fetch_add(1, Ordering::Relaxed);
            match done {
                Ok(bytes) => {
                    let side = if get { &mut outcome.get } else { &mut outcome.put };
                    side.latencies.note(ns);
                    side.bytes += bytes;
                    self.live.bytes.fetch_add(bytes, Ordering::Relaxed);
                }
                Err((what, words)) => {
                    *outcome.errors.entry(what).or_default() += 1;
                    outcome.example.get_or_insert(words);
                    self.live.failed.fetch_add(1, Ordering::Relaxed);
                }
            }
        }
        outcome
    }

    fn goes_on(&self, started: Instant, issued: &AtomicU64) -> bool {
        match self.options.until {
            Until::Elapsed(time) => started.elapsed() < time,
            Until::Requests(limit) => issued.fetch_add(1, Ordering::Relaxed) < limit,
        }
    }

    /// Sends one request: a GET if `get` is true, otherwise a PUT. Returns the number of object bytes transferred, or
    /// `(failure kind, message)`. If the connection breaks, the next request reconnects.
    async fn one(
        &self,
        connection: &mut Option<Kept>,
        get: bool,
        path: &Uri,
    ) -> Result<u64, (String, String)> {
        let broken = |error: ClientError| {
            let what = match error {
                ClientError::Silent { .. } => "time-out",
                _ => "connection",
            };
            (what.to_owned(), error.to_string())
        };
        let open = match connection {
            Some(open) => open,
            None => match self.client.keep().await {
                Ok(open) => connection.insert(open),
                Err(error) => {
                    tokio::time::sleep(PAUSE).await;
                    return Err(broken(error));
                }
            },
        };
        let (method, body) =
            if get { (Method::GET, Bytes::new()) } else { (Method::PUT, self.body.clone()) };
        let answer = match open.request(method.clone(), path, body).await {
            Ok(answer) => answer,
            Err(error) => {
                *connection = None;
                return Err(broken(error));
            }
        };
        if answer.closes {
            *connection = None;
        }
        let size = self.body.len() as u64;
        if !answer.status.is_success() {
            let words = format!("{method} {path}: {}: {}", answer.status, answer.detail);
            return Err((answer.status.as_u16().to_string(), words));
        }
        if get && answer.bytes != size {
            let words = format!("GET {path}: {} bytes instead of {size}", answer.bytes);
            return Err(("length".to_owned(), words));
        }
        Ok(size)
    }
}
