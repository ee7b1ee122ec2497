//! Reads the stored ledger back from the disks, and writes it again from memory if a record is damaged.
use futures_util::future::try_join_all;
use straightway_cache::CacheError;

use super::{LedgerCopy, LedgerWriter};
use crate::error::KeepError;
use crate::ledger::store::StoredRecords;

const MAX_CONCURRENT_READS: usize = 8;

impl LedgerCopy {
    /// Returns the number of records that were damaged or missing, and are sound now. Not cancel-safe.
    pub(in crate::ledger) async fn mend(&self) -> Result<usize, KeepError> {
        let names = self.writer.read().await.record_names();
        let suspects = self.damaged_among(&names).await?;
        // Changes went on meanwhile, and may have replaced or released a record.
        let mut write_guard = self.write_lock().await;
        let mut names = write_guard.writer.record_names();
        names.retain(|name| suspects.contains(name));
        let damaged = self.damaged_among(&names).await?;
        if !damaged.is_empty() {
            tracing::warn!(
                records = damaged.len(),
                "the stored ledger is damaged, and is written again from memory; check the disk"
            );
            write_guard.writer.protection.mark_damaged(&damaged);
            write_guard.writer.store.forget_marker();
            write_guard.protect().await?;
        }
        if damaged.iter().any(|name| StoredRecords::is_record(name)) {
            let position = write_guard.stored_log_position();
            write_guard.store(position).await?;
        }
        drop(write_guard);
        self.storage.separate_twins().await?;
        Ok(damaged.len())
    }

    async fn damaged_among(&self, names: &[String]) -> Result<Vec<String>, CacheError> {
        let mut damaged = Vec::new();
        for batch in names.chunks(MAX_CONCURRENT_READS) {
            let reads: Vec<_> =
                batch.iter().map(|name| self.storage.has_sound_keep(name)).collect();
            let verdicts = try_join_all(reads).await?;
            for (name, is_sound) in batch.iter().zip(verdicts) {
                damaged.extend((!is_sound).then(|| name.clone()));
            }
        }
        Ok(damaged)
    }
}

impl LedgerWriter {
    fn record_names(&self) -> Vec<String> {
        [self.store.record_names(), self.protection.record_names()].concat()
    }
}
