//! Runs a scenario on a runtime of its own, whose clock moves only when the driver moves it.
//!
//! The cache has real threads, so two runs of a scenario can differ. The oracle holds for every order of events.
use std::net::SocketAddr;
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use bytes::Bytes;
use straightway_cache::{IoMode, Object, Purge, RawDiskCache};
use straightway_proxy::route::RouteSettings;
use straightway_proxy::{OriginClient, Proxy, ResponseStore, Routes, tls_config};
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::watch;
use tokio::task::{AbortHandle, yield_now};

use crate::clients::{HOST, Node, Paths};
use crate::history::{History, NEVER, PurgeCall, Recorder, State};
use crate::oracle::may_be_held_back;
use crate::origin::{ENDLESS, Origin, Script};
use crate::scenario::{Client, Fault, SMALL_OBJECT_BYTES, Scenario, Scope, Step, Store, Then};

const CACHE_BYTES: u64 = 64 << 20;
/// More responses of unknown length than the proxy has memory for.
const ENDLESS_RESPONSES: usize = 140;
/// Turns of the runtime without an event, after which only other threads and timers can cause one.
const QUIET_TURNS: u32 = 8;
/// Real time without an event, after which a run is stuck.
const PATIENCE: Duration = Duration::from_secs(20);
/// The longest step of the clock. It is well below the route's timeouts, so a healthy origin always answers in time.
const MAX_STEP: Duration = Duration::from_secs(2);

/// The step of the clock while a slow origin sends.
const SHORT_STEP: Duration = Duration::from_millis(50);

/// What scenarios share, because it is slow to make. Each scenario has its own URL.
pub(crate) struct Bench {
    roomy: RawDiskCache,
    small: RawDiskCache,
    full: RawDiskCache,
    failing: RawDiskCache,
    tls: Arc<rustls::ClientConfig>,
    runs: u64,
    /// The bytes of the bodies that were offered to the roomy cache, and to the small one.
    offered: [u64; 2],
    _pins: Vec<Object>,
    _runtime: Runtime,
    _folder: TempDir,
}

/// What stands around the resource of a scenario.
pub(crate) struct Stage {
    pub(crate) route: RouteSettings,
    /// The folder at the node below which all paths lie.
    pub(crate) folder: String,
    pub(crate) script: Option<Script>,
    pub(crate) paths: Option<Paths>,
}

/// Makes the stage from the number of the run and the two addresses of the origin.
type Staging<'a> = &'a (dyn Fn(u64, [SocketAddr; 2]) -> Stage + Sync);

impl Bench {
    pub(crate) fn new() -> Self {
        let folder = tempfile::tempdir_in("/dev/shm").ok().filter(|folder| has_room(folder.path()));
        let folder = folder.unwrap_or_else(|| tempfile::tempdir().expect("a folder"));
        let runtime = Builder::new_current_thread().enable_all().build().expect("a runtime");
        let open = |name: &str, size: u64, max_object: u64| {
            let cache = RawDiskCache::builder(folder.path().join(name)).size(size);
            let cache = cache.max_object(max_object).io(IoMode::Standard).pin_wait(Duration::ZERO);
            // A small index, because checkpoints and the search for space walk all of it.
            runtime.block_on(cache.average_object(8 << 10).open()).expect("a cache")
        };
        let (roomy, small) = (
            open("roomy", 2 * CACHE_BYTES, 30 << 20),
            open("small", CACHE_BYTES, SMALL_OBJECT_BYTES),
        );
        let (full, failing) =
            (open("full", CACHE_BYTES, 8 << 20), open("failing", CACHE_BYTES, 8 << 20));
        let pins = runtime.block_on(pin_all(&full));
        runtime.block_on(failing.close()).expect("a closed cache");
        let tls = tls_config(&[], false).expect("TLS settings");
        Self {
            roomy,
            small,
            full,
            failing,
            tls,
            runs: 0,
            offered: [0; 2],
            _pins: pins,
            _runtime: runtime,
            _folder: folder,
        }
    }

    /// Runs a scenario behind a plain route.
    pub(crate) fn run(&mut self, scenario: &Scenario) -> History {
        self.run_on(scenario, &|run, [address, _]| {
            let origin = format!("http://{address}").parse().expect("an origin");
            let mut route = RouteSettings::new(vec![origin]);
            route.policy.default_lifetime = scenario.has_ttl.then_some(Duration::from_hours(1));
            Stage { route, folder: format!("/{run}/"), script: None, paths: None }
        })
    }

    pub(crate) fn run_on(&mut self, scenario: &Scenario, staging: Staging<'_>) -> History {
        self.runs += 1;
        let bind = || std::net::TcpListener::bind("127.0.0.1:0").expect("a listener");
        let listeners = [bind(), bind()];
        let addresses = listeners.each_ref().map(|one| one.local_addr().expect("an address"));
        let mut stage = staging(self.runs, addresses);
        let origin = Arc::new(Origin {
            scenario: scenario.clone(),
            recorder: Arc::default(),
            tag: format!("run-{}", self.runs),
            gate: watch::Sender::new(false),
            script: stage.script.take(),
        });
        let refused = self.cache(scenario.store).stats().no_space;
        let mut lives = scenario.steps.split(|(step, _)| *step == Step::Restart).peekable();
        while let Some(steps) = lives.next() {
            let is_last = lives.peek().is_none();
            let live = || {
                on_paused_clock(async {
                    listen(&origin, &listeners);
                    self.driver(&origin, &stage).drive(steps, is_last).await;
                });
            };
            // The proxy keeps decoded heads for each thread, and assumes that a thread uses only one cache.
            std::thread::scope(|scope| scope.spawn(live).join()).expect("a run");
        }
        let mut history = std::mem::take(&mut *origin.recorder.history.lock());
        history.lacked_space = self.may_lack_space(scenario.store, &history)
            && self.cache(scenario.store).stats().no_space > refused;
        history
    }

    /// Whether a cache may have had to reclaim space, by what the origins have sent and not by its own word.
    fn may_lack_space(&mut self, store: Store, history: &History) -> bool {
        let (offered, size) = match store {
            Store::Roomy | Store::LimitedByRoute | Store::NoMemory => {
                (&mut self.offered[0], 2 * CACHE_BYTES)
            }
            Store::Small | Store::Sliced => (&mut self.offered[1], CACHE_BYTES),
            Store::Full | Store::Failing => return true,
        };
        *offered += history.exchanges.iter().map(|one| one.body_bytes as u64).sum::<u64>();
        // Heads, padding and the cache's own reserves take space too.
        *offered > size / 4
    }

    fn cache(&self, store: Store) -> &RawDiskCache {
        match store {
            Store::Roomy | Store::LimitedByRoute | Store::NoMemory => &self.roomy,
            Store::Small | Store::Sliced => &self.small,
            Store::Full => &self.full,
            Store::Failing => &self.failing,
        }
    }

    fn driver(&self, origin: &Arc<Origin>, stage: &Stage) -> Driver {
        let (scenario, recorder) = (&origin.scenario, origin.recorder.clone());
        let (mut route, folder, paths) = (stage.route.clone(), &stage.folder, stage.paths.clone());
        route.max_object = (scenario.store == Store::LimitedByRoute).then_some(1000);
        // Longer than all waits of a scenario together, so that a held response does not time out.
        (route.response_timeout, route.stall_timeout) =
            (Duration::from_secs(100), Duration::from_secs(100));
        let cache = self.cache(scenario.store).clone();
        let clients = vec![OriginClient::new(self.tls.clone())];
        let store =
            ResponseStore::new(cache.clone()).with_default_limit(scenario.store == Store::Sliced);
        let proxy = Arc::new(Proxy::new(Routes::new(vec![route]), store.clone(), clients, None));
        let path = format!("{folder}file");
        let route =
            proxy.routes.load().choose(HOST, &path).ok().flatten().expect("a route").clone();
        let (uri, resource) = (path.parse().expect("a path"), scenario.resource);
        let gate = watch::Sender::new(false);
        let node = Node {
            proxy,
            route,
            cache,
            store,
            uri,
            paths,
            resource,
            recorder: recorder.clone(),
            gate,
        };
        Driver { node: Arc::new(node), origin: origin.clone(), recorder, last_client: None }
    }
}

/// Runs one life of a proxy. All its tasks end with it.
fn on_paused_clock(life: impl Future<Output = ()>) {
    let runtime = Builder::new_current_thread().enable_all().start_paused(true).build();
    let runtime = runtime.expect("a runtime");
    // Tokio moves a paused clock whenever it is idle, unless a blocking task runs.
    let (running, ended) = mpsc::channel::<()>();
    runtime.spawn_blocking(move || ended.recv());
    runtime.block_on(life);
    drop(running);
}

fn listen(origin: &Arc<Origin>, listeners: &[std::net::TcpListener]) {
    for listener in listeners {
        let listener = listener.try_clone().expect("a listener");
        listener.set_nonblocking(true).expect("a listener that does not block");
        // The connections of the proxy before a restart.
        while listener.accept().is_ok() {}
        tokio::spawn(origin.clone().listen(TcpListener::from_std(listener).expect("a listener")));
    }
}

struct Driver {
    node: Arc<Node>,
    origin: Arc<Origin>,
    recorder: Arc<Recorder>,
    last_client: Option<(usize, AbortHandle)>,
}

impl Driver {
    async fn drive(mut self, steps: &[(Step, Then)], is_last: bool) {
        if self.origin.scenario.store == Store::NoMemory {
            self.take_memory().await;
        }
        let began = tokio::time::Instant::now();
        for (step, then) in steps {
            self.take(*step).await;
            match then {
                Then::Settle => self.settle().await,
                Then::Turns(turns) => {
                    for _ in 0..*turns {
                        yield_now().await;
                    }
                }
            }
        }
        if is_last {
            self.finish().await;
        } else {
            self.stop().await;
        }
        self.recorder.history.lock().elapsed += began.elapsed();
    }

    /// Lets all clients come to their end.
    async fn finish(&self) {
        let scenario = &self.origin.scenario;
        self.origin.gate.send_replace(true);
        let is_idle = |history: &History| {
            history.visits.iter().enumerate().all(|(number, visit)| {
                visit.state != State::Running
                    || may_be_held_back(&scenario.resource, history, number)
            }) && history.purges.iter().all(|purge| purge.ended != NEVER)
        };
        self.until("clients that read, and purges", is_idle).await;
        self.node.gate.send_replace(true);
        let has_ended = |history: &History| history.visits.iter().all(|visit| visit.ended != NEVER);
        self.until("clients that had paused", has_ended).await;
    }

    /// Ends the clients and the responses where they are.
    async fn stop(&self) {
        self.settle().await;
        let (proxy, stopped) = (self.node.proxy.clone(), self.recorder.tick());
        let stores = tokio::spawn(async move { proxy.stores_finished().await });
        let (mut step, began) = (MAX_STEP, Instant::now());
        self.quiet().await;
        while !stores.is_finished() {
            assert!(began.elapsed() < PATIENCE, "the stores before a restart do not end");
            // The first step ends the wait for bytes that are still under way.
            tokio::time::advance(std::mem::replace(&mut step, SHORT_STEP)).await;
            self.settle().await;
        }
        let (now, history) = (self.recorder.tick(), &mut *self.recorder.history.lock());
        history.restarts.push(now);
        for exchange in &mut history.exchanges {
            exchange.is_sent &= exchange.ended < stopped;
            exchange.ended = exchange.ended.min(now);
        }
        for visit in history.visits.iter_mut().filter(|visit| visit.ended == NEVER) {
            (visit.state, visit.ended) = (State::Left, now);
        }
    }

    async fn take(&mut self, step: Step) {
        match step {
            Step::Start(client) => {
                let number = self.node.admit(client);
                let task = tokio::spawn(self.node.clone().visit(number, client));
                self.last_client = Some((number, task.abort_handle()));
            }
            Step::Leave => {
                if let Some((number, task)) = self.last_client.take() {
                    task.abort();
                    self.node.end(number, State::Left);
                }
            }
            Step::Release => drop(self.origin.gate.send_replace(false)),
            Step::Resume => drop(self.node.gate.send_replace(false)),
            Step::Change => self.recorder.history.lock().version += 1,
            Step::Purge(scope) => self.start_purge(scope, false),
            Step::SoftPurge(scope) => self.start_purge(scope, true),
            Step::Restart => unreachable!("it lies between the steps of two drivers"),
            Step::Pass(ms) => {
                let end = tokio::time::Instant::now() + Duration::from_millis(ms);
                while tokio::time::Instant::now() < end {
                    tokio::time::advance(SHORT_STEP).await;
                    self.settle().await;
                }
            }
            Step::Wait => {
                for _ in 0..3 {
                    self.quiet().await;
                    tokio::time::advance(MAX_STEP).await;
                }
            }
        }
    }

    fn start_purge(&self, scope: Scope, is_soft: bool) {
        let key = self.node.route.target(HOST, &self.node.uri).key;
        let version = self.recorder.history.lock().version;
        let what = match scope {
            Scope::Key => {
                Purge::Key(self.node.route.key(HOST, &self.node.uri_for(&Client::PLAIN, version)))
            }
            Scope::Prefix => Purge::Prefix(key.trim_end_matches("file").to_owned()),
            Scope::Tag => Purge::Tag(self.origin.tag.clone()),
            Scope::OtherTag => Purge::Tag("other".to_owned()),
        };
        let purges = &mut self.recorder.history.lock().purges;
        let (node, number) = (self.node.clone(), purges.len());
        purges.push(PurgeCall {
            scope,
            version,
            is_soft,
            began: self.recorder.tick(),
            ended: NEVER,
            has_succeeded: false,
        });
        tokio::spawn(async move {
            let has_succeeded = node.purge(what, is_soft).await;
            let purge = &mut node.recorder.history.lock().purges[number];
            (purge.ended, purge.has_succeeded) = (node.recorder.tick(), has_succeeded);
        });
    }

    async fn take_memory(&self) {
        for number in 0..ENDLESS_RESPONSES {
            let uri = format!("{}/{number}{ENDLESS}", self.node.uri).parse().expect("a path");
            let node = self.node.clone();
            tokio::spawn(async move {
                let _response = node.get(uri, number, Client::PLAIN).await;
                node.recorder.tick();
                std::future::pending::<()>().await;
            });
        }
        self.settle().await;
    }

    /// Turns the runtime until no task causes an event.
    async fn quiet(&self) {
        let mut turns = 0;
        while turns < QUIET_TURNS {
            let before = self.recorder.now();
            yield_now().await;
            turns = if self.recorder.now() == before { turns + 1 } else { 0 };
        }
    }

    /// As [`Self::quiet`], and gives the threads of the cache time for their part.
    async fn settle(&self) {
        let is_purging =
            |history: &History| history.purges.iter().any(|purge| purge.ended == NEVER);
        self.until("a purge", |history| !is_purging(history)).await;
        loop {
            let before = self.recorder.now();
            self.quiet().await;
            self.barrier().await;
            self.quiet().await;
            if self.recorder.now() == before {
                return;
            }
        }
    }

    /// The committer works in order, so it has done the earlier stores when it answers this one.
    async fn barrier(&self) {
        if self.origin.scenario.store != Store::Full {
            drop(self.node.cache.store("barrier", Bytes::new()).await);
        }
    }

    /// Waits for a state of the history. The longer nothing happens, the faster the clock moves.
    async fn until(&self, what: &'static str, holds: impl Fn(&History) -> bool) {
        let (mut since, mut idle) = (Instant::now(), 0_u32);
        loop {
            let (has_failed, is_faultless, is_sending) = {
                let history = self.recorder.history.lock();
                if history.stuck.is_some() || holds(&history) {
                    return;
                }
                let is_slow = !self.origin.scenario.link.slice_time.is_zero();
                let has_failed = history.exchanges.iter().any(|one| one.fault.is_failure());
                let is_faultless = history.exchanges.iter().all(|one| one.fault == Fault::None);
                (has_failed, is_faultless, is_slow && history.transfers() > 0)
            };
            let before = self.recorder.now();
            self.quiet().await;
            if self.recorder.now() != before {
                (since, idle) = (Instant::now(), 0);
                continue;
            }
            if since.elapsed() > PATIENCE {
                self.recorder.history.lock().stuck = Some(what);
            }
            // Pause: the threads of the cache need the processor, and do not say when they are idle.
            std::thread::sleep(Duration::from_micros(20));
            idle += 1;
            // A held response must not time out because the cache is slow.
            let is_released = *self.origin.gate.borrow();
            if is_released && is_sending {
                self.barrier().await;
                tokio::time::advance(SHORT_STEP).await;
            } else if is_released && is_faultless && self.origin.scenario.store == Store::Sliced {
                // Other threads hash the slices, and a reader that gives up on their verdict fetches the body again.
                tokio::time::advance(SHORT_STEP / 10).await;
            } else if is_released {
                let doublings = idle.saturating_sub(if has_failed { 0 } else { 20 }).min(11);
                tokio::time::advance(MAX_STEP.min(Duration::from_millis(1 << doublings))).await;
            }
        }
    }
}

/// Fills a cache with objects that cannot be evicted while the result is held.
async fn pin_all(cache: &RawDiskCache) -> Vec<Object> {
    let mut pins = Vec::new();
    for len in [1 << 20, 64 << 10] {
        let bytes = Bytes::from(vec![0; len]);
        for _ in 0..CACHE_BYTES / len as u64 {
            let key = format!("pinned-{}", pins.len());
            if cache.store(&key, bytes.clone()).await.is_err() {
                break;
            }
            pins.extend(cache.open(&key).await.expect("a lookup"));
        }
    }
    assert!(cache.store("more", vec![0; 200_000].into()).await.is_err(), "the cache has space");
    pins
}

/// Whether the caches fit into a folder. Containers often have little shared memory.
fn has_room(folder: &std::path::Path) -> bool {
    #[cfg(unix)]
    return rustix::fs::statvfs(folder)
        .is_ok_and(|space| space.f_bavail * space.f_frsize > 8 * CACHE_BYTES);
    #[cfg(not(unix))]
    return folder.exists();
}
