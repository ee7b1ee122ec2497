//! The order in which the applying thread works.
use bytes::Bytes;
use crossbeam_channel::unbounded;
use parking_lot::Mutex;
use raft::prelude::ConfState;

use super::*;
use crate::catalogue::{Bootstrap, Command, Op, Purge, PurgeScope, RequestId};
use crate::ids::{ClusterId, NodeKey, ObjectId, RaftId, StorageId};
use crate::node::threads::inbox::{Inbox, inbox};

/// The reported events in order: their indices, and 0 for a snapshot.
#[derive(Debug, Default)]
struct ReportedEvents(Mutex<Vec<u64>>);

impl Observer for ReportedEvents {
    fn event(&self, index: u64, _event: &Event) {
        self.0.lock().push(index);
    }

    fn skipped(&self) {
        self.0.lock().push(0);
    }

    fn leader(&self, _term: u64, _leader: RaftId) {}

    fn forget(&self, _objects: Vec<ObjectId>) {}
}

struct Parts {
    folder: tempfile::TempDir,
    catalogue: Catalogue,
    reported: Arc<ReportedEvents>,
    marks: Arc<ApplierProgress>,
    pending: Arc<PendingCommands>,
    inbox: Inbox,
    applier: Applier,
}

fn catalogue_in(folder: &std::path::Path) -> Catalogue {
    let catalogue = Catalogue::open(folder).unwrap();
    let conf_state = ConfState { voters: vec![1], ..ConfState::default() };
    let first = Bootstrap {
        cluster: ClusterId([1; 16]),
        conf_state: straightway_wire::raft::encode_conf_state(&conf_state),
        key: NodeKey([1; 32]),
        storage: StorageId([1; 16]),
        name: "one".into(),
        addresses: vec![],
        mesh: vec![],
        http: String::new(),
    };
    catalogue.bootstrap(&first).unwrap();
    catalogue
}

fn parts() -> Parts {
    let folder = tempfile::tempdir().unwrap();
    let catalogue = catalogue_in(folder.path());
    let (wake, _) = ThreadWaker::new();
    let (letterbox, inbox) = inbox(wake.clone());
    let reported = Arc::new(ReportedEvents::default());
    let marks = Arc::new(ApplierProgress::new(1, 1));
    let pending = Arc::new(PendingCommands::new(1, 1));
    let applier = Applier {
        data_dir: folder.path().to_owned(),
        catalogue: catalogue.clone(),
        pending_commands: pending.clone(),
        observer: reported.clone(),
        progress: marks.clone(),
        lease: Arc::new(ServeLease::new(1)),
        members_changed: Box::new(|| {}),
        raft_inbox: letterbox,
        raft_waker: wake,
    };
    Parts { folder, catalogue, reported, marks, pending, inbox, applier }
}

/// A command that causes an event.
fn purge(index: u64, request: RequestId) -> Committed {
    let op = Op::Purge(Purge { scope: PurgeScope::Key, value: "k".into() });
    let data = Command { request, op }.encode().unwrap();
    Committed::Command { index, term: 1, data }
}

fn request(serial: u64) -> RequestId {
    RequestId { node: 1, boot: 1, serial }
}

fn purges(indices: std::ops::RangeInclusive<u64>) -> Vec<Committed> {
    indices.map(|index| purge(index, request(index))).collect()
}

/// A snapshot through `index`, as it arrives.
fn snapshot_through(index: u64, to: &Catalogue) -> Box<Verified> {
    let folder = tempfile::tempdir().unwrap();
    let source = catalogue_in(folder.path());
    let batch = purges(2..=index);
    let inputs: Vec<_> = batch.iter().map(|committed| to_catalogue_input(committed, &[])).collect();
    source.apply(&inputs).1.unwrap();
    let mut writer = source.snapshot().unwrap();
    let mut reader = to.receive().unwrap();
    while let Some(chunk) = writer.next_chunk().unwrap() {
        reader.write(&chunk).unwrap();
    }
    Box::new(reader.finish().unwrap())
}

#[test]
fn tasks_run_in_order_and_applied_entries_survive_a_stop() {
    let Parts { folder, catalogue, reported, marks, inbox, applier, .. } = parts();
    let snapshot = snapshot_through(10, &catalogue);
    let (sender, tasks) = unbounded();
    let (freeze, frozen) = crossbeam_channel::bounded(1);
    let (done, installed) = crossbeam_channel::bounded(1);
    for task in [
        ApplierTask::Apply(purges(2..=4)),
        ApplierTask::CaptureSnapshot(freeze),
        ApplierTask::Apply(purges(5..=5)),
        ApplierTask::Install(snapshot, done),
        ApplierTask::Apply(purges(11..=12)),
        ApplierTask::ReportPosition,
        ApplierTask::Stop,
    ] {
        sender.send(task).unwrap();
    }
    applier.run(&tasks).unwrap();
    assert_eq!(frozen.recv().unwrap().unwrap().mark().index, 4);
    installed.recv().unwrap().unwrap();
    assert_eq!(*reported.0.lock(), [2, 3, 4, 5, 0, 11, 12]);
    let made = inbox.inputs.try_recv().unwrap();
    assert!(matches!(made, inbox::DriverInput::SnapshotPosition(mark) if mark.index == 12));
    let ends =
        (marks.applied_index.load(Ordering::Acquire), marks.durable_index.load(Ordering::Acquire));
    assert_eq!(ends, (12, 12));
    drop(catalogue);
    assert_eq!(Catalogue::open(folder.path()).unwrap().applied().index, 12);
}

#[test]
fn only_a_purge_hastens_the_next_sync() {
    let empty = || Committed::Command { index: 2, term: 1, data: Bytes::new() };
    assert_eq!(sync_interval(&[empty()]), SYNC_INTERVAL);
    assert_eq!(sync_interval(&[empty(), purge(3, request(3))]), PURGE_SYNC_INTERVAL);
}

#[test]
fn a_frozen_snapshot_lets_the_log_be_cut() {
    let Parts { marks, applier, .. } = parts();
    let (sender, tasks) = unbounded();
    let (freeze, frozen) = crossbeam_channel::bounded(1);
    sender.send(ApplierTask::Apply(purges(2..=4))).unwrap();
    sender.send(ApplierTask::CaptureSnapshot(freeze)).unwrap();
    let thread = std::thread::spawn(move || applier.run(&tasks));
    frozen.recv().unwrap().unwrap();
    assert_eq!(marks.durable_index.load(Ordering::Acquire), 4);
    sender.send(ApplierTask::Stop).unwrap();
    thread.join().unwrap().unwrap();
}

#[test]
fn outcomes_before_an_unreadable_entry_are_reported() {
    let Parts { reported, pending, applier, .. } = parts();
    let (request, mut settled) = pending.register().unwrap();
    let foreign = Committed::Command {
        index: 3,
        term: 1,
        data: Bytes::from_static(&[0xC7, 99, 0, 0, 0, 0, 0, 0]),
    };
    let (sender, tasks) = unbounded();
    sender.send(ApplierTask::Apply(vec![purge(2, request), foreign])).unwrap();
    let error = applier.run(&tasks).unwrap_err().to_string();
    assert!(error.contains("same release"), "{error}");
    assert_eq!(settled.try_recv().unwrap().index, 2);
    assert_eq!(*reported.0.lock(), [2]);
}
