//! What the scrubber, `verify` and `fsck` learn about damage to the stored ledger.
use std::path::Path;
use std::sync::Arc;

use straightway_cache::{CacheError, FsckProgress, FsckReport, Keep, fsck_with_keeps};

use super::found::{LoadedKeeps, has_lost_own_names, is_salvaged};
use super::service::{SiteLedger, run_detached};
use crate::error::KeepError;

/// What health and the commands say once no copy of the ledger is left.
pub const LOST_LEDGER_ADVICE: &str = "both copies of the ledger are damaged, so the node does not know its keeps and own models; all their files stay protected. \
    Restore the cache file, or save them with straightway export --kept --partial -o FILE, and import that with --keep. \
    Then release the rest with DELETE /api/keeps?name=damaged-ledger";

/// The stem by which a member is asked to read its ledger back. An earlier release finds no object under it.
pub(crate) const LEDGER_STEM: &str = "\u{1}ledger";

/// Checks a cache file, and the ledger in it. Blocks.
///
/// # Errors
/// Those of [`straightway_cache::fsck`].
pub fn fsck(path: &Path, progress: impl FnMut(FsckProgress)) -> Result<FsckReport, CacheError> {
    let (mut report, records) = fsck_with_keeps(path, progress)?;
    report.metadata_damage.extend(describe_damage(records));
    Ok(report)
}

fn describe_damage(records: Vec<Option<Keep>>) -> Option<String> {
    let count = records.iter().filter(|record| record.is_none()).count();
    let mut keeps = LoadedKeeps::default();
    records.into_iter().flatten().for_each(|keep| keeps.add(keep));
    match keeps.rebuild_ledger().map(|loaded| loaded.ledger) {
        Err(error) => Some(error.to_string()),
        Ok(ledger) if is_salvaged(&ledger) || count > 2 && ledger.last_change_number() == 0 => {
            Some(format!(
                "{LOST_LEDGER_ADVICE}. None of that is needed if another disk or member has the ledger"
            ))
        }
        Ok(_) if count > 0 => Some(format!(
            "the ledger is readable, despite damage to {count} of its records; start the node, which writes them again"
        )),
        Ok(_) => None,
    }
}

impl SiteLedger {
    /// Whether the site may have own versions that this copy of the ledger lacks.
    pub(crate) fn may_lack_own_names(&self) -> bool {
        self.is_behind() || self.expected.may_miss_any() || has_lost_own_names(&self.read())
    }

    /// Reads this node's copies back, and writes damaged ones again. Returns the number of their records. Cancel-safe.
    pub(crate) async fn mend(self: &Arc<Self>) -> Result<usize, KeepError> {
        let ledger = self.clone();
        run_detached(async move { Box::pin(ledger.copy.mend()).await }).await
    }

    /// Whether the keep `damaged-ledger` stands in for a lost ledger.
    pub(crate) fn is_lost(&self) -> bool {
        is_salvaged(&self.read())
    }
}
