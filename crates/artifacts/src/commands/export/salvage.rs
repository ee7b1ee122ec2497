//! Describes versions by their stored files alone, so that they can be exported after the ledger was lost.
use std::cmp::Reverse;
use std::collections::HashSet;
use std::sync::Arc;

use straightway_ledger::{ItemId, Ledger};
use straightway_mirrors::HubRequest;
use straightway_mirrors::record::{ArtifactRecord, RecordKind, own_commit};

use crate::inventory::Artifact;
use crate::ledger::DAMAGED_LEDGER;

pub(super) const LOST_RECORDS_WARNING: &str = "the ledger is lost, and with it the tags and descriptions of imported versions. The bundle has such images \
    by digest and such npm packages without their page, and gives main to the last stored commit of a model; check that after the import, \
    and use straightway tag";

/// Marks the versions that the keep [`DAMAGED_LEDGER`] protects as kept, and stands in for their records. Returns warnings.
pub(super) fn describe(ledger: &Ledger, artifacts: &mut [Artifact]) -> Vec<String> {
    let Some(keep) = ledger.item(&ItemId::Paths(DAMAGED_LEDGER.into())) else { return Vec::new() };
    let stems: HashSet<&str> = keep.files().map(|file| &*file.key).collect();
    let repository =
        |artifact: &Artifact| (artifact.route.name().clone(), artifact.name.repository.clone());
    let mut with_main: HashSet<_> =
        artifacts.iter().filter(|artifact| artifact.is_default()).map(repository).collect();
    let mut warnings = Vec::new();
    artifacts.sort_by_key(|artifact| Reverse(artifact.stored_ms));
    for artifact in artifacts.iter_mut().filter(|artifact| artifact.records.is_empty()) {
        if !artifact.files.iter().any(|file| file.stem().is_some_and(|stem| stems.contains(stem))) {
            continue;
        }
        for file in &mut artifact.files {
            file.is_kept = true;
        }
        if !artifact.name.kind.is_hub() || artifact.is_listed {
            continue;
        }
        artifact.is_listed = true;
        if with_main.insert(repository(artifact)) {
            artifact.pointers.push(HubRequest::MAIN.to_owned());
        }
        match own_record(artifact) {
            Some(record) => artifact.records = Arc::new(vec![record]),
            None => warnings.push(format!(
                "{} has lost the list of its files, so it is exported with those that are stored, and not as an own model",
                artifact.versioned_name()
            )),
        }
    }
    warnings
}

/// Recognises an own model by its commit, which also proves that the names of all its files are known.
fn own_record(model: &Artifact) -> Option<ArtifactRecord> {
    let commit = own_commit(
        model.files.iter().filter_map(|file| Some((&*file.name, file.digest.as_ref()?))),
    );
    let record =
        ArtifactRecord::new(RecordKind::HuggingFace, model.name.repository.clone(), commit);
    model.has_version(Some(&record.version)).then_some(ArtifactRecord { is_own: true, ..record })
}
