//! Repairs kept files immediately, instead of waiting for the [background loop](mod@crate::keep::watch).
use std::collections::BTreeMap;

use straightway_ledger::File;

use crate::keep::members::split_into_batches;
use crate::keep::service::Keeps;
use crate::keep::stored::stored_stems;
use crate::keep::watch::{RefetchCause, refetch};

impl Keeps {
    /// Repairs kept files: refetches from the origin the files that no member has, and then restores missing replicas. `files_by_keep` maps
    /// each keep's name to its files. Cancel-safe.
    pub(crate) async fn repair(&self, files_by_keep: &BTreeMap<String, Vec<File>>) {
        self.detect_unreachable().await;
        let stems = files_by_keep.values().flatten().flat_map(stored_stems).collect();
        refetch(self, stems, RefetchCause::Command).await;
        self.wait_for_writes().await;
        let Some(replicator) = &self.replicator else { return };
        let names: Vec<_> = files_by_keep.keys().cloned().collect();
        for names in split_into_batches(&names) {
            replicator.run_rounds(Some(names), None).await;
        }
    }
}
