//! The keys compared with a map, through merges, restarts, crashes, damage and failing writes.
use std::collections::{BTreeMap, BTreeSet};
use std::io;

use proptest::prelude::*;
use straightway_testing::rounds;

use super::blobs::memory::{MemoryBlobs, MemoryObjects};
use super::fresh::MissingSince;
use super::worker::{KeyIndexWorker, StepOutcome};
use super::*;

/// The number of names at which a set in memory is full.
const FULL_SET: usize = 8;
/// More objects than a test stores. After a crash, the count continues higher by this number.
const CRASH: u64 = 1 << 32;

/// The state that survives a restart.
#[derive(Debug, Default)]
struct Disk {
    blobs: MemoryBlobs,
    objects: MemoryObjects,
}

/// The objects that exist: the number and the tag of each.
#[derive(Debug)]
struct Model<'a> {
    disk: &'a Disk,
    objects: BTreeMap<String, (u64, &'static str)>,
}

impl<'a> Model<'a> {
    fn new(disk: &'a Disk) -> Self {
        Self { disk, objects: BTreeMap::new() }
    }

    fn store(&mut self, keys: &KeyIndex, key: &str, tag: &'static str) {
        let hash = self.disk.objects.hash(key);
        self.disk.objects.hashes.lock().insert(hash);
        self.objects.insert(key.to_owned(), (keys.stored_count(), tag));
        keys.add(key, [tag].into_iter(), hash);
    }

    fn remove(&mut self, key: &str) {
        self.objects.remove(key);
        self.disk.objects.hashes.lock().remove(&self.disk.objects.hash(key));
    }

    /// Adds only the missing names.
    fn collect(&self, keys: &KeyIndex, worker: &mut KeyIndexWorker<'_>) {
        while keys.state.lock().missing_since.is_some() {
            let collection = keys.next_rebuild_pass().expect("not stopped");
            for (key, (number, tag)) in &self.objects {
                if MissingSince::Stored(*number) >= collection.since() {
                    // Or the collection would wait for a thread.
                    work(worker);
                    let hash = self.disk.objects.hash(key);
                    assert!(collection.add(key, [*tag].into_iter(), hash));
                }
            }
            work(worker);
            assert!(collection.finish());
        }
    }

    /// Compares with scans that have to succeed.
    fn check(&self, keys: &KeyIndex, prefix: &str, after: Option<&str>) {
        let found = keys.scan_prefix(&self.disk.blobs, prefix, after).expect("complete");
        let found: Vec<String> = found.map(|key| key.expect("sound")).collect();
        self.compare(found, prefix, after);
        for tag in ["red", "blue"] {
            let found = keys.scan_tag(&self.disk.blobs, tag).expect("complete");
            let found: BTreeSet<u64> = found.map(|hash| hash.expect("sound")).collect();
            for (key, (_, with)) in &self.objects {
                assert!(*with != tag || found.contains(&self.disk.objects.hash(key)), "{key}");
            }
        }
    }

    fn compare(&self, mut found: Vec<String>, prefix: &str, after: Option<&str>) {
        assert!(found.is_sorted_by(|a, b| a < b), "{found:?}");
        found.retain(|key| self.objects.contains_key(key));
        let wanted = |key: &&String| {
            key.starts_with(prefix) && after.is_none_or(|after| key.as_str() > after)
        };
        let wanted: Vec<String> = self.objects.keys().filter(wanted).cloned().collect();
        assert_eq!(found, wanted, "{prefix:?} {after:?}");
    }
}

/// Steps until there is nothing to do.
fn work(worker: &mut KeyIndexWorker<'_>) {
    while worker.step().expect("no error") == StepOutcome::Worked {}
}

#[derive(Debug, Clone)]
enum Op {
    Store(String, &'static str),
    Remove(String),
    Step,
    WriteSoon,
    Restart,
    Crash,
    Scan(String, Option<String>),
}

fn ops() -> impl Strategy<Value = Vec<Op>> {
    let key = || "[ab]{1,3}|[a-c]/[0-9]{1,2}";
    let tag = prop::sample::select(vec!["", "red", "blue"]);
    let scan = ("[a-c]?/?", proptest::option::of(key()));
    let op = prop_oneof![
        20 => (key(), tag).prop_map(|(key, tag)| Op::Store(key, tag)),
        5 => key().prop_map(Op::Remove),
        10 => Just(Op::Step),
        1 => Just(Op::WriteSoon),
        1 => Just(Op::Restart),
        1 => Just(Op::Crash),
        3 => scan.prop_map(|(prefix, after)| Op::Scan(prefix, after)),
    ];
    proptest::collection::vec(op, 1..400)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(rounds(16, 64)))]

    #[test]
    fn scans_find_all_objects_in_order(ops in ops()) {
        let disk = Disk::default();
        let mut model = Model::new(&disk);
        let mut stored = 0;
        let mut ops = ops.into_iter().peekable();
        while ops.peek().is_some() {
            let keys = KeyIndex::with_max_memtable_names(FULL_SET, stored);
            let mut worker = KeyIndexWorker::start(&keys, &disk.blobs, &disk.objects);
            model.collect(&keys, &mut worker);
            model.check(&keys, "", None);
            let mut crashed = false;
            for op in ops.by_ref() {
                match op {
                    Op::Store(key, tag) => model.store(&keys, &key, tag),
                    Op::Remove(key) => model.remove(&key),
                    Op::Step => {
                        worker.step().expect("no error");
                    }
                    Op::WriteSoon => keys.request_flush(),
                    Op::Scan(prefix, after) => {
                        model.collect(&keys, &mut worker);
                        model.check(&keys, &prefix, after.as_deref());
                    }
                    Op::Restart => break,
                    Op::Crash => {
                        crashed = true;
                        break;
                    }
                }
            }
            stored = keys.stored_count();
            if crashed {
                stored += CRASH;
            } else {
                worker.finish().expect("written");
            }
        }
    }
}

/// Stores 120 objects in `keys`, and removes some.
fn fill(model: &mut Model<'_>, keys: &KeyIndex, worker: &mut KeyIndexWorker<'_>) -> io::Result<()> {
    for n in 0..120 {
        model.store(keys, &format!("{}/{n}", n % 7), ["red", "blue"][n % 2]);
        if n % 5 == 0 {
            model.remove(&format!("{}/{}", n / 2 % 7, n / 2));
        }
        worker.step()?;
    }
    Ok(())
}

/// A crash between any two changes of the blobs costs no name that the list calls written, and leaves no blob behind.
#[test]
fn a_crash_at_any_moment_is_harmless() {
    for changes in 0.. {
        let disk = Disk::default();
        let mut model = Model::new(&disk);
        let keys = KeyIndex::with_max_memtable_names(FULL_SET, 0);
        let mut worker = KeyIndexWorker::start(&keys, &disk.blobs, &disk.objects);
        model.collect(&keys, &mut worker);
        *disk.blobs.changes_left.lock() = changes;
        let survived = fill(&mut model, &keys, &mut worker).is_ok();
        *disk.blobs.changes_left.lock() = usize::MAX;
        let stored = keys.stored_count() + CRASH;
        let keys = KeyIndex::with_max_memtable_names(FULL_SET, stored);
        let mut worker = KeyIndexWorker::start(&keys, &disk.blobs, &disk.objects);
        model.collect(&keys, &mut worker);
        work(&mut worker);
        model.check(&keys, "", None);
        let parts: usize = keys.state.lock().runs.iter().map(|run| run.parts.len()).sum();
        assert_eq!(disk.blobs.blobs.lock().len(), parts + 2, "the runs and both lists");
        if survived {
            assert!(changes > 60, "{changes}");
            return;
        }
    }
}

/// Names wait while nothing can be written. If there are too many, scans are refused until they are collected.
#[test]
fn failing_writes_never_hide_a_name() {
    let disk = Disk::default();
    let mut model = Model::new(&disk);
    let keys = KeyIndex::with_max_memtable_names(FULL_SET, 0);
    let mut worker = KeyIndexWorker::start(&keys, &disk.blobs, &disk.objects);
    model.collect(&keys, &mut worker);
    work(&mut worker);
    *disk.blobs.changes_left.lock() = 0;
    for n in 0..10 {
        model.store(&keys, &format!("{n}"), "");
        drop(worker.step());
    }
    model.check(&keys, "", None);
    for n in 10..50 {
        model.store(&keys, &format!("{n}"), "");
        drop(worker.step());
    }
    assert!(keys.scan_prefix(&disk.blobs, "", None).is_none());
    *disk.blobs.changes_left.lock() = usize::MAX;
    model.collect(&keys, &mut worker);
    model.check(&keys, "", None);
}

/// Keys of 2000 bytes that have little in common.
fn long_keys(count: u64) -> impl Iterator<Item = String> {
    (0..count).map(|n| n.wrapping_mul(0x9e37_79b9_7f4a_7c15).to_string().repeat(100))
}

/// The next start removes all blobs but those of the runs and both lists.
fn nothing_is_left(disk: &Disk) {
    let keys = KeyIndex::new(None);
    let mut worker = KeyIndexWorker::start(&keys, &disk.blobs, &disk.objects);
    work(&mut worker);
    let parts: usize = keys.state.lock().runs.iter().map(|run| run.parts.len()).sum();
    assert_eq!(disk.blobs.blobs.lock().len(), parts + 2);
}

/// There is room for the first part of a run, and not for the second one.
#[test]
fn failed_attempts_take_no_room() {
    let disk = Disk::default();
    let mut model = Model::new(&disk);
    let keys = KeyIndex::new(None);
    let mut worker = KeyIndexWorker::start(&keys, &disk.blobs, &disk.objects);
    model.collect(&keys, &mut worker);
    work(&mut worker);
    let before = disk.blobs.blobs.lock().len();
    *disk.blobs.room.lock() = before + 1;
    long_keys(1000).for_each(|key| model.store(&keys, &key, ""));
    keys.request_flush();
    for _ in 0..20 {
        while worker.step().is_ok() {}
        assert_eq!(disk.blobs.blobs.lock().len(), before);
    }
    // Both copies of the list and the first part: then the process is killed.
    *disk.blobs.changes_left.lock() = 3;
    while worker.step().is_ok() {}
    assert_eq!(disk.blobs.blobs.lock().len(), before + 1);
    *disk.blobs.changes_left.lock() = usize::MAX;
    nothing_is_left(&disk);
}

/// A merge takes many steps, between which the list is written.
#[test]
fn a_crash_during_a_merge_leaves_no_blob_behind() {
    let disk = Disk::default();
    let mut model = Model::new(&disk);
    let keys = KeyIndex::with_max_memtable_names(3000, 0);
    let mut worker = KeyIndexWorker::start(&keys, &disk.blobs, &disk.objects);
    model.collect(&keys, &mut worker);
    let mut names =
        (0..27_000u64).map(|n| n.wrapping_mul(0x9e37_79b9_7f4a_7c15).to_string().repeat(5));
    while keys.state.lock().merge_output.is_none() {
        model.store(&keys, &names.next().expect("a merge begins earlier"), "");
        worker.step().expect("written");
    }
    worker.step().expect("merged a little");
    names.by_ref().take(3000).for_each(|key| model.store(&keys, &key, ""));
    let run = keys.state.lock().merge_output.as_ref().expect("it goes on").id;
    let is_written = || {
        let state = keys.state.lock();
        state.full_memtables.is_empty() && !state.is_manifest_dirty
    };
    while !is_written() {
        worker.step().expect("written");
    }
    assert!(disk.blobs.blobs.lock().contains_key(&run::blob_of(run, 0)), "a part of it is written");
    assert!(keys.state.lock().merge_output.is_some());
    nothing_is_left(&disk);
}

/// Every damaged byte is noticed, by the next start or by a scan, and the names are collected again.
#[test]
fn damage_never_hides_a_name() {
    let disk = Disk::default();
    let mut model = Model::new(&disk);
    let mut stored = 0;
    for at in (0..4096).step_by(97) {
        let keys = KeyIndex::with_max_memtable_names(FULL_SET, stored);
        let mut worker = KeyIndexWorker::start(&keys, &disk.blobs, &disk.objects);
        model.collect(&keys, &mut worker);
        fill(&mut model, &keys, &mut worker).expect("no error");
        work(&mut worker);
        let runs = keys.state.lock().runs.clone();
        let run = runs[at % runs.len()].id;
        drop(runs);
        let damage = |blob: &mut Vec<u8>| blob[at] ^= 1;
        disk.blobs.blobs.lock().get_mut(&run::blob_of(run, 0)).map(damage).expect("written");
        if at % 2 == 0 {
            let found = keys.scan_prefix(&disk.blobs, "", None);
            let found: Option<io::Result<Vec<_>>> = found.map(Iterator::collect);
            assert!(!matches!(found, Some(Ok(_))), "byte {at} of run {run}");
            assert!(keys.scan_prefix(&disk.blobs, "", None).is_none(), "refused from here on");
            model.collect(&keys, &mut worker);
            model.check(&keys, "", None);
        }
        worker.finish().expect("written");
        stored = keys.stored_count();
    }
}

/// The thread, a collection and the committer at once; then everything from the blobs alone.
#[test]
fn threads_lose_nothing() {
    let disk = Disk::default();
    let keys = KeyIndex::with_max_memtable_names(100, 0);
    let hash = |key: &str| {
        let hash = disk.objects.hash(key);
        disk.objects.hashes.lock().insert(hash);
        hash
    };
    let old: Vec<String> = (0..5000).map(|n| format!("old/{n:05}")).collect();
    let new: Vec<String> = (0..5000).map(|n| format!("new/{n:05}")).collect();
    // Checked outside: a panic in the scope would wait for the thread forever.
    let mut added = 0;
    std::thread::scope(|scope| {
        let thread = scope.spawn(|| keys.run(&disk.blobs, &disk.objects));
        let committer = scope.spawn(|| {
            for key in &new {
                keys.add(key, std::iter::empty(), hash(key));
            }
        });
        let mut committed = Some(committer);
        while let Some(collection) = keys.next_rebuild_pass() {
            // Names that were dropped because the thread was late are collected too.
            let all = old.iter().chain(&new);
            let all = all.filter(|key| collection.add(key, std::iter::empty(), hash(key)));
            added = all.count();
            let complete = collection.finish();
            // The check below counts only once the committer adds no more names that could be dropped.
            let _joined = committed.take().map(std::thread::ScopedJoinHandle::join);
            if complete && keys.scan_prefix(&disk.blobs, "", None).is_some() {
                break;
            }
        }
        keys.stop();
        drop(thread.join());
    });
    assert_eq!(added, old.len() + new.len());
    let again = KeyIndex::with_max_memtable_names(100, keys.stored_count());
    let _worker = KeyIndexWorker::start(&again, &disk.blobs, &disk.objects);
    for (prefix, wanted) in [("new", &new), ("old", &old)] {
        let found = again.scan_prefix(&disk.blobs, prefix, None).expect("complete");
        assert_eq!(&found.collect::<io::Result<Vec<_>>>().expect("sound"), wanted);
    }
}

/// Runs of several parts are searched as those of one block.
#[test]
fn a_scan_can_begin_anywhere_in_a_long_run() {
    let disk = Disk::default();
    let keys = KeyIndex::new(None);
    let mut worker = KeyIndexWorker::start(&keys, &disk.blobs, &disk.objects);
    keys.next_rebuild_pass().expect("a new cache").finish();
    let mut model = Model::new(&disk);
    // Long and unlike each other, or with a long beginning in common: both make tables long.
    for n in 0..2000u32 {
        let digits = n.wrapping_mul(0x9e37_79b9).to_string();
        model.store(&keys, &format!("{digits}{}", digits.repeat(190)), "red");
        model.store(&keys, &format!("{}{n}", "z".repeat(2000)), "blue");
    }
    keys.request_flush();
    work(&mut worker);
    assert!(keys.state.lock().runs[0].parts.len() > 2);
    let all: Vec<String> = model.objects.keys().cloned().collect();
    for at in (0..all.len()).step_by(37) {
        *disk.blobs.read_bytes.lock() = 0;
        let mut found = keys.scan_prefix(&disk.blobs, "", Some(&all[at])).expect("complete");
        let next = found.next().transpose().expect("sound");
        assert_eq!(next.as_ref(), all.get(at + 1));
        let few = 64 * 1024;
        assert!(*disk.blobs.read_bytes.lock() <= few, "{} bytes", disk.blobs.read_bytes.lock());
    }
    model.check(&keys, &"z".repeat(2000), None);
}

/// Each start finds the same checkpoint, because none is written between the crashes.
#[test]
fn names_are_missing_after_each_of_several_crashes() {
    let disk = Disk::default();
    let mut model = Model::new(&disk);
    for round in 0..3 {
        let keys = KeyIndex::new(None);
        let mut worker = KeyIndexWorker::start(&keys, &disk.blobs, &disk.objects);
        model.collect(&keys, &mut worker);
        work(&mut worker);
        model.check(&keys, "", None);
        model.store(&keys, &format!("only in memory {round}"), "red");
    }
}

#[test]
fn runs_of_a_version_that_could_lose_names_are_not_trusted() {
    let disk = Disk::default();
    let model = Model::new(&disk);
    let earlier = KeyIndex::with_max_memtable_names(FULL_SET, 1 << 32);
    let mut worker = KeyIndexWorker::start(&earlier, &disk.blobs, &disk.objects);
    model.collect(&earlier, &mut worker);
    worker.finish().expect("written");
    let keys = KeyIndex::new(Some(earlier.stored_count()));
    let _worker = KeyIndexWorker::start(&keys, &disk.blobs, &disk.objects);
    assert!(keys.scan_prefix(&disk.blobs, "", None).is_none());
}

#[test]
fn searches_for_neighbouring_keys_read_each_run_about_once() {
    let disk = Disk::default();
    let keys = KeyIndex::new(None);
    let mut worker = KeyIndexWorker::start(&keys, &disk.blobs, &disk.objects);
    keys.next_rebuild_pass().expect("a new cache").finish();
    let mut model = Model::new(&disk);
    for number in 0..6000 {
        model.store(&keys, &format!("{}/{number}/file", number % 2), "red");
        if number % 2000 == 1999 {
            keys.request_flush();
            work(&mut worker);
        }
    }
    let stored_bytes: usize = disk.blobs.blobs.lock().values().map(Vec::len).sum();
    *disk.blobs.read_bytes.lock() = 0;
    let all: Vec<_> = model.objects.keys().collect();
    let (even, odd) = all.split_at(all.len() / 2);
    // A command goes through the lists and the files of its models together.
    for key in even.iter().zip(odd).flat_map(<[_; 2]>::from) {
        let found = keys.scan_prefix(&disk.blobs, key, None).expect("complete");
        assert_eq!(found.collect::<io::Result<Vec<_>>>().expect("sound"), [key.as_str()]);
    }
    let read_bytes = *disk.blobs.read_bytes.lock();
    assert!(read_bytes <= 4 * stored_bytes, "{read_bytes} of {stored_bytes} bytes");
}

#[test]
fn an_added_key_counts_as_a_change_of_the_keys() {
    let keys = KeyIndex::new(None);
    let before = keys.change_count();
    keys.add("a", std::iter::empty(), 1);
    assert!(keys.change_count() > before);
}

#[test]
fn a_loss_of_names_counts_as_a_change_of_the_keys() {
    let keys = KeyIndex::new(None);
    let before = keys.change_count();
    keys.lose_for_good();
    assert!(keys.change_count() > before);
}

#[test]
fn the_end_of_a_collection_counts_as_a_change_of_the_keys() {
    let disk = Disk::default();
    let keys = KeyIndex::new(None);
    let _worker = KeyIndexWorker::start(&keys, &disk.blobs, &disk.objects);
    let collection = keys.next_rebuild_pass().expect("a new cache");
    let before = keys.change_count();
    assert!(collection.finish());
    assert!(keys.change_count() > before);
}

#[tokio::test]
async fn the_revision_of_disks_differs_after_a_change_of_the_keys() {
    let folder = tempfile::tempdir().expect("a folder");
    let builder = crate::RawDiskCache::builder(folder.path().join("cache")).size(16 << 20);
    let disks = crate::Disks::from(builder.open().await.expect("opened"));
    let before = disks.revision();
    disks.first().engine().listing.key_index.record_change();
    assert_ne!(disks.revision(), before);
}
