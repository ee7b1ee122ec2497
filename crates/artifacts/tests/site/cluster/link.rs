//! [`SimulatedLink`]: one member's [`ClusterLink`], over the [`Log`] and an unreliable [`Network`].
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::{StreamExt as _, stream};
use parking_lot::Mutex;
use straightway_artifacts::LocalMember;
use straightway_artifacts::cluster::{
    CallError, ClusterLink, KeeperChoice, LegacyRecordContent, LegacyRecordEntry, LogError,
    MemberAnswer, MemberCall, ReplicaObjectStream, ReplicationSettings,
};
use straightway_cache::Purge;
use straightway_cluster::ClusterError;
use straightway_proxy::probe::CacheQuery;
use straightway_proxy::{MissedPurgeCause, PeerMember};
use straightway_testing::Random;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;

use super::breakpoint::Breakpoint;
use super::log::{Event, Log, LogState};
use crate::world::time::{delay, expect_cache_work};

/// The default of `--copies`.
pub(crate) const COPIES: usize = 3;
/// How long a change of the log waits for a majority.
pub(crate) const LOG_TIMEOUT: Duration = Duration::from_secs(5);
const NO_MAJORITY: ClusterError = ClusterError::Busy { what: "the simulated log" };

/// Chooses what happens to each message between members.
#[derive(Debug)]
pub(crate) struct Network {
    pub(crate) breakpoint: Breakpoint,
    /// Whether some messages are delayed now.
    pub(crate) is_slow: AtomicBool,
    /// Whether each member fails to read its objects back for another one.
    pub(crate) fails_read_backs: AtomicBool,
    /// Whether the next entry of the log times out although it is applied, as a large one does.
    pub(crate) next_entry_is_late: AtomicBool,
    /// While it is set, the bytes of each replica wait for its next change. Their receiver has a half-written object until then.
    pub(crate) holds_copies: watch::Sender<bool>,
    /// The lists of replicas that this member has asked for reach it only once that changes.
    pub(crate) holds_lists_for: watch::Sender<Option<u64>>,
    /// These members apply no entry of the log until that changes.
    pub(crate) holds_log_at: watch::Sender<BTreeSet<u64>>,
    /// This work goes on only once that changes.
    pub(crate) holds_work: watch::Sender<Option<LongWork>>,
    /// Whether each member closes the connection when another one sends it an HTTP request.
    pub(crate) drops_requests: AtomicBool,
    /// Whether a bit flips in each long piece of an HTTP request's body between members.
    pub(crate) damages_uploads: AtomicBool,
    /// Whether each member tells the others that it knows only the original kinds of record, and no successors of own files.
    pub(crate) plays_older_release: AtomicBool,
    /// The kind of each scan of keys that one member has asked of another, and whether it has asked for the pulls too.
    pub(crate) key_scans: Mutex<BTreeSet<(String, bool)>>,
    /// What happens to the next message.
    pub(crate) next_fate: Mutex<Fate>,
    random: Mutex<Random>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Fate {
    #[default]
    Delivered,
    /// The call never reaches the member, or the proposal the leader.
    Lost,
    /// It is carried out, but the caller gets an error.
    AnswerLost,
}

/// Work that takes minutes for a large version. The last two are many short messages then, so no timeout ends them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LongWork {
    Scan,
    Lookup,
    Commit,
}

#[derive(Debug)]
pub(crate) struct SimulatedLink {
    id: u64,
    log: Arc<Log>,
    network: Arc<Network>,
}

impl Network {
    pub(crate) fn new(seed: u64) -> Self {
        Self {
            breakpoint: Breakpoint::default(),
            is_slow: AtomicBool::new(false),
            fails_read_backs: AtomicBool::new(false),
            next_entry_is_late: AtomicBool::new(false),
            holds_copies: watch::Sender::new(false),
            holds_lists_for: watch::Sender::new(None),
            holds_log_at: watch::Sender::default(),
            holds_work: watch::Sender::new(None),
            drops_requests: AtomicBool::new(false),
            damages_uploads: AtomicBool::new(false),
            plays_older_release: AtomicBool::new(false),
            key_scans: Mutex::default(),
            next_fate: Mutex::default(),
            random: Mutex::new(Random::new(seed)),
        }
    }

    pub(crate) fn holds_a_copy(&self) -> bool {
        self.holds_copies.receiver_count() > 0
    }

    async fn wait_while_held(&self, work: LongWork) {
        drop(self.holds_work.subscribe().wait_for(|held| *held != Some(work)).await);
    }

    /// Delays a message, and decides its fate.
    async fn send(&self) -> Fate {
        self.breakpoint.count().await;
        let fate = std::mem::take(&mut *self.next_fate.lock());
        let draw = self.random.lock().below(100);
        if draw < 6 && self.is_slow.load(Ordering::Relaxed) {
            delay(Duration::from_millis(10 << draw)).await;
        }
        fate
    }
}

impl SimulatedLink {
    /// Connects a member that starts on the current runtime, and has it follow the log.
    pub(crate) fn connect(
        id: u64,
        log: Arc<Log>,
        network: Arc<Network>,
        member: Arc<LocalMember>,
    ) -> Arc<Self> {
        log.change(id, |state| state.process = Some((Handle::current(), member.clone())));
        let link = Arc::new(Self { id, log, network });
        tokio::spawn(link.clone().apply(member));
        link
    }

    async fn apply(self: Arc<Self>, member: Arc<LocalMember>) {
        let id = self.id;
        let has_work = |state: &LogState| {
            let member = &state.members[&id];
            state.has_majority(id) && (member.applied < state.last_index() || !member.has_lease)
        };
        loop {
            self.log.until(has_work).await;
            drop(self.network.holds_log_at.subscribe().wait_for(|ids| !ids.contains(&id)).await);
            self.network.send().await;
            let (applied, last, compacted) = self
                .read(|state| (state.members[&id].applied, state.last_index(), state.compacted));
            let next = if applied == 0 || applied < compacted {
                // The first snapshot hides nothing that was meant for this cache.
                let why = if applied == 0 {
                    MissedPurgeCause::OtherCache
                } else {
                    MissedPurgeCause::Snapshot
                };
                member.skip_entries(last as u64, why).await;
                last
            } else if applied < last {
                let index = applied + 1;
                let _cache_work = expect_cache_work();
                match self.read(|state| state.entries[index].event.clone()) {
                    Some(Event::SoftPurge(what)) => member.purge_softly(index as u64, &what).await,
                    Some(Event::Purge(what)) => member.purge(index as u64, &what).await,
                    Some(Event::Ledger(entry)) => member.apply_entry(index as u64, &entry).await,
                    None => {}
                }
                index
            } else {
                applied
            };
            self.log.state.send_modify(|state| {
                let is_current = next == state.last_index() && state.has_majority(id);
                let member = state.members.get_mut(&id).expect("a member");
                member.applied = next;
                member.has_lease |= is_current;
            });
        }
    }

    fn read<T>(&self, read: impl FnOnce(&LogState) -> T) -> T {
        read(&self.log.state.borrow())
    }

    /// Has `commit` change the log, and waits until this member has applied that. Also returns the index of the last entry.
    async fn propose<T>(
        &self,
        commit: impl FnOnce(&mut LogState) -> T,
    ) -> Result<(T, usize), ClusterError> {
        let proposing = async {
            self.log.until(|state| state.has_majority(self.id)).await;
            let fate = self.network.send().await;
            let mut committed = None;
            self.log.state.send_modify(|state| {
                if fate != Fate::Lost && state.has_majority(self.id) {
                    committed = Some((commit(state), state.last_index()));
                }
            });
            let (outcome, index) = committed.filter(|_| fate == Fate::Delivered)?;
            self.log.until(|state| state.members[&self.id].applied >= index).await;
            Some((outcome, index))
        };
        timeout(LOG_TIMEOUT, proposing).await.ok().flatten().ok_or(NO_MAJORITY)
    }

    /// Returns once each member has applied an event or has no lease.
    async fn publish(&self, event: Event) -> Result<(), ClusterError> {
        let (index, _) = self.propose(|state| state.commit(Some(event), |_| {})).await?;
        if self.network.next_entry_is_late.swap(false, Ordering::Relaxed) {
            return Err(ClusterError::Timeout { what: "a change", waited: LOG_TIMEOUT });
        }
        let holds = |state: &LogState| {
            state.members.values().all(|member| member.applied >= index || !member.has_lease)
        };
        timeout(LOG_TIMEOUT, self.log.until(holds)).await.map_err(|_| NO_MAJORITY)
    }

    /// All members that answer, by falling rank.
    fn ranked(&self, key: &str) -> Vec<PeerMember> {
        let mut members = self.members();
        members.retain(|member| self.answers(*member));
        let hasher = BuildHasherDefault::<DefaultHasher>::default();
        // Without the service's port, so that a seed places its files alike in each run.
        let path = key.splitn(4, '/').last();
        members.sort_by_cached_key(|member| Reverse(hasher.hash_one((path, member))));
        members.into_iter().filter_map(|member| self.member(member)).collect()
    }

    fn process_of(&self, member: u64) -> Option<(Handle, Arc<LocalMember>)> {
        self.read(|state| {
            state.members[&member].process.clone().filter(|_| state.connects(self.id, member))
        })
    }

    async fn deliver(&self, member: u64, call: MemberCall) -> Result<MemberAnswer, CallError> {
        const UNREACHABLE: &str = "it cannot be reached";
        if matches!(call, MemberCall::ReadBack { .. })
            && self.network.fails_read_backs.load(Ordering::Relaxed)
        {
            return Err("its disk fails".into());
        }
        if matches!(call, MemberCall::Inventory(_)) {
            self.network.wait_while_held(LongWork::Scan).await;
        }
        let fate = if member == self.id { Fate::Delivered } else { self.network.send().await };
        let process = self.process_of(member).filter(|_| fate != Fate::Lost);
        let (runtime, receiver) = process.ok_or(UNREACHABLE)?;
        let network = self.network.clone();
        let answering = runtime.spawn(async move {
            receiver.handle_call(call).await.map(|answer| sent_by_task(answer, &network))
        });
        let mut answer = answering.await.map_err(|_| UNREACHABLE)?;
        if let Ok(MemberAnswer::LedgerStatus(status)) = &mut answer
            && self.network.plays_older_release.load(Ordering::Relaxed)
        {
            let mut fields = serde_json::json!(status);
            for field in ["record_kinds", "has_successors"] {
                fields.as_object_mut().expect("an object").remove(field);
            }
            *status = serde_json::from_value(fields).expect("a status");
        }
        if matches!(answer, Ok(MemberAnswer::Holdings(_))) {
            let mut hold = self.network.holds_lists_for.subscribe();
            drop(hold.wait_for(|member| *member != Some(self.id)).await);
        }
        if fate == Fate::AnswerLost || !self.log.connects(self.id, member) {
            return Err(UNREACHABLE.into());
        }
        answer
    }
}

/// Has the answering member read the bytes of an object, so that they end with its process.
fn sent_by_task(answer: MemberAnswer, network: &Network) -> MemberAnswer {
    let MemberAnswer::Object(ReplicaObjectStream((header, mut bytes))) = answer else {
        return answer;
    };
    let (sender, mut receiver) = mpsc::channel(1);
    let hold = Some(network.holds_copies.subscribe()).filter(|hold| *hold.borrow());
    tokio::spawn(async move {
        if let Some(mut hold) = hold {
            drop(hold.changed().await);
        }
        while let Some(chunk) = bytes.next().await
            && sender.send(chunk).await.is_ok()
        {}
    });
    let bytes = stream::poll_fn(move |context| receiver.poll_recv(context)).boxed();
    MemberAnswer::Object(ReplicaObjectStream((header, bytes)))
}

impl ClusterLink for SimulatedLink {
    fn id(&self) -> u64 {
        self.id
    }

    fn cluster_id(&self) -> Option<String> {
        Some(self.log.cluster_id.clone())
    }

    fn replication(&self) -> ReplicationSettings {
        ReplicationSettings { copies: COPIES, repair_after: Duration::from_mins(1) }
    }

    fn members(&self) -> Vec<u64> {
        self.read(|state| state.applied_by(self.id).voters.clone())
    }

    fn member(&self, member: u64) -> Option<PeerMember> {
        self.read(|state| {
            let is_known = state.applied_by(self.id).voters.contains(&member);
            is_known.then(|| state.members[&member].peer.clone())
        })
    }

    fn answers(&self, member: u64) -> bool {
        self.read(|state| state.hears(self.id, member))
    }

    fn voter_sets(&self) -> [Vec<u64>; 2] {
        [self.members(), Vec::new()]
    }

    fn is_lasting(&self, _member: u64) -> bool {
        true
    }

    fn keeper(&self, key: &str, _choice: KeeperChoice) -> Option<PeerMember> {
        self.ranked(key).into_iter().next().filter(|member| member.id != self.id)
    }

    fn ranking(&self, key: &str) -> Vec<PeerMember> {
        self.ranked(key).into_iter().filter(|member| member.id != self.id).collect()
    }

    fn proof_for(&self, member: u64) -> Option<String> {
        self.answers(member).then(|| self.id.to_string())
    }

    fn applied(&self) -> u64 {
        self.read(|state| state.members[&self.id].applied as u64)
    }

    fn may_serve(&self) -> bool {
        self.read(|state| state.members[&self.id].has_lease && state.has_majority(self.id))
    }

    fn ready(&self, limit: Duration) -> BoxFuture<'_, bool> {
        let catching_up = async {
            self.log.until(|state| state.has_majority(self.id)).await;
            let index = self.read(LogState::last_index);
            self.log.until(|state| state.members[&self.id].applied >= index).await;
        };
        Box::pin(async move { timeout(limit, catching_up).await.is_ok() })
    }

    fn append<'a>(
        &'a self,
        entry: &'a [u8],
        _purge: Option<&'a Purge>,
    ) -> BoxFuture<'a, Result<u64, ClusterError>> {
        Box::pin(async move {
            if String::from_utf8_lossy(entry).contains(r#"{"add":"#) {
                self.network.wait_while_held(LongWork::Commit).await;
            }
            self.publish(Event::Ledger(entry.into())).await.map(|()| 0)
        })
    }

    fn records(&self) -> Vec<LegacyRecordEntry> {
        Vec::new()
    }

    fn read_record<'a>(
        &'a self,
        _entry: &'a LegacyRecordEntry,
    ) -> BoxFuture<'a, Result<Vec<u8>, LogError>> {
        unreachable!("no member is of an earlier release")
    }

    fn write_record<'a>(
        &'a self,
        _name: &'a str,
        _expected: u64,
        _new: Option<LegacyRecordContent>,
    ) -> BoxFuture<'a, Result<bool, LogError>> {
        unreachable!("no member is of an earlier release")
    }

    fn purge<'a>(&'a self, what: &'a Purge) -> BoxFuture<'a, Result<u64, ClusterError>> {
        Box::pin(async move { self.publish(Event::Purge(what.clone())).await.map(|()| 0) })
    }

    fn purge_softly<'a>(&'a self, what: &'a Purge) -> BoxFuture<'a, Result<(), ClusterError>> {
        Box::pin(self.publish(Event::SoftPurge(what.clone())))
    }

    fn others_may_keep<'a>(&'a self, key: &'a str) -> BoxFuture<'a, bool> {
        let others = self.members().into_iter().filter(|member| *member != self.id);
        let answers: Vec<_> = others
            .map(|member| {
                self.process_of(member)
                    .is_none_or(|(_, other)| other.invalidate_fetches_and_check_cached(key))
            })
            .collect();
        Box::pin(std::future::ready(answers.contains(&true)))
    }

    fn call(
        &self,
        member: u64,
        call: MemberCall,
        limit: Duration,
    ) -> BoxFuture<'_, Result<MemberAnswer, CallError>> {
        Box::pin(async move {
            if matches!(call, MemberCall::Stores) {
                self.network.wait_while_held(LongWork::Lookup).await;
            }
            if let MemberCall::Inventory(CacheQuery::Keys { kind, skips_pulls, .. }) = &call {
                self.network.key_scans.lock().insert((kind.clone(), !skips_pulls));
            }
            let answer = timeout(limit, self.deliver(member, call)).await;
            answer.map_err(|_| "it did not answer in time")?
        })
    }
}
