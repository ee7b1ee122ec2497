//! How Raft's thread handles messages, and the order of its output.
use crossbeam_channel::bounded;
use parking_lot::Mutex;
use raft::prelude::{Entry, HardState};
use tokio::sync::oneshot;

use super::*;
use crate::consensus::{Committed, ELECTION_TICKS, Role};
use crate::log::Recovered;
use crate::node::threads::inbox::{InboxSender, inbox};
use crate::node::threads::wake::ThreadWaker;

#[derive(Clone, Default)]
struct Posted(Arc<Mutex<Vec<Message>>>);

impl Outbox for Posted {
    fn send(&self, message: Message) {
        self.0.lock().push(message);
    }

    fn refused(&self, peer: RaftId, lane: Lane, why: &dyn std::fmt::Display) {
        panic!("member {peer} was disconnected, {lane:?}: {why}");
    }
}

impl Posted {
    /// Kind, receiver and last entry of the messages since the last call.
    fn take(&self) -> Vec<(MessageType, RaftId, u64)> {
        let last = |message: &Message| message.entries.last().map_or(0, |entry| entry.index);
        let posted = std::mem::take(&mut *self.0.lock());
        posted.iter().map(|message| (message.get_msg_type(), message.to, last(message))).collect()
    }
}

struct Place {
    driver: RaftDriver,
    letterbox: InboxSender,
    posted: Posted,
    jobs: Receiver<LogJob>,
    tasks: Receiver<ApplierTask>,
}

/// Member 1 of three, with a log that holds the bootstrap and nothing else.
fn place() -> Place {
    place_among(ConfState { voters: vec![1, 2, 3], ..ConfState::default() })
}

/// Member 1, with the shortest election timeout.
fn place_among(conf_state: ConfState) -> Place {
    let mark = LogMark { index: 1, term: 1, conf_state };
    let recovered = Recovered {
        hard_state: HardState { term: 1, commit: 1, ..HardState::default() },
        snapshot: Some(mark.clone()),
        ..Recovered::default()
    };
    let storage = RaftStorage::recover(recovered, Some(mark)).unwrap();
    let (wake, woken) = ThreadWaker::new();
    let (letterbox, inbox) = inbox(wake);
    let (job_sender, jobs) = bounded(64);
    let (task_sender, tasks) = bounded(64);
    let posted = Posted::default();
    let driver = RaftDriver {
        core: Core::new(1, storage.clone(), 1, Some((ELECTION_TICKS, ELECTION_TICKS + 1))).unwrap(),
        storage,
        inbox,
        wake_rx: woken,
        log_jobs: LogJobSender(job_sender),
        applier_tasks: task_sender,
        outbox: Box::new(posted.clone()),
        persisted_number: Arc::default(),
        applier_progress: Arc::new(ApplierProgress::new(1, 1)),
        fetch_snapshot: Box::new(|_| {}),
        progress: Arc::new(RaftProgress::new()),
        compaction_entries: 100,
        state: DriverState::new(LeaseTable::new(boot_clock(), false)),
    };
    Place { driver, letterbox, posted, jobs, tasks }
}

impl Place {
    fn arrive(&self, kind: MessageType, lane: Lane, change: impl FnOnce(&mut Message)) {
        let mut message = Message { from: 2, to: 1, term: 2, ..Message::default() };
        message.set_msg_type(kind);
        change(&mut message);
        let arrived = PeerInput::Raft { lane, message: Box::new(message), held: Held::default() };
        assert!(self.letterbox.put_peer_input(arrived, 100).is_ok());
    }

    /// One round of the thread's loop.
    fn turn(&mut self) {
        self.driver.handle_peer_inputs().unwrap();
        self.driver.report_log_progress();
        let output = self.driver.core.poll().unwrap();
        self.driver.handle_output(output).unwrap();
    }

    /// A round at `now`, in which a heartbeat arrives.
    fn hear_leader(&mut self, ticks: &mut TickSchedule, now: Instant) {
        self.arrive(MessageType::MsgHeartbeat, Lane::Control, |_| {});
        self.wake_at(ticks, now);
    }

    fn wake_at(&mut self, ticks: &mut TickSchedule, now: Instant) {
        self.driver.report_log_progress();
        self.driver.advance(ticks, now).unwrap();
        self.turn();
        self.flush();
    }

    /// Does the work of the log's thread.
    fn flush(&mut self) {
        for job in self.jobs.try_iter() {
            let LogJob::Persist(persist) = job else { continue };
            self.driver.persisted_number.store(persist.number, Ordering::Release);
            persist.messages.into_iter().for_each(|message| self.posted.send(message));
        }
    }
}

#[test]
fn a_leader_sends_its_entries_while_its_own_flush_is_under_way() {
    let mut place = place();
    place.driver.core.campaign();
    place.turn();
    place.flush();
    place.arrive(MessageType::MsgRequestPreVoteResponse, Lane::Control, |_| {});
    place.turn();
    let asked = place.posted.take();
    assert!(asked.iter().all(|(kind, ..)| *kind == MessageType::MsgRequestPreVote), "{asked:?}");
    // Its vote for itself is on the disk before it asks for others.
    place.flush();
    let asked = place.posted.take();
    assert!(asked.iter().all(|(kind, ..)| *kind == MessageType::MsgRequestVote), "{asked:?}");
    assert_eq!(asked.len(), 2);
    place.turn();
    place.arrive(MessageType::MsgRequestVoteResponse, Lane::Control, |_| {});
    place.turn();
    let mut sent = place.posted.take();
    sent.sort_by_key(|(_, to, _)| *to);
    assert_eq!(sent, [(MessageType::MsgAppend, 2, 2), (MessageType::MsgAppend, 3, 2)]);
    assert_eq!(place.jobs.len(), 1, "its own flush has yet to come");
}

/// One entry from the leader that follows the log.
fn entry(message: &mut Message) {
    message.index = 1;
    message.log_term = 1;
    message.commit = 1;
    message.set_entries(vec![Entry { index: 2, term: 2, ..Entry::default() }].into());
}

#[test]
fn a_follower_answers_when_the_entry_is_on_its_disk() {
    let mut place = place();
    place.arrive(MessageType::MsgAppend, Lane::Append, entry);
    place.turn();
    assert_eq!(place.posted.take(), []);
    place.flush();
    assert_eq!(place.posted.take(), [(MessageType::MsgAppendResponse, 2, 0)]);
}

#[test]
fn entries_wait_while_too_much_is_to_be_applied_and_heartbeats_do_not() {
    let mut place = place();
    let data = Bytes::from(vec![0; 1 << 20]);
    let large = |index| Committed::Command { index, term: 1, data: data.clone() };
    place.driver.state.backlog.extend((2..200).map(large).collect());
    place.arrive(MessageType::MsgAppend, Lane::Append, entry);
    place.arrive(MessageType::MsgHeartbeat, Lane::Control, |_| {});
    place.turn();
    let core = &place.driver.core;
    assert_eq!((core.leadership().leader, core.last_index()), (2, 1));
    let (answer, mut refused) = oneshot::channel();
    place.driver.propose(vec![(Bytes::from_static(b"command"), answer)]);
    assert_eq!(refused.try_recv().unwrap(), Err(NotProposed::Busy));
    // The applying thread continues.
    let mut applied = 0;
    for _ in 0..100 {
        for task in place.tasks.try_iter() {
            let ApplierTask::Apply(batch) = task else { continue };
            applied += batch.len();
        }
        place.turn();
    }
    assert_eq!((applied, place.driver.core.last_index()), (198, 2));
}

#[test]
fn only_heartbeats_wake_an_idle_follower_until_an_entry_arrives() {
    for (voters, learners, ticks_apart) in [(vec![1, 2, 3], vec![], 3), (vec![2], vec![1], 10)] {
        let mut place = place_among(ConfState { voters, learners, ..ConfState::default() });
        let mut now = Instant::now();
        let mut ticks = TickSchedule::new(now);
        now += TICK * 3 / 2;
        for _ in 0..5 {
            place.hear_leader(&mut ticks, now);
            now += TICK * ticks_apart;
            assert!(ticks.defer(place.driver.deferrable_ticks()) > now);
        }
        place.arrive(MessageType::MsgAppend, Lane::Append, entry);
        place.wake_at(&mut ticks, now);
        assert_eq!(place.driver.deferrable_ticks(), 0);
    }
}

#[test]
fn deferred_ticks_do_not_move_an_election() {
    let mut place = place();
    let start = Instant::now();
    let mut ticks = TickSchedule::new(start);
    place.hear_leader(&mut ticks, start + TICK);
    ticks.defer(place.driver.deferrable_ticks());
    let last_heard = start + TICK * 3;
    place.hear_leader(&mut ticks, last_heard);
    for (silence, role) in [(4, Role::Follower), (8, Role::Follower), (10, Role::Candidate)] {
        let wake_up = ticks.defer(place.driver.deferrable_ticks());
        assert_eq!(wake_up, last_heard + TICK * silence);
        place.wake_at(&mut ticks, wake_up);
        assert_eq!(place.driver.core.leadership().role, role);
    }
}

#[test]
fn a_pause_of_an_idle_follower_starts_no_election() {
    let mut place = place();
    let start = Instant::now();
    let mut ticks = TickSchedule::new(start);
    place.hear_leader(&mut ticks, start + TICK);
    for _ in 0..20 {
        ticks.defer(place.driver.deferrable_ticks());
        place.wake_at(&mut ticks, start + TICK * 100);
    }
    assert_eq!(place.driver.core.leadership().role, Role::Follower);
}

/// A leader whose log is committed and applied, and the time of its last wake-up.
fn idle_leader() -> (Place, TickSchedule, Instant) {
    let mut place = place();
    let mut now = Instant::now();
    let mut ticks = TickSchedule::new(now);
    place.driver.core.campaign();
    place.wake_at(&mut ticks, now);
    for vote in [MessageType::MsgRequestPreVoteResponse, MessageType::MsgRequestVoteResponse] {
        place.arrive(vote, Lane::Control, |_| {});
        place.wake_at(&mut ticks, now);
    }
    place.arrive(MessageType::MsgAppendResponse, Lane::Append, |message| message.index = 2);
    place.wake_at(&mut ticks, now);
    assert_eq!(place.driver.core.commit_index(), 2);
    place.driver.applier_progress.applied_index.store(2, Ordering::Release);
    for _ in 0..4 {
        now = place.driver.plan_wake_up(&mut ticks);
        place.wake_at(&mut ticks, now);
    }
    place.posted.take();
    (place, ticks, now)
}

#[test]
fn an_idle_leader_wakes_and_sends_heartbeats_four_times_a_second() {
    let (mut place, mut ticks, mut now) = idle_leader();
    for _ in 0..20 {
        // Two ticks are due when this answer wakes the thread.
        place.arrive(MessageType::MsgHeartbeatResponse, Lane::Control, |_| {});
        place.driver.plan_wake_up(&mut ticks);
        place.wake_at(&mut ticks, now + TICK * 2);
        assert_eq!(place.posted.take(), []);
        assert!(place.driver.progress.detail().members.contains(&(2, 2, true)));

        now += Duration::from_millis(250);
        assert_eq!(place.driver.plan_wake_up(&mut ticks), now);
        place.wake_at(&mut ticks, now);
        let mut sent = place.posted.take();
        sent.sort_by_key(|(_, to, _)| *to);
        assert_eq!(sent, [(MessageType::MsgHeartbeat, 2, 0), (MessageType::MsgHeartbeat, 3, 0)]);
    }
}

#[test]
fn an_idle_leader_without_answers_steps_down_within_two_election_timeouts() {
    let (mut place, mut ticks, last_heard) = idle_leader();
    place.arrive(MessageType::MsgHeartbeatResponse, Lane::Control, |_| {});
    place.turn();
    while place.driver.core.is_leader() {
        let now = place.driver.plan_wake_up(&mut ticks);
        assert!(now <= last_heard + TICK * 20);
        place.wake_at(&mut ticks, now);
    }
}
