//! Repairs kept files immediately, instead of waiting for the [background loop](mod@crate::keep::watch).
use std::collections::BTreeMap;

use straightway_ledger::File;

use crate::keep::members::split_into_batches;
use crate::keep::service::Keeps;
use crate::keep::stored::stored_parts;
use crate::keep::watch::refetch;

impl Keeps {
    /// Repairs kept files: refetches from the origin the files that no member has, and then restores missing replicas. `keeps` maps each
    /// keep's name to its files. Cancel-safe.
    pub(crate) async fn repair(&self, keeps: &BTreeMap<String, Vec<File>>) {
        self.detect_unreachable().await;
        let stems = keeps.values().flatten().flat_map(stored_parts).collect();
        refetch(self, stems, |_| true).await;
        self.wait_for_stores().await;
        let Some(replicas) = &self.replicas else { return };
        let names: Vec<_> = keeps.keys().cloned().collect();
        for names in split_into_batches(&names) {
            replicas.run_rounds(Some(names), None).await;
        }
    }
}
