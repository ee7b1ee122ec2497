//! Finds the kept files that this node owns and lacks.
use std::collections::{BTreeMap, BTreeSet, HashSet};

use parking_lot::Mutex;
use straightway_ledger::{File, FileParts, FileRole, ItemId, Text};
use straightway_mirrors::Preset;
use straightway_proxy::Routes;
use straightway_proxy::keep::{KeepablePath, StemContent, StoredPart};
use tokio::sync::watch;

use super::messages::KeepLoss;
use super::resolve::parts_under_key;
use super::service::Keeps;
use super::views::HeldItem;

/// The results of the last surveys.
#[derive(Debug, Default)]
pub(super) struct KnownLosses {
    /// `None` until the first survey has ended.
    pub(super) own: watch::Sender<Option<Vec<KeepLoss>>>,
    pub(super) of_others: Mutex<Vec<KeepLoss>>,
    /// The names of the keeps whose files the last repair could not fetch.
    pub(super) unfetched: Mutex<HashSet<Text>>,
}

/// What a command has seen stored of a file under one of its stems.
#[derive(Clone, Copy)]
pub(super) struct StoredStem<'a> {
    pub(super) file: &'a File,
    pub(super) stem: &'a Text,
    /// Whether that is its blob, and not its own key.
    pub(super) is_blob: bool,
}

/// How this node's cache differs from an item.
#[derive(Default)]
pub(super) struct KeepFindings<'a> {
    pub(super) lost: Vec<StoredStem<'a>>,
    /// The stems whose responses have other tags by now.
    pub(super) tags: BTreeMap<Text, BTreeSet<Text>>,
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

impl StoredStem<'_> {
    /// The parts that have to lie under the stem.
    pub(super) fn needed(&self) -> FileParts {
        if self.is_blob {
            FileParts { body: true, ..FileParts::default() }
        } else {
            FileParts { blob: false, ..self.file.stored }
        }
    }

    pub(super) fn is_in(&self, content: &StemContent) -> bool {
        self.needed().without(parts_under_key(content)).is_empty()
    }

    /// What a request has to bring back.
    pub(super) fn part(&self) -> StoredPart {
        if self.needed().body { StoredPart::Body } else { StoredPart::Name }
    }
}

/// Where clients ask for a file. `None`: no route leads to its key any more.
pub(super) fn place_of(routes: &Routes, file: &File) -> Option<KeepablePath> {
    let (host, path) = file.host_and_path();
    let at = |host, path| {
        KeepablePath::new(routes, host, path).filter(|place| place.stem() == *file.key)
    };
    at(host, path).or_else(|| {
        // The route may have another path by now.
        let moved = routes.resolve(&file.key, host)?;
        KeepablePath::new(routes, &moved.host, &moved.target)
            .filter(|place| place.stem() == *file.key)
    })
}

/// The stems of a file that can be lost.
pub(super) fn stored_parts(file: &File) -> impl Iterator<Item = StoredStem<'_>> {
    let blob = file.blob.as_ref().filter(|_| file.stored.blob).map(|stem| StoredStem {
        file,
        stem,
        is_blob: true,
    });
    let key = (file.stored.name || file.stored.body).then_some(StoredStem {
        file,
        stem: &file.key,
        is_blob: false,
    });
    blob.into_iter().chain(key)
}

/// Compares the stems that this node owns. `None`: the cache cannot tell now.
pub(super) async fn search<'a>(keeps: &Keeps, item: &'a HeldItem) -> Option<KeepFindings<'a>> {
    let mut findings = KeepFindings::default();
    for file in &item.files {
        for stored in stored_parts(file).filter(|stored| keeps.owns(stored.stem)) {
            let content = keeps.storage().responses.content_of(stored.stem).await?;
            if !stored.is_in(&content) {
                findings.lost.push(stored);
            } else if !stored.is_blob
                && !content
                    .tags
                    .iter()
                    .map(String::as_str)
                    .eq(file.purge_tags.iter().map(|tag| &**tag))
            {
                findings
                    .tags
                    .insert(file.key.clone(), content.tags.into_iter().map(Text::from).collect());
            }
        }
        tokio::task::consume_budget().await;
    }
    if let ItemId::Version(repository, version) = &item.id
        && item.is_imported
    {
        // An import does not bring back lists, branches and tags, because its record answers for them.
        let has_pointers = repository.mirror.preset().is_some_and(Preset::has_blobs);
        let is_pointer = |file: &File| {
            has_pointers && !file.key.contains(&**version) && !file.key.contains("/sha256:")
        };
        findings
            .lost
            .retain(|stored| stored.file.role != FileRole::Document && !is_pointer(stored.file));
    }
    Some(findings)
}

/// Those of the stems that all members together lack.
pub(super) async fn lost_everywhere<'a>(
    keeps: &Keeps,
    mut stems: Vec<StoredStem<'a>>,
) -> Vec<StoredStem<'a>> {
    let mut contents = keeps
        .contents(&stems.iter().map(|stored| stored.stem.to_string()).collect::<Vec<_>>())
        .await
        .into_iter();
    stems.retain(|stored| contents.next().is_none_or(|content| !stored.is_in(&content)));
    stems
}
