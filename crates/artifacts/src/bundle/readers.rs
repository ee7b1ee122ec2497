//! Notes in a record who can read its files, and decides from those notes for whom a lost file is restored.
//!
//! A file is read through its *proof*: the name entry of a model's or image's file, or a package's file itself. A bundle has no proofs, and
//! a login's proof cannot be made again, so the notes are about the proof for clients without a login.
use std::collections::BTreeSet;

use futures_util::TryStreamExt as _;
use futures_util::future::try_join_all;
use straightway_ledger::{File, HoldOwner, Item};
use straightway_mirrors::record::{
    ArtifactRecord, Audience, FileReaders, PageEntry, PageExcerpt, RecordKind, RecordReason,
    RecordedFile,
};
use straightway_proxy::keep::{Completeness, KeepablePath};
use straightway_proxy::transfer::{
    EntrySelector, HolderCall, HolderClient, TransferError, TransferMirror,
};
use straightway_proxy::{ProxyRequest, Routes};

use super::store::MAX_CONCURRENT_CALLS;
use crate::keep::StoredFiles;
use crate::stored::Artifact;

/// Notes that an import opens the files which it brings to all clients of `site`.
pub(crate) async fn note_import(site: &TransferMirror, record: &mut ArtifactRecord) {
    record.import_routes.insert(site.route().key_path());
    for index in 0..record.files.len() {
        let file = &record.files[index];
        if file.blob.is_some()
            && let Ok(proof) = proof_at(site, record.kind, &record.path_of(file))
        {
            record.files[index].readers =
                FileReaders::new(TransferMirror::scope_of(&proof), Audience::All);
        }
        tokio::task::consume_budget().await;
    }
}

/// Notes what the caches have of `record` for the clients of `site` that send no login.
pub(super) async fn note_stored(
    (stored_files, holders): (&StoredFiles, &HolderClient),
    site: &TransferMirror,
    artifact: &Artifact,
    record: &mut ArtifactRecord,
) -> Result<(), TransferError> {
    if is_on_anonymous_page(holders, site, artifact, record).await {
        record.page_scopes.insert(site.route().key_scope());
    }
    for start in (0..record.files.len()).step_by(MAX_CONCURRENT_CALLS) {
        let batch = record.files[start..].iter().take(MAX_CONCURRENT_CALLS);
        let lookups: Vec<_> =
            batch.map(|file| find_readers(stored_files, holders, site, record, file)).collect();
        let found = try_join_all(lookups).await?;
        for (file, readers) in record.files[start..].iter_mut().zip(found) {
            file.readers = readers;
        }
        tokio::task::consume_budget().await;
    }
    Ok(())
}

/// Returns the audience with which the lost `proof` of a file may be stored. With [`Audience::Logins`], it would add readers.
pub(super) fn audience_to_restore(
    routes: &Routes,
    (site, proof): (&TransferMirror, &ProxyRequest),
    (item, record): (&Item, &ArtifactRecord),
    (entry, file): (&File, &RecordedFile),
    bundle: &HoldOwner,
) -> Audience {
    let route = site.route();
    let scope = TransferMirror::scope_of(proof);
    let former_scope = if scope.is_empty() { route.key_path() } else { String::new() };
    let was_open = file.readers.audience(&former_scope) == Audience::All
        || record.is_own
        || file.readers.is_unknown() && is_surely_imported(item, record, file, bundle);
    // On these terms the proxy has read the lost entry, whichever of the route's scopes it was in.
    let was_read = was_open
        && routes.owns_file(route, &entry.key, entry.host_and_path())
        && !record.is_imported_elsewhere(&route.key_path());
    if was_read { Audience::All } else { file.readers.audience(&scope) }
}

/// Builds the request for the proof of the file at `path`.
pub(super) fn proof_at(
    site: &TransferMirror,
    kind: RecordKind,
    path: &str,
) -> Result<ProxyRequest, TransferError> {
    let is_package = kind.family().is_package();
    site.request(path, &if is_package { EntrySelector::Any } else { EntrySelector::Name })
}

pub(crate) async fn has_proof(
    holders: &HolderClient,
    proof: &ProxyRequest,
) -> Result<bool, TransferError> {
    let check = HolderCall::Check { file: None, is_use: false };
    holders.is_stored_anywhere(holders.head_holder(proof, 0), proof, check).await
}

/// Whether a record without notes shows that an import has brought `file`. A login may have added other files to an imported version.
fn is_surely_imported(
    item: &Item,
    record: &ArtifactRecord,
    file: &RecordedFile,
    bundle: &HoldOwner,
) -> bool {
    let is_only_file =
        record.kind.family().is_package() && record.files.len() == 1 && item.records().count() == 1;
    is_only_file && item.reason() == RecordReason::Imported
        || file.blob.is_some() && item.holds().any(|hold| hold.owner == *bundle)
}

async fn find_readers(
    stored_files: &StoredFiles,
    holders: &HolderClient,
    site: &TransferMirror,
    record: &ArtifactRecord,
    file: &RecordedFile,
) -> Result<FileReaders, TransferError> {
    let route = site.route();
    let mut readers = FileReaders::default();
    if file.is_omitted {
        return Ok(readers);
    }
    for path in record.candidate_paths(file) {
        let Ok(proof) = proof_at(site, record.kind, &path) else { continue };
        let scope = TransferMirror::scope_of(&proof);
        if has_proof(holders, &proof).await? {
            let audience =
                if route.key_scope().is_empty() { Audience::All } else { Audience::Route };
            return Ok(FileReaders::new(scope, audience));
        }
        // A file that is lost for all clients retains its earlier note.
        let stem = KeepablePath::relative_to(route, &path).map(|path| path.stem());
        let content = stored_files.contents(stem.as_slice()).await.pop().unwrap_or_default();
        if content.is_reachable_by_url() && content.part > Completeness::Nothing {
            readers = FileReaders::new(scope, Audience::Logins);
        }
    }
    Ok(readers)
}

/// Whether a package's page that is stored for the clients without a login lists the version, or all of its files.
async fn is_on_anonymous_page(
    holders: &HolderClient,
    site: &TransferMirror,
    artifact: &Artifact,
    record: &ArtifactRecord,
) -> bool {
    let rules = record.kind.rules();
    let mut paths: BTreeSet<_> =
        artifact.documents.iter().map(|document| document.path.as_str()).collect();
    paths
        .retain(|path| rules.page(&record.repository, path).is_some_and(|page| page.lists(record)));
    let mut unlisted: BTreeSet<_> = record.files.iter().map(|file| file.name.as_str()).collect();
    let strike = |unlisted: &mut BTreeSet<&str>, entry: PageEntry<'_>| {
        unlisted.retain(|name| entry.name != *name && entry.name != record.version);
        false
    };
    for path in paths {
        for request in site.anonymous_requests(path, None) {
            let Ok(Some((_, mut page))) = holders.ask(&request, HolderCall::Read).await else {
                continue;
            };
            let mut excerpt = PageExcerpt::new(record.kind);
            while !unlisted.is_empty()
                && let Ok(Some(bytes)) = page.try_next().await
            {
                excerpt.push(&bytes, |entry| strike(&mut unlisted, entry));
                tokio::task::yield_now().await;
            }
            excerpt.finish(|entry| strike(&mut unlisted, entry));
            if unlisted.is_empty() {
                return true;
            }
        }
    }
    false
}
