//! A copy of the ledger whose writes fail for a while.
use std::path::Path;
use std::time::Duration;

use straightway_cache::{Disks, IoMode, Purge, RawDiskCache};
use straightway_ledger::ChangeStamp;
use straightway_proxy::ResponseStore;

use super::LedgerCopy;
use crate::ledger::history::purge_note;
use crate::ledger::store::{LedgerStore, StoredRecords};
use crate::storage::KeepStorage;

async fn storage_at(path: &Path) -> KeepStorage {
    let builder = RawDiskCache::builder(path).size(8 << 20).io(IoMode::Portable);
    let disks = Disks::from(builder.open().await.expect("a cache"));
    KeepStorage {
        watch: disks.watch().clone(),
        responses: ResponseStore::new(disks.clone()),
        disks,
        timeout: Duration::from_mins(1),
        checks_file: path.with_extension("checks"),
    }
}

#[tokio::test]
async fn purges_reach_the_history_once_after_failed_writes() {
    let folder = tempfile::tempdir().expect("a folder");
    let sound = Box::pin(storage_at(&folder.path().join("sound"))).await;
    let closed = Box::pin(storage_at(&folder.path().join("closed"))).await;
    closed.disks.close().await.expect("closed");
    let store_on = |storage| LedgerStore::new(storage, &StoredRecords::default(), false);
    let (copy, ..) = Box::pin(LedgerCopy::open(sound.clone(), false)).await.expect("a ledger");

    copy.write_lock().await.writer.store = store_on(closed);
    for _ in 0..2 {
        let note = Some(Box::new(purge_note(&Purge::All)));
        let recorded =
            Box::pin(copy.record_purge(ChangeStamp { note, ..ChangeStamp::default() })).await;
        assert!(recorded.is_err());
    }

    copy.write_lock().await.writer.store = store_on(sound.clone());
    for _ in 0..2 {
        Box::pin(copy.write_unrecorded_purges()).await.expect("written");
    }
    let (stored, ..) = Box::pin(LedgerCopy::open(sound, false)).await.expect("a ledger");
    assert_eq!(copy.read().history().entries().len(), 2);
    assert_eq!(stored.read().history().entries().len(), 2);
}
