//! [`ArtifactReader`]: builds the records (file lists and metadata) of stored artifacts, for the ledger or for a bundle.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use straightway_mirrors::bundle::{
    AbsentBlobs, BundleBlob, BundleError, ImageParts, LayoutPart, LayoutWriter, MAX_DOCUMENT_BYTES,
};
use straightway_mirrors::record::{
    ArtifactRecord, PageExcerpt, RecordedFile, StoredPage, choose_pages,
};
use straightway_mirrors::{Algorithm, Digest, Family, ReleaseRow};
use straightway_proxy::Proxy;
use straightway_proxy::transfer::{
    BundleOperator, EntrySelector, FoundBody, HolderCall, HolderClient, TransferError,
    TransferMirror, collect,
};
use tokio::task::spawn_blocking;

use super::pieces::PieceWriter;
use super::readers::note_stored;
use super::source_file::{FileReading, SourceFile};
use crate::inventory::{Artifact, ArtifactFile, MissingReason};
use crate::keep::StoredFiles;

/// Maximum total size of the metadata pages that are read for one version.
const MAX_PAGE_BYTES: u64 = 96 << 20;
/// Maximum number of stored variants that are read for one metadata page.
const MAX_PAGES: usize = 8;
/// Maximum number of files that are read at once.
pub(super) const MAX_OPEN_FILES: usize = 8;

/// Reads stored files and metadata documents, regardless of whose credentials fetched them.
pub(crate) struct ArtifactReader {
    proxy: Arc<Proxy>,
    operator: BundleOperator,
    holders: HolderClient,
    /// Whether verified files are hashed too.
    pub(super) hashes_all: bool,
    pub(super) hashed_bytes: AtomicU64,
}

/// The stored file from which to read each blob of a bundle, keyed by the blob's hex digest.
pub(super) type BlobSources = BTreeMap<String, SourceFile>;

/// The part of a bundle that describes one version, and the sources of its blobs.
pub(crate) struct DescribedArtifact {
    pub(super) part: LayoutPart,
    pub(super) sources: BlobSources,
}

impl ArtifactReader {
    pub(crate) fn new(proxy: &Arc<Proxy>, operator: &BundleOperator) -> Self {
        Self {
            proxy: proxy.clone(),
            operator: operator.clone(),
            holders: proxy.holders(),
            hashes_all: false,
            hashed_bytes: AtomicU64::new(0),
        }
    }

    /// Builds the records that describe a stored version. For an image, these are the same records that importing the image would produce.
    pub(crate) async fn build_records(
        &self,
        artifact: &Artifact,
    ) -> Result<Vec<ArtifactRecord>, TransferError> {
        let (site, record) = self.begin_record(artifact)?;
        match record.kind.family() {
            Family::Hub | Family::Package(_) => {
                Ok(self.build_file_records(&site, record, artifact, false).await?.0)
            }
            Family::Image => {
                let mut layout = LayoutWriter::default();
                self.add_image(&site, &record, artifact, &mut layout).await?;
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
        let (site, _) = self.begin_record(artifact)?;
        Box::pin(note_stored((stored_files, &self.holders), &site, artifact, record)).await
    }

    /// Builds the part of a bundle that describes a version.
    pub(super) async fn build_part(
        &self,
        artifact: &Artifact,
    ) -> Result<DescribedArtifact, TransferError> {
        let mut layout = LayoutWriter::default();
        let (site, mut record) = self.begin_record(artifact)?;
        record.tags.extend(artifact.fallback_for.iter().cloned());
        record.locks.clone_from(&artifact.locks);
        record.add_aliases(artifact.aliases.iter().cloned());
        let (records, sources) = match record.kind.family() {
            Family::Hub | Family::Package(_) => {
                self.build_file_records(&site, record, artifact, true).await?
            }
            Family::Image => {
                (Vec::new(), self.add_image(&site, &record, artifact, &mut layout).await?)
            }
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

    /// Reads a stored file into memory. Fails if the file is unreadable or longer than `max_bytes`.
    pub(crate) async fn read_file(
        &self,
        artifact: &Artifact,
        file: &ArtifactFile,
        max_bytes: u64,
    ) -> Result<Vec<u8>, TransferError> {
        let (site, _) = self.begin_record(artifact)?;
        let source = SourceFile::from_file(&site, file);
        let body = source.open(&self.holders).await?;
        collect(Some(body), max_bytes).await.ok_or_else(|| source.unreadable_error())
    }

    /// Finds the mirror of a stored version, and creates the version's record with an empty file list.
    fn begin_record(
        &self,
        artifact: &Artifact,
    ) -> Result<(Arc<TransferMirror>, ArtifactRecord), TransferError> {
        let preset_info = artifact.name.kind.about();
        let path = &artifact.route.settings.path;
        let kind =
            artifact.name.kind.record_kind().ok_or(TransferError::NoMirror(preset_info.name))?;
        let route_operator = BundleOperator {
            route: Some(artifact.route.name().to_string()),
            ..self.operator.clone()
        };
        let main_site = self.proxy.select_mirror(&self.operator, kind, Some(preset_info.path));
        let record = ArtifactRecord {
            tags: artifact.pointers.iter().cloned().collect(),
            mirror: Some(path.clone()),
            is_own: artifact.is_own(),
            is_extra: main_site.is_ok_and(|main_site| main_site.route().settings.path != *path),
            ..ArtifactRecord::new(
                kind,
                artifact.name.repository.clone(),
                artifact.revision.clone().unwrap_or_default(),
            )
        };
        Ok((Arc::new(self.proxy.select_mirror(&route_operator, kind, None)?), record))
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
        let pages = self.read_pages(site, artifact).await?;
        let earlier_records = artifact.records.clone();
        let withdrawn_files = artifact.withdrawn_files.clone();
        spawn_blocking(move || {
            let stored_names: BTreeSet<_> =
                files.iter().map(|(_, file)| file.name.clone()).collect();
            let pages = choose_pages(&record, &files, pages);
            let mut records = rules.describe(record, files, &pages, &earlier_records);
            records.iter_mut().for_each(ArtifactRecord::clear_readers);
            for file in records.iter_mut().flat_map(|record| &mut record.files) {
                // A record may give the only file of a version its usual name.
                let is_renamed = !stored_names.contains(&file.name);
                file.is_withdrawn = withdrawn_files.contains(&file.name)
                    || is_renamed && !withdrawn_files.is_empty();
            }
            (records, sources)
        })
        .await
        .map_err(|_| TransferError::Interrupted)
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
            && let Some(pages) = self.read_if_all_anonymous(site, artifact, &paths).await
        {
            return Ok(pages);
        }
        let mut pages = Vec::new();
        let mut remaining_bytes = MAX_PAGE_BYTES;
        for path in paths {
            let request = site.request(&path, &EntrySelector::Any)?;
            for skip in 0..MAX_PAGES {
                let body = match self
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

    /// Reads the pages of a package with one lookup each, if all have the keys of anonymous requests for the host of `site`, as after
    /// `warm`. Returns `None` if other variants are stored, or if a page cannot be read.
    async fn read_if_all_anonymous(
        &self,
        site: &TransferMirror,
        artifact: &Artifact,
        paths: &BTreeSet<String>,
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
        let mut remaining_bytes = MAX_PAGE_BYTES;
        for (path, request) in lookups {
            let body = self.holders.ask(&request, HolderCall::Read).await.ok()?;
            let bytes = read_page(artifact, body, remaining_bytes).await?;
            if !pages.iter().any(|page| page.path == *path && page.bytes == bytes) {
                remaining_bytes -= bytes.len() as u64;
                pages.push(StoredPage { path: path.clone(), bytes, is_anonymous: true });
            }
        }
        Some(pages)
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
                let (len, _) = Box::pin(source.open(&self.holders)).await?;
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

    /// Adds a container image to the bundle `layout`. The manifests are copied byte for byte, so that the image's digest does not change.
    async fn add_image(
        &self,
        site: &Arc<TransferMirror>,
        image: &ArtifactRecord,
        artifact: &Artifact,
        layout: &mut LayoutWriter,
    ) -> Result<BlobSources, TransferError> {
        let mut sources = BlobSources::new();
        let mut left_out = AbsentBlobs::default();
        let mut seen_blobs = BTreeSet::new();
        let mut manifests = BTreeMap::new();
        for file in &artifact.files {
            let digest = file
                .digest
                .as_ref()
                .ok_or_else(|| BundleError::Name("a digest", file.name.clone()))?;
            seen_blobs.insert(digest.hex());
            if file.missing.is_some() {
                left_out.absent.push(digest.to_string());
            } else {
                let source = SourceFile::from_file(site, file);
                source.open(&self.holders).await.map(drop)?;
                sources.insert(digest.hex(), source);
            }
        }
        for document in &artifact.documents {
            let source = SourceFile::new(site, &document.path, document.digest.clone());
            let body = source.open(&self.holders).await?;
            let bytes = collect(Some(body), MAX_DOCUMENT_BYTES)
                .await
                .ok_or_else(|| source.unreadable_error())?;
            let hex =
                document.digest.as_ref().map_or_else(|| BundleBlob::of(&bytes).hex, Digest::hex);
            let parts = ImageParts::read(&hex, &bytes)?;
            let other_platform_blobs =
                parts.blobs.into_iter().filter(|blob| seen_blobs.insert(blob.hex.clone()));
            left_out.omitted.extend(other_platform_blobs.map(|blob| blob.digest_text()));
            let blob = layout.add_document_as(hex, bytes);
            manifests.insert(blob.digest_text(), (parts.media_type, blob));
        }
        left_out.omitted.sort();
        left_out.absent.extend(left_out.omitted.clone());
        let mut roots: Vec<_> = image.tags.iter().map(|tag| (Some(tag), &image.version)).collect();
        roots.extend(roots.is_empty().then_some((None, &image.version)));
        roots.extend(
            artifact
                .attachments
                .iter()
                .filter(|attachment| attachment.is_complete)
                .map(|attachment| (attachment.tag.as_ref(), &attachment.digest)),
        );
        for (tag, digest) in roots {
            let (media_type, root) =
                manifests.get(digest).ok_or_else(|| TransferError::Unreadable(image.name()))?;
            let version = tag.map_or_else(|| format!("@{digest}"), |tag| format!(":{tag}"));
            layout.add_image(format!("{}{version}", image.repository), media_type, root, &left_out);
        }
        if image.is_own {
            layout.mark_as_own();
        }
        Ok(sources)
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
            Box::pin(source.read(&self.holders, algorithms, self.hashes_all, output)).await?;
        self.hashed_bytes.fetch_add(reading.hashed_bytes, Ordering::Relaxed);
        Ok(reading)
    }
}

/// Reads a metadata page into at most `max_bytes`. A package's page is reduced to the entries of `artifact`, so it may have any length.
async fn read_page(
    artifact: &Artifact,
    body: Option<FoundBody>,
    max_bytes: u64,
) -> Option<Vec<u8>> {
    let kind = artifact.name.kind.record_kind()?;
    if !kind.family().is_package() {
        return collect(body, max_bytes).await;
    }
    let names: BTreeSet<_> =
        artifact.files.iter().map(|file| &file.name).chain(&artifact.revision).collect();
    let (mut unread_bytes, mut body) = body?;
    let mut excerpt = PageExcerpt::new(kind);
    // The first entry stays too, because its link shows the host name for which the page was stored.
    let mut is_first = true;
    while let Some(bytes) = body.try_next().await.ok()? {
        excerpt.push(&bytes, |entry| std::mem::take(&mut is_first) || names.contains(&entry.name));
        unread_bytes = unread_bytes.checked_sub(bytes.len() as u64)?;
        // Yielding wakes another thread, which costs more than reading a short page.
        if unread_bytes > 0 {
            tokio::task::yield_now().await;
        }
    }
    excerpt.finish().filter(|page| unread_bytes == 0 && page.len() as u64 <= max_bytes)
}
