//! Reads the stored pages that describe one version of a package.
use std::collections::BTreeSet;

use futures_util::TryStreamExt as _;
use straightway_mirrors::record::{PageEntry, PageExcerpt, StoredPage};
use straightway_proxy::transfer::{FoundBody, HolderCall, HolderClient, TransferMirror};

use crate::stored::Artifact;

/// Reads the pages of a package with one lookup each, if all have the keys of anonymous requests for the host of `site`, as after
/// `warm`. Returns `None` if other variants are stored, or if a page cannot be read.
pub(crate) async fn read_if_all_anonymous(
    holders: &HolderClient,
    site: &TransferMirror,
    artifact: &Artifact,
    paths: &BTreeSet<String>,
    max_bytes: u64,
) -> Option<Vec<StoredPage>> {
    let mut other_keys: BTreeSet<_> =
        artifact.documents.iter().map(|document| document.key.as_str()).collect();
    let mut lookups = Vec::new();
    for path in paths {
        let mut requests = site.anonymous_requests(path, None);
        // Pages are merged in order, so use that of `HolderCall::ReadAny`.
        requests.get_mut(1..)?.sort_by(|a, b| a.key().cmp(b.key()));
        requests.retain(|request| other_keys.remove(request.key()));
        lookups.extend(requests.into_iter().map(|request| (path, request)));
    }
    if !other_keys.is_empty() {
        return None;
    }
    let mut pages = Vec::<StoredPage>::new();
    let mut remaining_bytes = max_bytes;
    for (path, request) in lookups {
        let body = holders.ask(&request, HolderCall::Read).await.ok()?;
        let bytes = read_excerpt(artifact, body, remaining_bytes).await?;
        if !pages.iter().any(|page| page.path == *path && page.bytes == bytes) {
            remaining_bytes -= bytes.len() as u64;
            pages.push(StoredPage { path: path.clone(), bytes, is_anonymous: true });
        }
    }
    Some(pages)
}

/// Reads a package's page into at most `max_bytes`. The page is reduced to the entries of `artifact`, so it may have any length.
pub(crate) async fn read_excerpt(
    artifact: &Artifact,
    body: Option<FoundBody>,
    max_bytes: u64,
) -> Option<Vec<u8>> {
    let kind = artifact.name.kind.record_kind()?;
    let names: BTreeSet<_> =
        artifact.files.iter().map(|file| &file.name).chain(&artifact.revision).collect();
    let (mut unread_bytes, mut body) = body?;
    let mut excerpt = PageExcerpt::new(kind);
    // The first entry stays too, because its link shows the host name for which the page was stored.
    let mut is_first = true;
    let mut is_chosen =
        |entry: PageEntry<'_>| std::mem::take(&mut is_first) || names.contains(&entry.name);
    while let Some(bytes) = body.try_next().await.ok()? {
        excerpt.push(&bytes, &mut is_chosen);
        unread_bytes = unread_bytes.checked_sub(bytes.len() as u64)?;
        // Yielding wakes another thread, which costs more than reading a short page.
        if unread_bytes > 0 {
            tokio::task::yield_now().await;
        }
    }
    excerpt.finish(is_chosen).filter(|page| unread_bytes == 0 && page.len() as u64 <= max_bytes)
}
