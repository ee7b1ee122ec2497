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
const RECONNECT_DELAY: Duration = Duration::from_millis(100);

/// The progress counters of a running benchmark.
#[derive(Debug, Default)]
pub struct Live {
    /// Requests answered or failed.
    pub requests: AtomicU64,
    /// Requests that failed.
    pub failed: AtomicU64,
    /// Bytes of objects received and sent.
    pub bytes: AtomicU64,
    should_stop: AtomicBool,
}

impl Live {
    /// Signals the benchmark to start no more requests, and returns immediately. Requests in flight still complete.
    pub fn stop(&self) {
        self.should_stop.store(true, Ordering::Relaxed);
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

/// The results of a benchmark run.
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
        let mut combined = self.get.clone();
        combined.merge(&self.put);
        combined
    }

    fn merge(&mut self, other: Self) {
        self.get.merge(&other.get);
        self.put.merge(&other.put);
        for (kind, count) in other.errors {
            *self.errors.entry(kind).or_default() += count;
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
    progress: Arc<Live>,
}

impl Bench {
    /// Prepares the keys and the body of a run, without sending a request.
    pub fn new(client: Client, options: Options) -> Result<Self, ClientError> {
        let key_uri = |n: usize| {
            let path = Client::key_path(&format!("{}{n:08}", options.prefix));
            let url_error = |error: http::uri::InvalidUri| ClientError::Url {
                url: path.clone(),
                reason: error.to_string(),
            };
            path.parse().map_err(url_error)
        };
        let keys = (0..options.keys.max(1)).map(key_uri).collect::<Result<Vec<Uri>, _>>()?;
        let body = Xorshift::new(1).bytes(options.size).into();
        let progress = Arc::default();
        Ok(Self(Arc::new(Workload { client, options, keys, body, progress })))
    }

    /// The progress counters, which can be read during the run.
    pub fn live(&self) -> Arc<Live> {
        self.0.progress.clone()
    }

    /// Stores every test object. Stops at the first request that the node rejects.
    pub async fn fill(&self) -> Result<(), ClientError> {
        self.0.clone().request_each_key(Method::PUT, |status| status.is_success()).await
    }

    /// Removes every object that [`Self::fill`] or [`Self::measure`] may have stored.
    pub async fn clean(&self) -> Result<(), ClientError> {
        let is_removed = |status: http::StatusCode| status.is_success() || status.as_u16() == 404;
        // Clear the stop flag, so that an interrupted run still removes its objects.
        self.0.progress.should_stop.store(false, Ordering::Relaxed);
        self.0.clone().request_each_key(Method::DELETE, is_removed).await
    }

    /// Runs the timed phase of the benchmark. Fails if any of the initial connections cannot be opened. Later failures are only counted in
    /// the [`Outcome`].
    pub async fn measure(&self) -> Result<Outcome, ClientError> {
        let progress = &self.0.progress;
        for counter in [&progress.requests, &progress.failed, &progress.bytes] {
            counter.store(0, Ordering::Relaxed);
        }
        let mut connections = Vec::new();
        for _ in 0..self.0.options.connections.max(1) {
            connections.push(self.0.client.keep().await?);
        }
        let request_count = Arc::new(AtomicU64::new(0));
        let start_time = Instant::now();
        let mut workers = JoinSet::new();
        for (worker_index, connection) in connections.into_iter().enumerate() {
            let workload = self.0.clone();
            let request_count = request_count.clone();
            workers.spawn(workload.run_worker(
                worker_index as u64,
                connection,
                start_time,
                request_count,
            ));
        }
        let mut outcome = Outcome::default();
        while let Some(result) = workers.join_next().await {
            // Skip a worker that panicked, because the panic has already been reported.
            if let Ok(worker_outcome) = result {
                outcome.merge(worker_outcome);
            }
        }
        outcome.elapsed = start_time.elapsed();
        Ok(outcome)
    }
}

impl Workload {
    fn is_stopped(&self) -> bool {
        self.progress.should_stop.load(Ordering::Relaxed)
    }

    /// Sends one `method` request per key, spread over all connections. Fails at the first response whose status `is_accepted` rejects.
    async fn request_each_key(
        self: Arc<Self>,
        method: Method,
        is_accepted: fn(http::StatusCode) -> bool,
    ) -> Result<(), ClientError> {
        let next_index = Arc::new(AtomicUsize::new(0));
        let mut workers = JoinSet::new();
        for _ in 0..self.options.connections.clamp(1, self.keys.len()) {
            let workload = self.clone();
            let next_index = next_index.clone();
            let method = method.clone();
            workers.spawn(async move {
                let mut connection = workload.client.keep().await?;
                let body = if method == Method::PUT { workload.body.clone() } else { Bytes::new() };
                while !workload.is_stopped()
                    && let Some(path) =
                        workload.keys.get(next_index.fetch_add(1, Ordering::Relaxed))
                {
                    let response = connection.request(method.clone(), path, body.clone()).await?;
                    if !is_accepted(response.status) {
                        return Err(ClientError::Refused {
                            method,
                            key: path.path().to_owned(),
                            status: response.status,
                            detail: response.detail,
                        });
                    }
                    if response.closes {
                        connection = workload.client.keep().await?;
                    }
                    workload.progress.requests.fetch_add(1, Ordering::Relaxed);
                    workload.progress.bytes.fetch_add(body.len() as u64, Ordering::Relaxed);
                }
                Ok(())
            });
        }
        while let Some(result) = workers.join_next().await {
            // Returning an error drops `workers`, which aborts the other workers and closes their connections.
            result.unwrap_or(Ok(()))?;
        }
        Ok(())
    }

    async fn run_worker(
        self: Arc<Self>,
        worker_index: u64,
        connection: Kept,
        start_time: Instant,
        request_count: Arc<AtomicU64>,
    ) -> Outcome {
        let mut rng = Xorshift::new(worker_index + 2);
        let mut connection = Some(connection);
        let mut outcome = Outcome::default();
        while !self.is_stopped() && self.should_continue(start_time, &request_count) {
            let is_get = self.options.mix.should_read(rng.next());
            let key_index = usize::try_from(rng.next()).unwrap_or(0) % self.keys.len();
            let request_start = Instant::now();
            let result = self.send_one(&mut connection, is_get, &self.keys[key_index]).await;
            let latency_ns = u64::try_from(request_start.elapsed().as_nanos()).unwrap_or(u64::MAX);
            self.progress.requests.fetch_add(1, Ordering::Relaxed);
            match result {
                Ok(bytes) => {
                    let method_stats = if is_get { &mut outcome.get } else { &mut outcome.put };
                    method_stats.latencies.note(latency_ns);
                    method_stats.bytes += bytes;
                    self.progress.bytes.fetch_add(bytes, Ordering::Relaxed);
                }
                Err((kind, message)) => {
                    *outcome.errors.entry(kind).or_default() += 1;
                    outcome.example.get_or_insert(message);
                    self.progress.failed.fetch_add(1, Ordering::Relaxed);
                }
            }
        }
        outcome
    }

    fn should_continue(&self, start_time: Instant, request_count: &AtomicU64) -> bool {
        match self.options.until {
            Until::Elapsed(duration) => start_time.elapsed() < duration,
            Until::Requests(limit) => request_count.fetch_add(1, Ordering::Relaxed) < limit,
        }
    }

    /// Sends one request: a GET if `is_get` is true, otherwise a PUT. Returns the number of object bytes transferred, or
    /// `(failure kind, message)`. If the connection breaks, the next request reconnects.
    async fn send_one(
        &self,
        connection: &mut Option<Kept>,
        is_get: bool,
        path: &Uri,
    ) -> Result<u64, (String, String)> {
        let to_failure = |error: ClientError| {
            let kind = match error {
                ClientError::Silent { .. } => "time-out",
                _ => "connection",
            };
            (kind.to_owned(), error.to_string())
        };
        let open_connection = match connection {
            Some(open_connection) => open_connection,
            None => match self.client.keep().await {
                Ok(open_connection) => connection.insert(open_connection),
                Err(error) => {
                    tokio::time::sleep(RECONNECT_DELAY).await;
                    return Err(to_failure(error));
                }
            },
        };
        let (method, body) =
            if is_get { (Method::GET, Bytes::new()) } else { (Method::PUT, self.body.clone()) };
        let response = match open_connection.request(method.clone(), path, body).await {
            Ok(response) => response,
            Err(error) => {
                *connection = None;
                return Err(to_failure(error));
            }
        };
        if response.closes {
            *connection = None;
        }
        let size = self.body.len() as u64;
        if !response.status.is_success() {
            let message = format!("{method} {path}: {}: {}", response.status, response.detail);
            return Err((response.status.as_u16().to_string(), message));
        }
        if is_get && response.bytes != size {
            let message = format!("GET {path}: {} bytes instead of {size}", response.bytes);
            return Err(("length".to_owned(), message));
        }
        Ok(size)
    }
}
