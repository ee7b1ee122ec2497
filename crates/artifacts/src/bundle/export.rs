//! Makes a bundle of stored artifacts, whichever login has fetched them.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use futures_util::TryStreamExt as _;
use straightway_mirrors::bundle::{
    BundleBlob, BundleContents, BundleError, BundleKind, BundledArtifact, BundledFile,
    END_OF_ARCHIVE, EntryName, ImageParts, LayoutWriter, MAX_DOCUMENT_BYTES, npm, padding, pypi,
};
use straightway_mirrors::{Algorithm, Digest};
use straightway_proxy::Proxy;
use straightway_proxy::transfer::{
    BodyHasher, BundleOperator, FoundBody, HolderCall, MirrorSite, ResponseForm, ResponseHolders,
    TransferError, WantedFile, collect,
};
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;

/// Longest page of a package that is read.
const MAX_PAGE_BYTES: u64 = 64 << 20;
/// Most forms of one page that are read.
const MAX_PAGES: usize = 8;

/// A stored artifact that is to be exported.
#[derive(Debug, Clone)]
pub struct ExportSource {
    /// Its names, without files.
    pub artifact: BundledArtifact,
    /// The name of its mirror's route.
    pub route: String,
    /// Its files. For an image, those are its layers and configurations.
    pub files: Vec<SourceFile>,
    /// The manifests of an image, or the pages that list a package.
    pub documents: Vec<SourceFile>,
}

/// A response of an [`ExportSource`].
#[derive(Debug, Clone, Default)]
pub struct SourceFile {
    /// Its name in the artifact.
    pub name: String,
    /// A path below the mirror's that leads to it.
    pub path: String,
    /// Its length.
    pub len: Option<u64>,
    /// The digest that its service states.
    pub digest: Option<Digest>,
    /// Whether it is left out.
    pub is_absent: bool,
}

/// A bundle that is ready to be written.
pub struct BundleExport {
    contents: BundleContents,
    sources: BlobSources,
}

/// Where the bytes of blobs are stored.
struct BlobSources {
    holders: ResponseHolders,
    blobs: BTreeMap<String, (Arc<MirrorSite>, SourceFile)>,
}

/// Reads the documents of these artifacts, and hashes the files whose service states no SHA-256.
pub async fn prepare(
    proxy: &Proxy,
    operator: &BundleOperator,
    artifacts: Vec<ExportSource>,
) -> Result<BundleExport, TransferError> {
    let mut sources = BlobSources { holders: proxy.holders(), blobs: BTreeMap::new() };
    let (mut layout, mut sites) = (LayoutWriter::default(), BTreeMap::new());
    for source in artifacts {
        if !sites.contains_key(&source.route) {
            let operator = BundleOperator { route: Some(source.route.clone()), ..operator.clone() };
            let site = proxy.site(&operator, source.artifact.kind)?;
            sites.insert(source.route.clone(), Arc::new(site));
        }
        let site = sites[&source.route].clone();
        match source.artifact.kind {
            BundleKind::Docker => sources.add_image(&site, source, &mut layout).await?,
            _ => layout.add_artifact(sources.describe(&site, source).await?)?,
        }
    }
    let contents =
        spawn_blocking(|| layout.finish()).await.map_err(|_| TransferError::Interrupted)??;
    Ok(BundleExport { contents, sources })
}

impl std::fmt::Debug for BundleExport {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("BundleExport").finish_non_exhaustive()
    }
}

impl BundleExport {
    /// The length of the bundle.
    pub fn archive_len(&self) -> u64 {
        self.contents.archive_len()
    }

    /// The number of its artifacts.
    pub fn artifacts(&self) -> usize {
        self.contents.artifacts.len()
    }

    /// Sends the bundle. After an error it lacks its end, so no import takes it.
    pub async fn write(self, to: mpsc::Sender<Bytes>) -> Result<(), TransferError> {
        let Self { contents, sources } = self;
        send(&to, contents.head().into()).await?;
        for blob in &contents.blobs {
            let name = EntryName::Blob(blob.hex.clone());
            let found = sources.blobs.get(&blob.hex);
            let (site, file) = found.ok_or_else(|| TransferError::Unreadable(name.to_string()))?;
            let (_, mut body) = sources.open(site, file).await?;
            send(&to, name.header(blob.len).to_vec().into()).await?;
            let digests = Vec::from_iter(Digest::from_hex(Algorithm::Sha256, &blob.hex));
            let mut hasher = BodyHasher::new(&digests, blob.len);
            while let Some(bytes) = body.try_next().await? {
                hasher.update(bytes.clone()).await?;
                send(&to, bytes).await?;
            }
            hasher.verify(&file.path).await.map_err(|_| unreadable(file))?;
            send(&to, Bytes::from_static(padding(blob.len))).await?;
        }
        send(&to, Bytes::from_static(END_OF_ARCHIVE)).await
    }
}

impl BlobSources {
    /// A model or a package, with its files.
    async fn describe(
        &mut self,
        site: &Arc<MirrorSite>,
        source: ExportSource,
    ) -> Result<BundledArtifact, TransferError> {
        let ExportSource { mut artifact, files, documents, .. } = source;
        for file in files {
            let described = match (artifact.kind, file.is_absent) {
                (BundleKind::HuggingFace, true) => {
                    let (len, digest) =
                        file.len.zip(file.digest.clone()).ok_or_else(|| unreadable(&file))?;
                    BundledFile::new(file.name, len, digest)
                }
                (_, true) => continue,
                (_, false) => self.add_file(site, &artifact, file).await?,
            };
            artifact.files.push(described);
        }
        let mut project = pypi::ProjectPage::default();
        let paths: BTreeSet<_> = documents.iter().map(|document| document.path.clone()).collect();
        'pages: for path in paths {
            let request = site.request(&path, &ResponseForm::Any)?;
            for skip in 0..MAX_PAGES {
                let found =
                    self.holders.ask(&request, HolderCall::ReadAny { file: None, skip }).await?;
                if found.is_none() {
                    break;
                }
                let page = collect(found, MAX_PAGE_BYTES).await.unwrap_or_default();
                let reading = spawn_blocking(move || {
                    match artifact.kind {
                        BundleKind::Npm => npm::describe(&mut artifact, &page),
                        _ => project.read(&page),
                    }
                    (artifact, project)
                });
                (artifact, project) = reading.await.map_err(|_| TransferError::Interrupted)?;
                if artifact.document.is_some() {
                    break 'pages;
                }
            }
        }
        artifact.files.iter_mut().for_each(|file| project.describe(file));
        Ok(artifact)
    }

    async fn add_file(
        &mut self,
        site: &Arc<MirrorSite>,
        artifact: &BundledArtifact,
        source: SourceFile,
    ) -> Result<BundledFile, TransferError> {
        let stated = source.digest.as_ref().map(Digest::algorithm);
        let algorithm = match artifact.kind {
            BundleKind::Npm => Algorithm::Sha512,
            BundleKind::HuggingFace if stated == Some(Algorithm::GitSha1) => Algorithm::GitSha1,
            _ => Algorithm::Sha256,
        };
        let (len, mut body) = self.open(site, &source).await?;
        let known = source
            .digest
            .clone()
            .filter(|_| stated == Some(Algorithm::Sha256) && stated == Some(algorithm));
        let (sha256, digest) = if let Some(known) = known {
            (known.clone(), known)
        } else {
            let digests = [Algorithm::Sha256, algorithm].into_iter().map(Digest::zero);
            let mut hasher = BodyHasher::new(&digests.collect::<Vec<_>>(), len);
            while let Some(bytes) = body.try_next().await? {
                hasher.update(bytes).await?;
            }
            let hashers = hasher.finish().await.unwrap_or_default();
            let [sha256, own] = &hashers[..] else { return Err(unreadable(&source)) };
            if stated == Some(algorithm) && source.digest != Some(own.actual()) {
                return Err(unreadable(&source));
            }
            (sha256.actual(), own.actual())
        };
        let mut file = BundledFile::new(source.name.clone(), len, digest);
        match artifact.kind {
            BundleKind::PyPi => file.folder = pypi::folder_of(&source.path),
            BundleKind::Npm => file.name = artifact.tarball(),
            _ => {}
        }
        file.blob = Some(sha256.hex());
        self.blobs.insert(sha256.hex(), (site.clone(), source));
        Ok(file)
    }

    /// Adds the manifests as they are stored, so that the image keeps its digest.
    async fn add_image(
        &mut self,
        site: &Arc<MirrorSite>,
        source: ExportSource,
        layout: &mut LayoutWriter,
    ) -> Result<(), TransferError> {
        let ExportSource { artifact, files, documents, .. } = source;
        let (mut root, mut absent) = (None, Vec::new());
        for file in files {
            let digest = file.digest.as_ref().filter(|own| own.algorithm() == Algorithm::Sha256);
            let hex =
                digest.ok_or_else(|| BundleError::Name("a SHA-256", file.name.clone()))?.hex();
            if file.is_absent {
                absent.push(hex);
            } else {
                self.open(site, &file).await.map(drop)?;
                self.blobs.insert(hex, (site.clone(), file));
            }
        }
        for document in &documents {
            let found = self.open(site, document).await?;
            let bytes = collect(Some(found), MAX_DOCUMENT_BYTES)
                .await
                .ok_or_else(|| unreadable(document))?;
            let blob = BundleBlob::of(&bytes);
            if artifact.version.strip_prefix("sha256:") == Some(&blob.hex) {
                root = Some((ImageParts::read(&blob.hex, &bytes)?.media_type, blob));
            }
            layout.add_document(bytes);
        }
        let (media_type, root) = root.ok_or_else(|| TransferError::Unreadable(artifact.name()))?;
        let mut versions: Vec<_> = artifact.tags.iter().map(|tag| format!(":{tag}")).collect();
        versions.extend(versions.is_empty().then(|| format!("@{}", artifact.version)));
        for version in versions {
            layout.add_image(
                format!("{}{version}", artifact.repository),
                media_type,
                &root,
                &absent,
            );
        }
        Ok(())
    }

    /// A blob lies under its digest, and all other bodies beside their URL.
    async fn open(&self, site: &MirrorSite, file: &SourceFile) -> Result<FoundBody, TransferError> {
        let as_blob = file.digest.clone().filter(|own| own.algorithm() == Algorithm::Sha256);
        let as_blob =
            as_blob.map(|digest| ResponseForm::Bytes(digest, file.len.unwrap_or_default()));
        for form in as_blob.into_iter().chain([ResponseForm::Any]) {
            let wanted =
                WantedFile { digest: file.digest.as_ref().map(ToString::to_string), len: file.len };
            let call = HolderCall::ReadAny { file: Some(wanted), skip: 0 };
            if let Some(found) = self.holders.ask(&site.request(&file.path, &form)?, call).await? {
                return Ok(found);
            }
        }
        Err(unreadable(file))
    }
}

async fn send(to: &mpsc::Sender<Bytes>, bytes: Bytes) -> Result<(), TransferError> {
    if bytes.is_empty() {
        Ok(())
    } else {
        to.send(bytes).await.map_err(|_| TransferError::Interrupted)
    }
}

fn unreadable(file: &SourceFile) -> TransferError {
    TransferError::Unreadable(file.path.clone())
}
