//! Runs a scenario on a runtime of its own, whose clock moves only when the driver moves it.
//!
//! The cache has real threads, so two runs of a scenario can differ. The oracle holds for every order of events.
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::MutexGuard;
use straightway_cache::{IoMode, Object, RawDiskCache};
use straightway_proxy::route::RouteSettings;
use straightway_proxy::{OriginClient, Proxy, RecordSource, ResponseStore, Routes, tls_config};
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::watch;

use crate::clients::{HOST, Node, Paths};
use crate::cluster::log::Log;
use crate::cluster::member;
use crate::driver::Driver;
use crate::history::History;
use crate::origin::{Origin, Script};
use crate::scenario::{MEMBERS, SMALL_OBJECT_BYTES, Scenario, Step, Store};
use crate::slices::StoredSlices;
use crate::threads;

const CACHE_BYTES: u64 = 64 << 20;

/// The setup that scenarios share, because it is slow to make. Each scenario has its own URL.
pub(crate) struct Bench {
    /// Each is opened when a scenario first needs it.
    caches: BTreeMap<Disk, RawDiskCache>,
    /// The slices in the first small cache.
    slices: Arc<StoredSlices>,
    tls: Arc<rustls::ClientConfig>,
    runs: u64,
    /// The bytes of the bodies that were offered to the roomy cache, and to the small one.
    offered: [u64; 2],
    pins: Vec<Object>,
    /// The ledger of each proxy.
    pub(crate) records: Option<Arc<dyn RecordSource>>,
    runtime: Runtime,
    folder: TempDir,
    _alone: MutexGuard<'static, ()>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Disk {
    Roomy,
    /// The small cache of this member.
    Small(usize),
    Full,
    Failing,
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
        let alone = threads::ONE_TEST.lock();
        let folder = tempfile::tempdir_in("/dev/shm").ok().filter(|folder| has_room(folder.path()));
        let folder = folder.unwrap_or_else(|| tempfile::tempdir().expect("a folder"));
        let runtime = Builder::new_current_thread().enable_all().build().expect("a runtime");
        Self {
            caches: BTreeMap::new(),
            slices: Arc::default(),
            tls: tls_config(&[], false).expect("TLS settings"),
            runs: 0,
            offered: [0; 2],
            pins: Vec::new(),
            records: None,
            runtime,
            folder,
            _alone: alone,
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
        let listeners = [bind(), bind()];
        let addresses = listeners.each_ref().map(address);
        let mut stage = staging(self.runs, addresses);
        let origin = Arc::new(Origin {
            scenario: scenario.clone(),
            recorder: Arc::default(),
            tag: format!("run-{}", self.runs),
            gate: watch::Sender::new(false),
            script: stage.script.take(),
        });
        let caches = self.caches(scenario);
        let refused = || caches.iter().map(|cache| cache.stats().no_space).sum::<u64>();
        // The reclaimers make room for this run, however little processor time they got during the last one.
        threads::wait_for_rest();
        self.slices.clear();
        let refused_before = refused();
        // They outlive a restart, as the file of their soft purges would.
        let store = |cache: &RawDiskCache| {
            let store = ResponseStore::new(cache.clone());
            (cache.clone(), store.with_default_limit(scenario.store == Store::Sliced))
        };
        let stores: Vec<_> = caches.iter().map(store).collect();
        let mut has_crashed = false;
        for steps in scenario.steps.split_inclusive(|(step, _)| step.ends_life()) {
            let live = || {
                on_paused_clock(async {
                    listen(&origin, &listeners);
                    let nodes = self.start(&origin, &stage, &stores);
                    Driver::new(nodes, origin.clone(), self.slices.clone())
                        .drive(steps, has_crashed)
                        .await;
                });
            };
            // A new thread has none of the hot responses of the former proxy.
            std::thread::scope(|scope| scope.spawn(live).join()).expect("a run");
            has_crashed = steps.last().is_some_and(|(step, _)| *step == Step::Crash);
        }
        let mut history = std::mem::take(&mut *origin.recorder.history.lock());
        history.lacked_space =
            self.may_lack_space(scenario.store, &history) && refused() > refused_before;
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
        *offered +=
            history.exchanges.iter().map(|exchange| exchange.body_bytes as u64).sum::<u64>();
        // Heads, padding and the cache's own reserves take space too.
        *offered > size / 4
    }

    /// The caches of a scenario, one for each member.
    fn caches(&mut self, scenario: &Scenario) -> Vec<RawDiskCache> {
        let first = match scenario.store {
            Store::Roomy | Store::LimitedByRoute | Store::NoMemory => Disk::Roomy,
            Store::Small | Store::Sliced => Disk::Small(0),
            Store::Full => Disk::Full,
            Store::Failing => Disk::Failing,
        };
        let others = (1..MEMBERS).filter(|_| scenario.is_cluster).map(Disk::Small);
        [first].into_iter().chain(others).map(|disk| self.cache(disk)).collect()
    }

    fn cache(&mut self, disk: Disk) -> RawDiskCache {
        let open = async {
            let (size, max_object) = match disk {
                Disk::Roomy => (2 * CACHE_BYTES, 30 << 20),
                Disk::Small(_) => (CACHE_BYTES, SMALL_OBJECT_BYTES),
                Disk::Full | Disk::Failing => (CACHE_BYTES, 8 << 20),
            };
            let cache =
                RawDiskCache::builder(self.folder.path().join(format!("{disk:?}"))).size(size);
            let cache = cache.max_object(max_object).io(IoMode::Standard).pin_wait(Duration::ZERO);
            let cache =
                if disk == Disk::Small(0) { cache.observer(self.slices.clone()) } else { cache };
            // A small index, because checkpoints and the search for space walk all of it.
            let cache = cache.average_object(8 << 10).open().await.expect("a cache");
            match disk {
                Disk::Full => self.pins = pin_all(&cache).await,
                Disk::Failing => cache.close().await.expect("a closed cache"),
                // Too few frames for all readers, so that bodies take each way.
                Disk::Roomy | Disk::Small(1) => cache.set_memory(16 << 20),
                Disk::Small(_) => {}
            }
            cache
        };
        self.caches.entry(disk).or_insert_with(|| self.runtime.block_on(open)).clone()
    }

    /// Starts a proxy for each cache.
    fn start(
        &self,
        origin: &Origin,
        stage: &Stage,
        stores: &[(RawDiskCache, ResponseStore)],
    ) -> Vec<Arc<Node>> {
        let scenario = &origin.scenario;
        let mut route = stage.route.clone();
        route.max_object = (scenario.store == Store::LimitedByRoute).then_some(1000);
        // Longer than all waits of a scenario together, so that a held response does not time out.
        route.response_timeout = Duration::from_secs(100);
        route.stall_timeout = Duration::from_secs(100);
        let listeners: Vec<_> =
            stores.iter().filter(|_| scenario.is_cluster).map(|_| bind()).collect();
        let log = scenario.is_cluster.then(|| Arc::new(Log::new(listeners.iter().map(address))));
        let path = format!("{}file", stage.folder);
        let node = |(number, (cache, store)): (usize, (RawDiskCache, ResponseStore))| {
            let routes = Routes::new(vec![route.clone()]);
            let clients = vec![OriginClient::new(self.tls.clone())];
            let membership = log.as_ref().map(|log| log.membership(number));
            let proxy = Arc::new(Proxy::new(routes, store.clone(), clients, membership));
            if let Some(records) = &self.records {
                proxy.set_record_source(Arc::downgrade(records));
            }
            let route =
                proxy.routes.load().choose(HOST, &path).ok().flatten().expect("a route").clone();
            Arc::new(Node {
                proxy,
                route,
                cache,
                store,
                log: log.clone(),
                uri: path.parse().expect("a path"),
                paths: stage.paths.clone(),
                resource: scenario.resource,
                recorder: origin.recorder.clone(),
                gate: watch::Sender::new(false),
            })
        };
        let nodes: Vec<_> = stores.iter().cloned().enumerate().map(node).collect();
        for (number, (node, listener)) in nodes.iter().zip(listeners).enumerate() {
            member::start(node, number, TcpListener::from_std(listener).expect("a listener"));
        }
        nodes
    }
}

fn bind() -> std::net::TcpListener {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a listener");
    listener.set_nonblocking(true).expect("a listener that does not block");
    listener
}

fn address(listener: &std::net::TcpListener) -> SocketAddr {
    listener.local_addr().expect("an address")
}

/// Runs one life of a proxy. All its tasks end with it.
pub(crate) fn on_paused_clock(life: impl Future<Output = ()>) {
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
        // The connections of the proxy before a restart.
        while listener.accept().is_ok() {}
        tokio::spawn(origin.clone().listen(TcpListener::from_std(listener).expect("a listener")));
    }
}

/// Fills a cache with objects that cannot be evicted while the result is held.
async fn pin_all(cache: &RawDiskCache) -> Vec<Object> {
    let mut pins = Vec::new();
    // Stores do not wait for the reclaimer, so one may succeed after another has failed.
    for len in [1 << 20, 64 << 10, 200_000] {
        let bytes = Bytes::from(vec![0; len]);
        let mut is_full = false;
        for _ in 0..2 * CACHE_BYTES / len as u64 {
            let key = format!("pinned-{}", pins.len());
            is_full = cache.store(&key, bytes.clone()).await.is_err();
            if is_full {
                break;
            }
            pins.extend(cache.open(&key).await.expect("a lookup"));
        }
        assert!(is_full, "the cache has space for more objects of {len} bytes");
    }
    pins
}

/// Whether the caches fit into a folder. Containers often have little shared memory.
fn has_room(folder: &std::path::Path) -> bool {
    #[cfg(unix)]
    return rustix::fs::statvfs(folder)
        .is_ok_and(|space| space.f_bavail * space.f_frsize > 10 * CACHE_BYTES);
    #[cfg(not(unix))]
    return folder.exists();
}
