//! [`ArtifactReader`]: builds the records (file lists and metadata) of stored artifacts, for the ledger or for a bundle.
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use straightway_mirrors::bundle::{BundleBlob, LayoutPart, LayoutWriter};
use straightway_mirrors::record::{ArtifactRecord, RecordedFile, StoredPage, choose_pages};
use straightway_mirrors::{Algorithm, Digest, Family, ReleaseRow};
use straightway_proxy::transfer::{
    EntrySelector, FoundBody, HolderCall, TransferError, TransferMirror, collect,
};
use tokio::task::spawn_blocking;

use super::readers::note_stored;
use crate::image::layout::add_image;
use crate::keep::StoredFiles;
use crate::package::pages::{read_excerpt, read_if_all_anonymous};
use crate::package::rows::FoundRows;
use crate::stored::pieces::PieceWriter;
use crate::stored::reader::StoredReader;
use crate::stored::source_file::{BlobSources, FileReading, SourceFile};
use crate::stored::{Artifact, ArtifactFile, MissingReason};

/// Maximum total size of the metadata pages that are read for one version.
const MAX_PAGE_BYTES: u64 = 96 << 20;
/// Maximum number of stored variants that are read for one metadata page.
const MAX_PAGES: usize = 8;
/// Maximum number of files that are read at once.
pub(super) const MAX_OPEN_FILES: usize = 8;

/// Reads stored files and metadata documents, regardless of whose credentials fetched them.
pub(crate) struct ArtifactReader {
    stored: StoredReader,
    rows: FoundRows,
    /// Whether verified files are hashed too.
    pub(super) hashes_all: bool,
    pub(super) hashed_bytes: AtomicU64,
}

/// The part of a bundle that describes one version, and the sources of its blobs.
pub(crate) struct DescribedArtifact {
    pub(super) part: LayoutPart,
    pub(super) sources: BlobSources,
}

impl ArtifactReader {
    pub(crate) fn new(stored: StoredReader) -> Self {
        let rows = FoundRows::default();
        Self { stored, rows, hashes_all: false, hashed_bytes: AtomicU64::new(0) }
    }

    /// Like [`Self::new`], with rows that replace those of the earlier records.
    pub(crate) fn with_rows(stored: StoredReader, rows: FoundRows) -> Self {
        Self { rows, ..Self::new(stored) }
    }

    /// Builds the records that describe a stored version. For an image, these are the same records that importing the image would produce.
    pub(crate) async fn build_records(
        &self,
        artifact: &Artifact,
    ) -> Result<Vec<ArtifactRecord>, TransferError> {
        let (site, record) = self.stored.begin_record(artifact)?;
        match record.kind.family() {
            Family::Hub | Family::Package(_) => {
                Ok(self.build_file_records(&site, record, artifact, false).await?.0)
            }
            Family::Image => {
                let mut layout = LayoutWriter::default();
                add_image(&self.stored.holders, &site, &record, artifact, &mut layout).await?;
                Ok(layout.finish()?.artifacts)
            }
        }
    }

    /// Notes in a record of `artifact` who can read it at this site.
    pub(crate) async fn note_readers(
        &self,
        stored_files: &StoredFiles,
        artifact: &Artifact,
        record: &mut ArtifactRecord,
    ) -> Result<(), TransferError> {
        let (site, _) = self.stored.begin_record(artifact)?;
        Box::pin(note_stored((stored_files, &self.stored.holders), &site, artifact, record)).await
    }

    /// Builds the part of a bundle that describes a version.
    pub(super) async fn build_part(
        &self,
        artifact: &Artifact,
    ) -> Result<DescribedArtifact, TransferError> {
        let mut layout = LayoutWriter::default();
        let (site, mut record) = self.stored.begin_record(artifact)?;
        record.tags.extend(artifact.fallback_for.iter().cloned());
        record.locks.clone_from(&artifact.locks);
        record.add_aliases(artifact.aliases.iter().cloned());
        let (records, sources) = match record.kind.family() {
            Family::Hub | Family::Package(_) => {
                let described = self.build_file_records(&site, record, artifact, true).await?;
                // Of a version with builds, a client may have pulled only the metadata.
                let has_builds = artifact
                    .name
                    .kind
                    .family()
                    .package()
                    .is_some_and(|kind| kind.builds().is_some());
                if described.0.is_empty() && !has_builds {
                    return Err(TransferError::Undescribed);
                }
                described
            }
            Family::Image => (
                Vec::new(),
                add_image(&self.stored.holders, &site, &record, artifact, &mut layout).await?,
            ),
        };
        let usual_path = artifact.name.kind.about().path;
        let encode = move || {
            for mut record in records {
                record.mirror.take_if(|path| path == usual_path);
                layout.add_artifact(record)?;
            }
            layout.into_part()
        };
        let part = spawn_blocking(encode).await.map_err(|_| TransferError::Interrupted)??;
        Ok(DescribedArtifact { part, sources })
    }

    /// Builds the records (file lists and metadata) of a model or package. With `include_blobs`, also returns each stored file as a
    /// bundle blob, and computes its SHA-256 if necessary.
    async fn build_file_records(
        &self,
        site: &Arc<TransferMirror>,
        record: ArtifactRecord,
        artifact: &Artifact,
        include_blobs: bool,
    ) -> Result<(Vec<ArtifactRecord>, BlobSources), TransferError> {
        let rules = record.kind.rules();
        let is_package = record.kind.family().is_package();
        // A package's record lists only stored files. A model's record also lists missing files.
        let listed: Vec<_> =
            artifact.files.iter().filter(|file| file.missing.is_none() || !is_package).collect();
        let describing = stream::iter(0..listed.len()).map(|index| {
            let file = listed[index];
            let algorithm = rules.algorithm(file.digest.as_ref().map(Digest::algorithm));
            self.describe_file(site, file, algorithm, include_blobs)
        });
        let described: Vec<_> = describing.buffered(MAX_OPEN_FILES).try_collect().await?;
        let mut files = Vec::new();
        let mut sources = BlobSources::new();
        for (file, (recorded_file, source)) in listed.into_iter().zip(described) {
            sources.extend(recorded_file.blob.clone().zip(source));
            files.push((file.path.clone(), recorded_file));
        }
        let has_pages = record.kind.family().plain_files().is_none();
        let pages = if has_pages { self.read_pages(site, artifact).await? } else { Vec::new() };
        let earlier_records = artifact.records.clone();
        let withdrawn_files = artifact.withdrawn_files.clone();
        let describe = move || {
            let stored_names: BTreeSet<_> = if withdrawn_files.is_empty() {
                BTreeSet::new()
            } else {
                files.iter().map(|(_, file)| file.name.clone()).collect()
            };
            let pages = choose_pages(&record, &files, pages);
            let mut records = rules.describe(record, files, &pages, &earlier_records);
            records.iter_mut().for_each(ArtifactRecord::clear_site_notes);
            for file in records.iter_mut().flat_map(|record| &mut record.files) {
                // A record may give the only file of a version its usual name.
                let is_renamed = !stored_names.contains(&file.name);
                file.is_withdrawn = withdrawn_files.contains(&file.name)
                    || is_renamed && !withdrawn_files.is_empty();
            }
            records
        };
        let mut records = spawn_blocking(describe).await.map_err(|_| TransferError::Interrupted)?;
        for record in &mut records {
            self.rows.add_to(artifact, record);
        }
        Ok((records, sources))
    }

    /// Reads the stored variants of a version's metadata: index pages, file lists and descriptions.
    async fn read_pages(
        &self,
        site: &TransferMirror,
        artifact: &Artifact,
    ) -> Result<Vec<StoredPage>, TransferError> {
        let paths: BTreeSet<_> =
            artifact.documents.iter().map(|document| document.path.clone()).collect();
        if artifact.name.kind.family().is_package()
            && let Some(pages) =
                read_if_all_anonymous(&self.stored.holders, site, artifact, &paths, MAX_PAGE_BYTES)
                    .await
        {
            return Ok(pages);
        }
        let mut pages = Vec::new();
        let mut remaining_bytes = MAX_PAGE_BYTES;
        for path in paths {
            let request = site.request(&path, &EntrySelector::Any)?;
            for skip in 0..MAX_PAGES {
                let body = match self
                    .stored
                    .holders
                    .ask(&request, HolderCall::ReadAny { file: None, skip })
                    .await
                {
                    // Ignore the error for a model. The member that stores the page may be unreachable, and clients can download a model
                    // without its metadata pages.
                    Err(_) if artifact.name.kind.family() == Family::Hub => None,
                    body => body?,
                };
                if body.is_none() {
                    break;
                }
                let page = read_page(artifact, body, remaining_bytes).await.unwrap_or_default();
                remaining_bytes -= page.len() as u64;
                pages.push(StoredPage { path: path.clone(), bytes: page, is_anonymous: false });
            }
        }
        if pages.len() > 1 {
            self.mark_anonymous(site, artifact, &mut pages, remaining_bytes).await;
        }
        Ok(pages)
    }

    /// Sets `is_anonymous` on each metadata page that is available without credentials. If the cache has a public variant of a page that is
    /// missing from `pages`, appends that variant. At most `remaining_bytes` bytes are appended.
    ///
    /// A cache key does not reveal which credentials fetched the page, so each page is looked up again without credentials.
    async fn mark_anonymous(
        &self,
        site: &TransferMirror,
        artifact: &Artifact,
        pages: &mut Vec<StoredPage>,
        mut remaining_bytes: u64,
    ) {
        // A link reveals the host name by which the client has reached the node.
        let first_link = |page: &StoredPage| {
            let table = artifact.name.kind.family().index_reader(&page.path)?.read(&page.bytes)?;
            table.rows().find_map(ReleaseRow::link).filter(|link| link.contains("://"))
        };
        let locations: BTreeSet<_> =
            pages.iter().map(|page| (page.path.clone(), first_link(page))).collect();
        for (path, link) in locations {
            for request in site.anonymous_requests(&path, link.as_deref()) {
                let body = self
                    .stored
                    .holders
                    .ask(&request, HolderCall::Read)
                    .await
                    .inspect_err(|error| tracing::debug!(%error, "a public page cannot be read"))
                    .ok()
                    .flatten();
                let Some(bytes) = read_page(artifact, body, MAX_PAGE_BYTES).await else { continue };
                if let Some(matching_page) =
                    pages.iter_mut().find(|page| page.path == path && page.bytes == bytes)
                {
                    matching_page.is_anonymous = true;
                } else if let Some(rest) = remaining_bytes.checked_sub(bytes.len() as u64) {
                    remaining_bytes = rest;
                    pages.push(StoredPage { path: path.clone(), bytes, is_anonymous: true });
                }
            }
        }
    }

    /// Returns the record of a file with its digest by `algorithm`, and the source of its blob if it has one.
    async fn describe_file(
        &self,
        site: &Arc<TransferMirror>,
        file: &ArtifactFile,
        algorithm: Algorithm,
        include_blob: bool,
    ) -> Result<(RecordedFile, Option<SourceFile>), TransferError> {
        let record = |len, digest| RecordedFile::new(file.name.clone(), len, digest);
        let origin_digest = file.digest.clone().filter(|digest| digest.algorithm() == algorithm);
        if (file.missing.is_some() || !include_blob)
            && let Some((len, digest)) = file.len.zip(origin_digest.clone())
        {
            let is_omitted = file.missing == Some(MissingReason::NotChosen);
            return Ok((RecordedFile { is_omitted, ..record(len, digest) }, None));
        }
        let mut source = SourceFile::from_file(site, file);
        let (len, digests) = match origin_digest {
            Some(sha256) if algorithm == Algorithm::Sha256 => {
                let (len, _) = Box::pin(source.open(&self.stored.holders)).await?;
                (len, vec![sha256])
            }
            origin_digest => {
                let mut reading = self.read(&source, &[Algorithm::Sha256, algorithm], None).await?;
                source.checksum = reading.checksum;
                reading.digests.extend(origin_digest.filter(|digest| !digest.is_verifiable()));
                (reading.len, reading.digests)
            }
        };
        let digest_by = |algorithm| {
            let digest = digests.iter().find(|digest| digest.algorithm() == algorithm);
            digest.cloned().ok_or_else(|| source.unreadable_error())
        };
        let blob = Some(digest_by(Algorithm::Sha256)?.hex());
        Ok((RecordedFile { blob, ..record(len, digest_by(algorithm)?) }, Some(source)))
    }

    /// Reads a blob into `output`, and fails unless it has the right bytes.
    pub(super) async fn read_blob(
        &self,
        sources: &BlobSources,
        blob: &BundleBlob,
        output: Option<&mut PieceWriter>,
    ) -> Result<FileReading, TransferError> {
        let source = sources.get(&blob.hex);
        let source = source.ok_or_else(|| TransferError::Unreadable(blob.digest_text()))?;
        let unchecked_digest = blob.digest().filter(|_| source.checksum.is_none());
        let algorithm = unchecked_digest.as_ref().map(Digest::algorithm);
        let reading = self.read(source, algorithm.as_slice(), output).await?;
        let is_right = reading.len == blob.len
            && unchecked_digest.is_none_or(|digest| reading.digests.contains(&digest));
        if is_right { Ok(reading) } else { Err(source.unreadable_error()) }
    }

    async fn read(
        &self,
        source: &SourceFile,
        algorithms: &[Algorithm],
        output: Option<&mut PieceWriter>,
    ) -> Result<FileReading, TransferError> {
        let reading =
            Box::pin(source.read(&self.stored.holders, algorithms, self.hashes_all, output))
                .await?;
        self.hashed_bytes.fetch_add(reading.hashed_bytes, Ordering::Relaxed);
        Ok(reading)
    }
}

/// Reads a metadata page into at most `max_bytes`.
async fn read_page(
    artifact: &Artifact,
    body: Option<FoundBody>,
    max_bytes: u64,
) -> Option<Vec<u8>> {
    if artifact.name.kind.family().is_package() {
        read_excerpt(artifact, body, max_bytes).await
    } else {
        collect(body, max_bytes).await
    }
}
