//! Sets of small files whose disks are added, lost, returned and reordered.
mod model;
mod opening;
mod restored;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tempfile::TempDir;

use super::Disks;
use super::failure::MAX_FAILED_CHECKS;
use super::set::DiskSlot;
use crate::device::faulty::FaultyDevice;
use crate::format::hash::hash_key;
use crate::{
    CacheBuilder, CacheError, Expect, IoMode, Keep, KeepStem, ObjectMeta, Observer, Purge,
    RawDiskCache, Removal, StoreOptions,
};

fn rank(key: &str, disk: u64, _weight: u64) -> f64 {
    hash_key(&u128::from(disk).to_le_bytes(), key) as f64
}

fn builder(dir: &Path, name: char) -> CacheBuilder {
    RawDiskCache::builder(dir.join(name.to_string())).size(16 << 20).io(IoMode::Standard)
}

/// Opens a set with one disk for each letter of `names`.
async fn try_open(dir: &Path, names: &str) -> Result<Disks, CacheError> {
    let builders = names.chars().map(|name| builder(dir, name)).collect();
    Ok(Disks::open(builders, dir.join("witness"), rank).await?.0)
}

async fn open(dir: &Path, names: &str) -> Disks {
    try_open(dir, names).await.expect("opens")
}

async fn reopen(disks: Disks, dir: &Path, names: &str) -> Disks {
    disks.close().await.expect("closed");
    drop(disks);
    open(dir, names).await
}

/// Stores an object without a body, which has its version in its attributes.
async fn try_put(disks: &Disks, key: &str, version: u64) -> Result<(), CacheError> {
    let mut writer = disks.writer_up_to(u64::MAX, key, Some(0), StoreOptions::default()).await?;
    writer.set_attributes(version.to_le_bytes().to_vec().into())?;
    writer.keep_when_expired();
    writer.finish(None).await.map(drop)
}

async fn put(disks: &Disks, key: &str, version: u64) {
    try_put(disks, key, version).await.expect("stored");
}

async fn version(disks: &Disks, key: &str) -> Option<u64> {
    let object = disks.disk_to_read(key).open_expired(key).await.expect("read")?;
    Some(u64::from_le_bytes(object.attributes()[..].try_into().expect("a version")))
}

fn keys() -> Vec<String> {
    (0..60).map(|number| format!("k/{number:02}")).collect()
}

async fn filled(names: &str) -> (TempDir, Disks) {
    let dir = tempfile::tempdir().expect("a folder");
    let disks = open(dir.path(), names).await;
    for key in keys() {
        put(&disks, &key, 1).await;
    }
    (dir, disks)
}

async fn count(disks: &Disks, wanted: u64) -> u64 {
    let mut count = 0;
    for key in keys() {
        count += u64::from(version(disks, &key).await == Some(wanted));
    }
    count
}

fn objects(disks: &Disks) -> Vec<u64> {
    disks.active_caches().map(|disk| disk.stats().objects).collect()
}

#[tokio::test]
async fn a_further_disk_and_another_order_cost_nothing_and_a_lost_disk_its_share() {
    let (dir, disks) = filled("a").await;
    let secret = disks.secret();
    assert_eq!(secret, disks.first().secret());
    assert!(disks.was_always_single_disk() && !dir.path().join("witness").exists());
    disks.add(builder(dir.path(), 'b')).await.expect("added");
    for key in keys() {
        put(&disks, &key, 2).await;
        put(&disks, &format!("new/{key}"), 1).await;
    }
    let before = objects(&disks);
    assert!(before[0] > 60 && before[1] > 0 && before[0] + before[1] == 120, "{before:?}");
    let disks = reopen(disks, dir.path(), "cba").await;
    assert_eq!((count(&disks, 2).await, objects(&disks)), (60, vec![0, before[1], before[0]]));
    let disks = reopen(disks, dir.path(), "cb").await;
    assert_eq!((objects(&disks), disks.secret()), (vec![0, before[1]], secret));
}

#[tokio::test]
async fn disks_that_have_run_without_each_other_are_both_emptied() {
    let (dir, mut disks) = filled("ab").await;
    for names in ["a", "b", "ab"] {
        assert!(disks.stats().objects > 0);
        std::fs::remove_file(dir.path().join("witness")).expect("removed");
        disks = reopen(disks, dir.path(), names).await;
    }
    assert_eq!(objects(&disks), [0, 0]);
}

#[tokio::test]
async fn the_objects_of_another_cache_are_neither_served_nor_erased_unasked() {
    let (dir, disks) = filled("a").await;
    let (other_dir, other) = filled("a").await;
    other.close().await.expect("closed");
    drop(other);
    std::fs::rename(other_dir.path().join("a"), dir.path().join("b")).expect("moved");
    let refused = disks.add(builder(dir.path(), 'b')).await;
    assert!(matches!(refused, Err(CacheError::OtherCache { .. })), "{refused:?}");
    disks.close().await.expect("closed");
    drop(disks);
    std::fs::copy(dir.path().join("a"), dir.path().join("c")).expect("copied");
    for names in ["ab", "ac"] {
        let refused = try_open(dir.path(), names).await;
        assert!(matches!(refused, Err(CacheError::OtherCache { .. })), "{names}");
    }
    let disks = open(dir.path(), "a").await;
    disks.add(builder(dir.path(), 'b').format(true)).await.expect("added");
    assert_eq!(objects(&disks), [60, 0]);
}

/// Two filled disks, and the device of the second.
async fn with_faulty_disk() -> (TempDir, Disks, Arc<FaultyDevice>) {
    let (dir, disks) = filled("ab").await;
    disks.close().await.expect("closed");
    drop(disks);
    let sound = DiskSlot::new(builder(dir.path(), 'a').open().await.expect("opens"), 0);
    let (cache, device) = RawDiskCache::on_faulty_device(builder(dir.path(), 'b')).expect("opens");
    let roster = super::roster::Roster::read(&cache).expect("read").expect("a roster");
    let disks = Disks::new(sound, roster, Arc::default(), None, rank, super::DiskPolicy::default());
    disks.join(DiskSlot::new(cache, 1));
    (dir, disks, device)
}

#[tokio::test]
async fn a_disk_that_flushes_but_does_not_read_is_given_up() {
    let (_dir, disks, device) = with_faulty_disk().await;
    device.fail_reads(0..u64::MAX);
    for slot in disks.active_slots() {
        slot.catalog().counters.io_errors.add(1);
    }
    // A check at which the sound disk stalls starts the count again.
    for _ in 0..3 * MAX_FAILED_CHECKS {
        disks.check().await;
    }
    assert_eq!(disks.active_caches().count(), 1);
    assert!(disks.reports(Duration::MAX)[1].fault.is_some());
}

#[tokio::test]
async fn a_disk_that_keeps_failing_is_given_up_and_emptied_when_it_returns() {
    let (dir, disks, device) = with_faulty_disk().await;
    let share = objects(&disks)[0];
    device.fail_writes(0..u64::MAX);
    assert!(disks.purge(Purge::Prefix("other/".into())).await.is_err());
    for _ in 0..MAX_FAILED_CHECKS {
        assert_eq!(disks.active_caches().count(), 2);
        disks.check().await;
    }
    assert_eq!((disks.active_caches().count(), count(&disks, 1).await), (1, share));
    assert!(disks.reports(Duration::MAX)[1].fault.is_some());
    disks.purge(Purge::All).await.expect("purged");
    for key in &keys()[..30] {
        put(&disks, key, 2).await;
    }
    device.fail_writes(0..0);
    drop(device);
    let disks = reopen(disks, dir.path(), "ba").await;
    assert_eq!((count(&disks, 1).await, count(&disks, 2).await), (0, 30));
}

#[tokio::test]
async fn a_spare_is_not_listed_and_never_outlasts_its_version() {
    let (dir, disks) = filled("abc").await;
    for key in keys() {
        assert!(disks.lacks_spare(&key));
        disks.add_spare(&key).await.expect("copied");
        assert!(!disks.lacks_spare(&key));
    }
    assert_eq!(disks.stats().objects, 120);
    let mut listed = Vec::new();
    let mut cursor = 0;
    loop {
        let mut walk = disks.walk_prefix("k/", cursor).await;
        let Some(meta) = walk.next().await else { break };
        listed.push(meta.expect("read").key);
        cursor = walk.cursor();
    }
    listed.sort();
    assert_eq!(listed, keys());
    let mut measured = 0;
    assert!(disks.measure(&["k/".to_owned()], |_| false, |_, _, _| measured += 1));
    assert_eq!(measured, 60);
    assert_eq!(disks.purge(Purge::Prefix("k/0".into())).await.expect("purged").objects, 10);
    let disks = reopen(disks, dir.path(), "bc").await;
    assert_eq!(count(&disks, 1).await, 50);
    for key in &keys()[10..] {
        // The spare is gone before the first byte of a new version, and none is made meanwhile.
        let writer = disks.writer_up_to(9, key, None, StoreOptions::default()).await;
        disks.add_spare(key).await.expect("refused quietly");
        assert_eq!((disks.holder_mask(key).count_ones(), version(&disks, key).await), (1, Some(1)));
        drop(writer);
    }
}

#[derive(Debug, Default)]
struct Heard(Mutex<Vec<Purge>>);

impl Observer for Heard {
    fn stored(&self, _key: &str, _meta: &ObjectMeta) {}
    fn removed(&self, _key: &str, _why: Removal) {}
    fn purged(&self, what: &Purge) {
        self.0.lock().push(what.clone());
    }
}

#[tokio::test]
async fn a_purge_is_reported_once() {
    let dir = tempfile::tempdir().expect("a folder");
    let heard = Arc::new(Heard::default());
    let builders = "abc".chars().map(|name| builder(dir.path(), name).observer(heard.clone()));
    let opened = Disks::open(builders.collect(), dir.path().join("witness"), rank).await;
    let (disks, _) = opened.expect("opens");
    put(&disks, "k", 1).await;
    disks.add_spare("k").await.expect("copied");
    let purges =
        [Purge::Key("k".into()), Purge::Key("k".into()), Purge::Tag("t".into()), Purge::All];
    for what in &purges {
        disks.purge(what.clone()).await.expect("purged");
    }
    assert_eq!(*heard.0.lock(), purges);
    assert!(!disks.remove_if("k", Expect::Any).await.expect("answered"));
}

#[tokio::test]
async fn a_keep_may_be_larger_than_each_disk_and_one_that_is_refused_changes_nothing() {
    let dir = tempfile::tempdir().expect("a folder");
    let disks = open(dir.path(), "abc").await;
    disks.keep(keep_of("large", 18 << 20)).await.expect("kept");
    assert!(disks.is_kept("large#1") && disks.kept_bytes() > 17 << 20);
    disks.release("large").await.expect("released");
    let last = disks.active_caches().last().expect("a disk");
    last.keep(keep_of("own", last.keep_limit() / 4 * 3)).await.expect("kept");
    let refused = disks.keep(keep_of("large", disks.keep_limit() - disks.kept_bytes() + 1)).await;
    assert!(matches!(refused, Err(CacheError::KeepTooLarge { .. })), "{refused:?}");
    assert_eq!(disks.keep_names(), ["own"]);
}

#[tokio::test]
async fn a_change_that_fails_releases_no_keep_that_could_not_be_read() {
    let dir = tempfile::tempdir().expect("a folder");
    let [(first, unreadable), (second, unwritable)] = ['a', 'b'].map(|name| {
        let builder = builder(dir.path(), name).io(IoMode::Portable);
        RawDiskCache::on_faulty_device(builder).expect("opens")
    });
    let roster = super::roster::Roster::default();
    let policy = super::DiskPolicy::default();
    let disks = Disks::new(DiskSlot::new(first, 0), roster, Arc::default(), None, rank, policy);
    disks.join(DiskSlot::new(second, 1));
    disks.keep(keep_of("kept", 0)).await.expect("kept");
    unreadable.fail_reads(0..u64::MAX);
    unwritable.fail_writes(0..u64::MAX);
    assert!(disks.amend_keep(Keep { note: "changed".into(), ..keep_of("kept", 0) }).await.is_err());
    assert!(disks.active_caches().all(|disk| disk.kept_until("kept").is_some()));
}

#[tokio::test]
async fn any_disk_may_take_all_frames_and_together_they_take_no_more() {
    let dir = tempfile::tempdir().expect("a folder");
    let disks = open(dir.path(), "ab").await;
    disks.set_memory(Some(8 << 20));
    disks.add(builder(dir.path(), 'c')).await.expect("added");
    for disk in disks.active_caches() {
        for key in 0..8 {
            disk.store(&key.to_string(), vec![key; 1 << 20].into()).await.expect("stored");
        }
        let memory = disk.memory_stats();
        assert_eq!((memory.limit, disks.memory_stats().limit), (8 << 20, 8 << 20));
        assert!((4 << 20..=8 << 20).contains(&memory.resident), "{memory:?}");
    }
}

fn keep_of(name: &str, bytes: u64) -> Keep {
    let stems = vec![KeepStem { stem: name.to_owned(), bytes }];
    Keep { name: name.to_owned(), until_ms: Keep::FOREVER, stems, note: Bytes::new() }
}

async fn all_kept(names: &str) -> TempDir {
    let (dir, disks) = filled(names).await;
    let stems = keys().into_iter().map(|stem| KeepStem { stem, bytes: 0 }).collect();
    disks.keep(Keep { stems, ..keep_of("all", 0) }).await.expect("kept");
    disks.close().await.expect("closed");
    dir
}

#[tokio::test]
async fn a_start_that_cannot_know_the_keeps_is_refused_and_costs_nothing() {
    let dir = all_kept("ab").await;
    open(dir.path(), "a").await.close().await.expect("closed");
    for names in ["xy", "b", "by"] {
        let refused = try_open(dir.path(), names).await;
        assert!(matches!(refused, Err(CacheError::KeepsAtStake { .. })), "{names}");
    }
    assert!(!dir.path().join("x").exists());
    // The advice for disks that are gone for good. The other one returns after all.
    std::fs::remove_file(dir.path().join("witness")).expect("removed");
    let disks = reopen(open(dir.path(), "b").await, dir.path(), "ab").await;
    assert_eq!(count(&disks, 1).await, 60);
}

#[tokio::test]
async fn a_new_disk_alone_vouches_for_the_kept_objects_of_the_others() {
    let dir = all_kept("a").await;
    let mut disks = open(dir.path(), "ab").await;
    for names in ["b", "ab"] {
        disks = reopen(disks, dir.path(), names).await;
    }
    assert_eq!(count(&disks, 1).await, 60);
}

#[tokio::test]
async fn formatting_spares_the_disk_with_keeps_wherever_it_is_named() {
    let dir = all_kept("a").await;
    let (other_dir, other) = filled("a").await;
    other.close().await.expect("closed");
    drop(other);
    std::fs::rename(other_dir.path().join("a"), dir.path().join("b")).expect("moved");
    let builders = "ba".chars().map(|name| builder(dir.path(), name).format(true)).collect();
    let (disks, _) = Disks::open(builders, dir.path().join("new"), rank).await.expect("opens");
    assert_eq!(objects(&disks), [0, 60]);
}

#[tokio::test]
async fn kept_bytes_are_charged_to_their_disk_and_further_ones_go_where_there_is_room() {
    const SLICE: u64 = 256 << 10;
    let dir = tempfile::tempdir().expect("a folder");
    let disks = open(dir.path(), "a").await;
    let slices = disks.keep_limit() / 10 * 8 / SLICE;
    let warm = async |name: &str| {
        disks.keep(keep_of(name, slices * SLICE)).await.expect("kept");
        for slice in 0..slices {
            let key = format!("{name}#{slice}");
            let options = StoreOptions::default();
            let mut writer =
                disks.writer_up_to(SLICE, &key, Some(SLICE), options).await.expect("begun");
            writer.write(&vec![7; 256 << 10]).await.expect("written");
            writer.finish(None).await.expect("stored");
        }
    };
    warm("old").await;
    disks.add(builder(dir.path(), 'b')).await.expect("added");
    disks.amend_keep(keep_of("old", slices * SLICE)).await.expect("kept");
    let claims: Vec<_> = disks.active_slots().map(|slot| slot.claim_for("old")).collect();
    assert_eq!(claims, [slices * SLICE, 0]);
    warm("new").await;
    assert_eq!(objects(&disks), [slices, slices]);
    assert!(disks.keep(keep_of("more", slices * SLICE)).await.is_err());
    let disks = reopen(disks, dir.path(), "a").await;
    disks.amend_keep(keep_of("new", slices * SLICE)).await.expect("a purge can still edit it");
}

#[tokio::test]
async fn a_new_disk_does_not_decide_between_two_that_have_run_without_each_other() {
    let dir = all_kept("ab").await;
    let disks = open(dir.path(), "a").await;
    disks.keep(keep_of("later", 0)).await.expect("kept");
    std::fs::remove_file(dir.path().join("witness")).expect("removed");
    reopen(disks, dir.path(), "bc").await.close().await.expect("closed");
    let refused = try_open(dir.path(), "abc").await;
    assert!(matches!(refused, Err(CacheError::KeepsAtStake { .. })));
}

#[tokio::test]
async fn a_damaged_witness_stops_the_start_until_it_is_deleted() {
    let dir = all_kept("ab").await;
    let witness = dir.path().join("witness");
    let mut bytes = std::fs::read(&witness).expect("read");
    *bytes.last_mut().expect("a byte") ^= 1;
    std::fs::write(&witness, bytes).expect("written");
    for names in ["x", "b"] {
        let refused = try_open(dir.path(), names).await;
        assert!(refused.is_err_and(|error| error.to_string().contains("is damaged")), "{names}");
    }
    assert!(!dir.path().join("x").exists());
    std::fs::remove_file(witness).expect("removed");
    assert_eq!(count(&open(dir.path(), "ab").await, 1).await, 60);
}
