//! Finds the kept files that this node owns and lacks.
use std::collections::{BTreeMap, BTreeSet, HashSet};

use parking_lot::Mutex;
use straightway_mirrors::ArtifactName;
use straightway_proxy::keep::StoredPart;
use tokio::sync::watch;

use super::messages::KeepLoss;
use super::record::{KeepRecord, KeptPath};
use super::table::KeepTable;

/// The results of the last surveys.
#[derive(Debug, Default)]
pub(super) struct KnownLosses {
    /// `None` until the first survey has ended.
    pub(super) own: watch::Sender<Option<Vec<KeepLoss>>>,
    pub(super) of_others: Mutex<Vec<KeepLoss>>,
    /// The keeps whose files the last repair could not fetch.
    pub(super) unfetched: Mutex<HashSet<String>>,
}

/// A path that lacks its response or its blob.
pub(super) struct LostPath<'a> {
    pub(super) stem: &'a str,
    pub(super) own: &'a KeptPath,
    /// Whether its blob is lost, and not what lies under its stem.
    pub(super) is_blob: bool,
}

/// How the cache differs from a record.
#[derive(Default)]
pub(super) struct KeepFindings<'a> {
    pub(super) lost: Vec<LostPath<'a>>,
    /// The stems whose responses have other tags by now.
    pub(super) tags: BTreeMap<String, BTreeSet<String>>,
}

impl KnownLosses {
    /// Those of all members together, by name.
    pub(super) fn all(&self) -> Vec<KeepLoss> {
        let mut all = BTreeMap::<String, KeepLoss>::new();
        for loss in self.own.borrow().iter().flatten().chain(&*self.of_others.lock()) {
            let sum = all.entry(loss.name.clone()).or_default();
            sum.files = sum.files.saturating_add(loss.files);
            sum.bytes = sum.bytes.saturating_add(loss.bytes);
            sum.is_unrouted |= loss.is_unrouted;
        }
        all.into_iter().map(|(name, sum)| KeepLoss { name, ..sum }).collect()
    }
}

/// Compares the stems that this node owns. `None`: the cache cannot tell now.
pub(super) async fn search<'a>(
    table: &KeepTable,

    record: &'a KeepRecord,
) -> Option<KeepFindings<'a>> {
    let mut findings = KeepFindings::default();
    for (stem, own) in &record.paths {
        for is_blob in [true, false] {
            let path = LostPath { stem, own, is_blob };
            let (stem, part) = path.wanted();
            if part == StoredPart::Nothing || table.owner(stem).is_some() {
                continue;
            }
            let content = table.storage.responses.content_of(stem).await?;
            if content.part < part {
                findings.lost.push(path);
            } else if !is_blob && content.tags != own.tags {
                findings.tags.insert(stem.to_owned(), content.tags);
            }
        }
        tokio::task::consume_budget().await;
    }
    if record.is_imported
        && let Ok(name) = record.name.parse::<ArtifactName>()
        && let Some(version) = &name.version
    {
        // An import does not bring back lists, branches and tags, because its record answers for them.
        let is_pointer = |path: &LostPath<'_>| {
            name.kind.has_blobs() && !path.stem.contains(version) && !path.stem.contains("/sha256:")
        };
        findings.lost.retain(|path| !path.own.is_document && !is_pointer(path));
    }
    Some(findings)
}

impl LostPath<'_> {
    /// The stem, and what has to lie under it.
    pub(super) fn wanted(&self) -> (&str, StoredPart) {
        match &self.own.blob {
            _ if !self.is_blob => (self.stem, self.own.stored),
            Some(blob) if self.own.has_blob => (blob, StoredPart::Body),
            _ => (self.stem, StoredPart::Nothing),
        }
    }
}
