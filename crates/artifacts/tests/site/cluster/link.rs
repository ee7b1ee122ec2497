//! [`SimulatedLink`]: one member's [`ClusterLink`], over the [`Log`] and an unreliable [`Network`].
use std::cmp::Reverse;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::{StreamExt as _, stream};
use parking_lot::Mutex;
use sha2::{Digest as _, Sha256};
use straightway_artifacts::LocalMember;
use straightway_artifacts::cluster::{
    CallError, ClusterLink, KeeperChoice, LogError, MemberAnswer, MemberCall, NewLogRecord,
    RecordEntry, ReplicaObjectStream, ReplicationSettings,
};
use straightway_cache::{Disks, Purge, StoreOptions};
use straightway_cluster::ClusterError;
use straightway_proxy::{MissedPurges, PeerMember};
use straightway_testing::Random;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use super::breakpoint::Breakpoint;
use super::log::{Log, LogState};
use crate::world::wall_clock::now_ms;

/// The default of `--copies`.
pub(crate) const COPIES: usize = 3;
/// How long a change of the log waits for a majority.
const LOG_TIMEOUT: Duration = Duration::from_secs(5);
/// How often the leader looks for records that have expired.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(1);
const NO_MAJORITY: ClusterError = ClusterError::Busy { what: "the simulated log" };

/// Chooses what happens to each message between members.
#[derive(Debug)]
pub(crate) struct Network {
    pub(crate) breakpoint: Breakpoint,
    /// Whether some messages are delayed now.
    pub(crate) is_slow: AtomicBool,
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

#[derive(Debug)]
pub(crate) struct SimulatedLink {
    id: u64,
    log: Arc<Log>,
    network: Arc<Network>,
    /// For this member's copies of records.
    disks: Disks,
}

impl Network {
    pub(crate) fn new(seed: u64) -> Self {
        Self {
            breakpoint: Breakpoint::default(),
            is_slow: AtomicBool::new(false),
            next_fate: Mutex::default(),
            random: Mutex::new(Random::new(seed)),
        }
    }

    /// Delays a message, and decides its fate.
    async fn send(&self) -> Fate {
        self.breakpoint.count().await;
        let fate = std::mem::take(&mut *self.next_fate.lock());
        let draw = self.random.lock().below(100);
        if draw < 6 && self.is_slow.load(Ordering::Relaxed) {
            // Pause: the delay is the fault, and the time is simulated.
            sleep(Duration::from_millis(10 << draw)).await;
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
        disks: Disks,
        member: Arc<LocalMember>,
    ) -> Arc<Self> {
        log.change(id, |state| state.process = Some((Handle::current(), member.clone())));
        let link = Arc::new(Self { id, log, network, disks });
        tokio::spawn(link.clone().apply(member));
        tokio::spawn(link.clone().expire());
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
            self.network.send().await;
            let (applied, last, compacted) = self
                .read(|state| (state.members[&id].applied, state.last_index(), state.compacted));
            let next = if applied == 0 || applied < compacted {
                // The first snapshot hides nothing that was meant for this cache.
                let why =
                    if applied == 0 { MissedPurges::OtherCache } else { MissedPurges::Snapshot };
                member.skip_purges(last as u64, why).await;
                last
            } else if applied < last {
                let index = applied + 1;
                match self.read(|state| state.entries[index].purge.clone()) {
                    Some((what, true)) => member.purge_softly(index as u64, &what).await,
                    Some((what, false)) => member.purge(index as u64, &what).await,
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

    /// The leader removes the records that have expired by its own clock.
    async fn expire(self: Arc<Self>) {
        loop {
            // Pause: the real leader looks at intervals too, and the time is simulated.
            sleep(EXPIRY_INTERVAL).await;
            let now_ms = now_ms();
            let is_live = |entry: &RecordEntry| entry.expires_ms.is_none_or(|end| now_ms < end);
            self.log.state.send_if_modified(|state| {
                let is_due = state.is_leader(self.id)
                    && !state.committed().records.values().all(|(entry, _)| is_live(entry));
                if is_due {
                    state.commit(None, |agreed| {
                        agreed.records.retain(|_, (entry, _)| is_live(entry));
                    });
                }
                is_due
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

    async fn purge_everywhere(&self, what: &Purge, is_soft: bool) -> Result<(), ClusterError> {
        let (index, _) =
            self.propose(|state| state.commit(Some((what.clone(), is_soft)), |_| {})).await?;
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
        let fate = if member == self.id { Fate::Delivered } else { self.network.send().await };
        let process = self.process_of(member).filter(|_| fate != Fate::Lost);
        let (runtime, receiver) = process.ok_or(UNREACHABLE)?;
        let answering = runtime.spawn(async move { receiver.answer(call).await.map(sent_by_task) });
        let answer = answering.await.map_err(|_| UNREACHABLE)?;
        if fate == Fate::AnswerLost || !self.log.connects(self.id, member) {
            return Err(UNREACHABLE.into());
        }
        answer
    }
}

/// Has the answering member read the bytes of an object, so that they end with its process.
fn sent_by_task(answer: MemberAnswer) -> MemberAnswer {
    let MemberAnswer::Object(ReplicaObjectStream((header, mut bytes))) = answer else {
        return answer;
    };
    let (sender, mut receiver) = mpsc::channel(1);
    tokio::spawn(async move {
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

    fn record(&self, name: &str) -> Option<RecordEntry> {
        self.read(|state| Some(state.applied_by(self.id).records.get(name)?.0.clone()))
    }

    fn records(&self) -> Vec<RecordEntry> {
        self.read(|state| {
            state.applied_by(self.id).records.values().map(|(entry, _)| entry.clone()).collect()
        })
    }

    fn current_record<'a>(
        &'a self,
        name: &'a str,
    ) -> BoxFuture<'a, Result<Option<RecordEntry>, LogError>> {
        Box::pin(async move {
            let is_current = self.ready(LOG_TIMEOUT).await;
            is_current.then(|| self.record(name)).ok_or(NO_MAJORITY.into())
        })
    }

    fn read_record<'a>(
        &'a self,
        entry: &'a RecordEntry,
    ) -> BoxFuture<'a, Result<Vec<u8>, LogError>> {
        Box::pin(async move {
            let index = usize::try_from(entry.index).expect("an index");
            let body =
                self.read(|state| state.entries[index].agreed.records[&entry.name].1.clone());
            if !self.disks.may_hold(&entry.copy_key) {
                self.restore_record(entry, &body).await?;
            }
            Ok(body.to_vec())
        })
    }

    fn restore_record<'a>(
        &'a self,
        entry: &'a RecordEntry,
        body: &'a [u8],
    ) -> BoxFuture<'a, Result<(), LogError>> {
        Box::pin(async move {
            let options = StoreOptions::default();
            let writer =
                self.disks.writer_up_to(entry.len, &entry.copy_key, Some(entry.len), options);
            let mut writer = writer.await?;
            writer.write(body).await?;
            writer.finish(Some(entry.digest)).await?;
            Ok(())
        })
    }

    fn write_record<'a>(
        &'a self,
        name: &'a str,
        expected: Option<u64>,
        new: Option<NewLogRecord>,
    ) -> BoxFuture<'a, Result<bool, LogError>> {
        let write = move |state: &mut LogState| {
            if state.committed().records.get(name).map(|(entry, _)| entry.index) != expected {
                return false;
            }
            let index = state.last_index() as u64 + 1;
            state.commit(None, |agreed| {
                agreed.records.remove(name);
                if let Some(NewLogRecord { body, expires_ms }) = new {
                    let entry = RecordEntry {
                        name: name.to_owned(),
                        index,
                        copy_key: format!("\u{1}{}-{index}", self.log.cluster_id),
                        len: body.len() as u64,
                        digest: Sha256::digest(&body).into(),
                        expires_ms,
                    };
                    agreed.records.insert(name.to_owned(), (entry, body.into()));
                }
            });
            true
        };
        Box::pin(async move { Ok(self.propose(write).await?.0) })
    }

    fn purge<'a>(&'a self, what: &'a Purge) -> BoxFuture<'a, Result<u64, ClusterError>> {
        Box::pin(async move { self.purge_everywhere(what, false).await.map(|()| 0) })
    }

    fn purge_softly<'a>(&'a self, what: &'a Purge) -> BoxFuture<'a, Result<(), ClusterError>> {
        Box::pin(self.purge_everywhere(what, true))
    }

    fn others_may_keep<'a>(&'a self, key: &'a str) -> BoxFuture<'a, bool> {
        let others = self.members().into_iter().filter(|member| *member != self.id);
        let answers: Vec<_> = others
            .map(|member| self.process_of(member).is_none_or(|(_, other)| other.may_keep(key)))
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
            let answer = timeout(limit, self.deliver(member, call)).await;
            answer.map_err(|_| "it did not answer in time")?
        })
    }
}
