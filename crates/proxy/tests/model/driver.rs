//! Takes the steps of a scenario, for one life of its proxies, and moves their clock.
use std::cell::Cell;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use straightway_cache::Purge;
use straightway_testing::PATIENCE;
use tokio::task::{AbortHandle, yield_now};

use crate::clients::{HOST, Node};
use crate::history::{History, NEVER, PurgeCall, Recorder, State, Tick};
use crate::installs::install;
use crate::oracle::may_be_held_back;
use crate::origin::{ENDLESS, Origin};
use crate::scenario::{Client, ClusterEvent, Fault, Scope, Step, Store, Then};
use crate::slices::StoredSlices;
use crate::tally::Situation;
use crate::threads;

/// More responses of unknown length than the proxy has memory for.
const ENDLESS_RESPONSES: usize = 140;
/// Turns of the runtime without an event, after which only other threads and timers can cause one.
const QUIET_TURNS: u32 = 8;
/// The longest step of the clock. It is well below the route's timeouts, so a healthy origin always answers in time.
const MAX_STEP: Duration = Duration::from_secs(2);

/// The step of the clock while a slow origin sends.
const SHORT_STEP: Duration = Duration::from_millis(50);
/// How far the clock may move after an event without a look at the other threads, which is too slow for each step.
const MAX_UNCHECKED: Duration = Duration::from_millis(500);

pub(crate) struct Driver {
    /// The single node, or the first member.
    node: Arc<Node>,
    members: Vec<Arc<Node>>,
    slices: Arc<StoredSlices>,
    checked: Cell<Check>,
    origin: Arc<Origin>,
    recorder: Arc<Recorder>,
    last_client: Option<(usize, AbortHandle)>,
}

/// When the other threads were last seen at rest, and how long that holds without a further event.
#[derive(Clone, Copy)]
struct Check {
    at: tokio::time::Instant,
    tick: Tick,
    interval: Duration,
}

impl Driver {
    pub(crate) fn new(
        members: Vec<Arc<Node>>,
        origin: Arc<Origin>,
        slices: Arc<StoredSlices>,
    ) -> Self {
        let node = members[0].clone();
        let recorder = origin.recorder.clone();
        Self {
            node,
            members,
            slices,
            checked: Cell::new(Check {
                at: tokio::time::Instant::now(),
                tick: NEVER,
                interval: MAX_UNCHECKED,
            }),
            origin,
            recorder,
            last_client: None,
        }
    }

    /// Of the steps, only the last one may be a restart or a crash. `has_crashed`: the former life ended with a crash.
    pub(crate) async fn drive(mut self, steps: &[(Step, Then)], has_crashed: bool) {
        if has_crashed {
            // The stores that the dead proxy has queued take effect now or never.
            threads::wait_for_rest();
            self.barrier().await;
            let bytes = self.slices.stored_bytes(&self.node.cache).await;
            self.recorder.history.lock().surviving_bytes = bytes;
        }
        if self.origin.scenario.store == Store::NoMemory {
            self.take_memory().await;
        }
        let began = tokio::time::Instant::now();
        let end = steps.last().map(|(step, _)| *step).filter(|step| step.ends_life());
        for (step, then) in &steps[..steps.len() - usize::from(end.is_some())] {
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
        match end {
            None => self.finish().await,
            Some(Step::Crash) => self.crash(),
            Some(_) => self.stop().await,
        }
        self.recorder.history.lock().elapsed += began.elapsed();
    }

    /// Lets all clients come to their end.
    async fn finish(&self) {
        let scenario = &self.origin.scenario;
        self.origin.gate.send_replace(true);
        self.disturb_cluster(ClusterEvent::CatchUp);
        let is_idle = |history: &History| {
            history.visits.iter().enumerate().all(|(number, visit)| {
                visit.state != State::Running
                    || may_be_held_back(&scenario.resource, history, number)
            }) && history.purges.iter().all(|purge| purge.ended != NEVER)
        };
        self.until("clients that read, and purges", is_idle).await;
        self.resume_clients(true);
        let has_ended = |history: &History| history.visits.iter().all(|visit| visit.ended != NEVER);
        self.until("clients that had paused", has_ended).await;
    }

    /// Ends the clients and the responses where they are.
    async fn stop(&self) {
        self.settle().await;
        let proxy = self.node.proxy.clone();
        let stopped = self.recorder.tick();
        let stores = tokio::spawn(async move { proxy.wait_for_pending_writes().await });
        let mut step = MAX_STEP;
        let began = Instant::now();
        self.quiet().await;
        while !stores.is_finished() {
            assert!(began.elapsed() < PATIENCE, "the stores before a restart do not end");
            // The first step ends the wait for bytes that are still under way.
            self.advance(std::mem::replace(&mut step, SHORT_STEP)).await;
            self.settle().await;
        }
        self.end_life(stopped);
    }

    fn crash(&self) {
        if self.slices.has_any() && self.recorder.history.lock().transfers() > 0 {
            self.recorder.note(Situation::CrashDuringFill);
        }
        self.end_life(0);
    }

    /// Records the end of all that is under way. The responses that ended before `stopped` have had the time to be stored.
    fn end_life(&self, stopped: Tick) {
        let now = self.recorder.tick();
        let history = &mut *self.recorder.history.lock();
        history.restarts.push(now);
        for exchange in &mut history.exchanges {
            exchange.is_sent &= exchange.ended < stopped;
            exchange.ended = exchange.ended.min(now);
        }
        for visit in history.visits.iter_mut().filter(|visit| visit.ended == NEVER) {
            visit.state = State::Left;
            visit.ended = now;
        }
        for purge in &mut history.purges {
            purge.ended = purge.ended.min(now);
        }
    }

    async fn take(&mut self, step: Step) {
        match step {
            Step::Start(client) => {
                let node = &self.members[client.member];
                if node.log.as_ref().is_some_and(|log| log.has_missed_purge(client.member)) {
                    self.recorder.note(Situation::MissedPurge);
                }
                let number = node.admit(client);
                let task = tokio::spawn(node.clone().visit(number, client));
                self.last_client = Some((number, task.abort_handle()));
            }
            Step::Install { client, has_lock } => {
                let node = self.members[client.member].clone();
                let number = node.admit(client);
                let task = tokio::spawn(async move {
                    let result = install(&node, number, client, has_lock).await;
                    node.end(number, result.map_or_else(State::Failed, |()| State::Complete));
                });
                self.last_client = Some((number, task.abort_handle()));
            }
            Step::Leave => {
                if let Some((number, task)) = self.last_client.take() {
                    task.abort();
                    self.node.end(number, State::Left);
                }
            }
            Step::Release => drop(self.origin.gate.send_replace(false)),
            Step::Resume => self.resume_clients(false),
            Step::Change => self.recorder.history.lock().version += 1,
            Step::Purge(scope) => self.start_purge(scope, false),
            Step::SoftPurge(scope) => self.start_purge(scope, true),
            Step::Restart | Step::Crash => unreachable!("it lies between the steps of two drivers"),
            Step::Lose(indices) => {
                if self.slices.lose(&self.node.cache, indices).await {
                    self.recorder.note(Situation::LostSlice);
                    self.recorder.history.lock().has_lost_slices = true;
                }
            }
            Step::Cluster(event) => self.disturb_cluster(event),
            Step::Pass(ms) => {
                let end = tokio::time::Instant::now() + Duration::from_millis(ms);
                while tokio::time::Instant::now() < end {
                    self.advance(SHORT_STEP).await;
                    self.settle().await;
                }
            }
            Step::Wait => {
                for _ in 0..3 {
                    self.quiet().await;
                    self.advance(MAX_STEP).await;
                }
            }
        }
    }

    fn resume_clients(&self, for_good: bool) {
        for node in &self.members {
            node.gate.send_replace(for_good);
        }
    }

    fn disturb_cluster(&self, event: ClusterEvent) {
        if let Some(log) = &self.node.log {
            self.recorder.history.lock().has_lost_member |=
                matches!(event, ClusterEvent::Own(_) | ClusterEvent::Sever);
            log.disturb(event);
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
        let node = self.node.clone();
        let number = purges.len();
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
            purge.ended = node.recorder.tick();
            purge.has_succeeded = has_succeeded;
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
        let is_purging = |history: &History| match &self.node.log {
            // A purge waits for a lagging member until a later step.
            Some(log) => log.is_being_applied(),
            None => history.purges.iter().any(|purge| purge.ended == NEVER),
        };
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
            let stores = self.members.iter().map(|node| node.cache.store("barrier", Bytes::new()));
            futures_util::future::join_all(stores).await;
        }
    }

    /// Moves the clock, but not far while another thread has work. Otherwise a thread that waits for a processor for some milliseconds
    /// would let timeouts of minutes expire.
    async fn advance(&self, step: Duration) {
        let now = tokio::time::Instant::now();
        let Check { at, tick, interval } = self.checked.get();
        // Nearly all work begins with an event, so a long wait for a timeout needs few looks.
        let interval = if tick == self.recorder.now() { interval } else { MAX_UNCHECKED };
        if now + step > at + interval {
            let mut was_busy = true;
            while was_busy {
                was_busy = threads::wait_for_rest();
                self.quiet().await;
            }
            let is_still = tick == self.recorder.now();
            let interval = if is_still { 2 * interval } else { MAX_UNCHECKED };
            self.checked.set(Check { at: now, tick: self.recorder.now(), interval });
        }
        tokio::time::advance(step).await;
    }

    /// Waits for a state of the history. The longer nothing happens, the faster the clock moves.
    async fn until(&self, what: &'static str, holds: impl Fn(&History) -> bool) {
        let mut since = Instant::now();
        let mut idle = 0_u32;
        loop {
            let (has_failed, is_faultless, is_sending) = {
                let history = self.recorder.history.lock();
                if history.stuck.is_some() || holds(&history) {
                    return;
                }
                let is_slow = !self.origin.scenario.link.slice_time.is_zero();
                let has_failed =
                    history.exchanges.iter().any(|exchange| exchange.fault.is_failure());
                let is_faultless =
                    history.exchanges.iter().all(|exchange| exchange.fault == Fault::None);
                (has_failed, is_faultless, is_slow && history.transfers() > 0)
            };
            let before = self.recorder.now();
            self.quiet().await;
            if self.recorder.now() != before {
                since = Instant::now();
                idle = 0;
                continue;
            }
            if since.elapsed() > PATIENCE {
                self.recorder.history.lock().stuck = Some(what);
            }
            // The threads of the cache may need this processor.
            std::thread::yield_now();
            idle += 1;
            // A held response must not time out because the cache is slow.
            let is_released = *self.origin.gate.borrow();
            if is_released && is_sending {
                self.barrier().await;
                self.advance(SHORT_STEP).await;
            } else if is_released && is_faultless && self.origin.scenario.store == Store::Sliced {
                // Other threads hash the slices, and a reader that gives up on their verdict fetches the body again.
                self.advance(SHORT_STEP / 10).await;
            } else if is_released {
                let doublings = idle.saturating_sub(if has_failed { 0 } else { 20 }).min(11);
                self.advance(MAX_STEP.min(Duration::from_millis(1 << doublings))).await;
            }
        }
    }
}
