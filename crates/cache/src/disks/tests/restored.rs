//! Sets in which some or all disks are put back from a backup.
use std::fs;
use std::panic::AssertUnwindSafe;
use std::path::Path;

use futures_util::FutureExt as _;
use tempfile::TempDir;

use super::{all_kept, builder, count, filled, keep_of, keys, open, put, rank, try_open, version};
use crate::{CacheError, DiskPolicy, Disks, Keep, Purge};

fn back_up(dir: &Path, names: &str) {
    for name in names.chars().map(String::from) {
        fs::copy(dir.join(&name), dir.join(format!("{name}.backup"))).expect("copied");
    }
}

fn restore(dir: &Path, names: &str) {
    for name in names.chars().map(String::from) {
        fs::copy(dir.join(format!("{name}.backup")), dir.join(name)).expect("copied");
    }
}

/// Three disks with kept objects. Only their backups have the keep `earlier` and the objects below `purged/`.
async fn changed_since_backup() -> TempDir {
    let dir = all_kept("abc").await;
    let disks = open(dir.path(), "abc").await;
    disks.keep(keep_of("earlier", 0)).await.expect("kept");
    for key in keys() {
        put(&disks, &format!("purged/{key}"), 1).await;
    }
    disks.flush().await.expect("flushed");
    back_up(dir.path(), "abc");
    disks.release("earlier").await.expect("released");
    disks.keep(keep_of("later", 0)).await.expect("kept");
    disks.purge(Purge::Prefix("purged/".into())).await.expect("purged");
    disks.close().await.expect("closed");
    dir
}

async fn assert_current(disks: &Disks) {
    assert_eq!(disks.keep_names(), ["all", "later"]);
    assert_eq!(count(disks, 1).await, 60);
    assert!((1..60).contains(&count_purged(disks).await));
}

async fn count_purged(disks: &Disks) -> u64 {
    let mut count = 0;
    for key in keys() {
        count += u64::from(version(disks, &format!("purged/{key}")).await.is_some());
    }
    count
}

async fn open_with(dir: &Path, names: &str, policy: DiskPolicy) -> Disks {
    let builders = names.chars().map(|name| builder(dir, name)).collect();
    Disks::open_with(builders, dir.join("witness"), rank, policy).await.expect("opens").0
}

#[tokio::test]
async fn restored_disks_retain_their_objects_and_get_the_newer_keeps() {
    for (restored, order) in [("a", "abc"), ("a", "cba"), ("bc", "bac")] {
        let dir = changed_since_backup().await;
        restore(dir.path(), restored);
        assert_current(&open(dir.path(), order).await).await;
    }
}

#[tokio::test]
async fn disks_that_are_restored_together_lose_nothing() {
    let dir = changed_since_backup().await;
    restore(dir.path(), "abc");
    let disks = open(dir.path(), "abc").await;
    assert_eq!(disks.keep_names(), ["all", "earlier"]);
    assert_eq!(count_purged(&disks).await, 60);
}

#[tokio::test]
async fn an_interrupted_start_with_two_restored_disks_is_repeated() {
    let dir = changed_since_backup().await;
    restore(dir.path(), "ab");
    let policy =
        DiskPolicy { spared_if_restored: |_, _| panic!("interrupted"), ..DiskPolicy::default() };
    let start = AssertUnwindSafe(open_with(dir.path(), "abc", policy));
    assert!(start.catch_unwind().await.is_err());
    assert_current(&open(dir.path(), "abc").await).await;
}

#[tokio::test]
async fn a_backup_is_refused_beside_its_original_and_without_the_newer_disks() {
    let dir = changed_since_backup().await;
    fs::rename(dir.path().join("a"), dir.path().join("d")).expect("moved");
    restore(dir.path(), "a");
    for names in ["abcd", "a", "ax"] {
        let refused = try_open(dir.path(), names).await;
        assert!(matches!(refused, Err(CacheError::KeepsAtStake { .. })), "{names}");
    }
    assert_current(&open(dir.path(), "abc").await).await;
}

#[tokio::test]
async fn a_sequence_number_outdates_a_disk_only_once_it_is_confirmed() {
    let policy = DiskPolicy {
        sequence_keeps: || ["first", "second"].map(String::from),
        sequence_of: |keep| keep.note.first().copied().map(u64::from),
        ..DiskPolicy::default()
    };
    let numbered = |name, number: u8| Keep { note: vec![number].into(), ..keep_of(name, 0) };
    let (dir, mut disks) = filled("ab").await;
    for name in ["first", "second"] {
        disks.keep(numbered(name, 1)).await.expect("kept");
    }
    for (names, number, is_outdated) in
        [(&["first"][..], 5, false), (&["first", "second"], 6, true)]
    {
        disks.keep(keep_of("released", 0)).await.expect("kept");
        disks.first().release("released").await.expect("released");
        for name in names {
            disks.first().keep(numbered(name, number)).await.expect("kept");
        }
        disks.close().await.expect("closed");
        drop(disks);
        disks = open_with(dir.path(), "ab", policy).await;
        assert_eq!(disks.is_kept("released"), !is_outdated);
        assert_eq!(count(&disks, 1).await, 60);
    }
}
