//! Stores the artifacts of a bundle: all bodies first, and then the names and documents that lead to them.
use std::collections::{BTreeMap, BTreeSet, HashSet};

use bytes::Bytes;
use futures_util::stream::FuturesUnordered;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use http::header::{CONTENT_TYPE, LINK};
use http::{HeaderMap, HeaderValue};
use serde::Serialize;
use straightway_mirrors::bundle::{
    BundleBlob, BundleContents, BundleError, BundleKind, BundleReader, BundleStep, BundledArtifact,
    BundledFile, ImportMode, hub, npm, pypi,
};
use straightway_mirrors::{Algorithm, Digest};
use straightway_proxy::transfer::{
    BodyHasher, BundleOperator, HolderCall, MirrorSite, ResponseForm, ResponseHolders,
    TransferError, TransferStream, WantedFile, collect, file_fields,
};
use straightway_proxy::{Proxy, ProxyRequest};
use tokio::sync::Mutex;
use tokio::task::spawn_blocking;

/// Names that are stored at a time, and responses that are checked at a time.
const AT_ONCE: usize = 16;
/// What a file takes in the cache besides its bytes, with its name.
const OVERHEAD_BYTES: u64 = 8 * 1024;
/// Longest stored page of a package that an import extends. A longer one is replaced.
const MAX_PAGE_BYTES: u64 = 16 << 20;
/// A document that is longer is parsed on another thread.
const SHORT_BYTES: usize = 64 * 1024;
const JSON: &str = "application/json";

/// Held while the page of a package is read and replaced.
static PAGES: Mutex<()> = Mutex::const_new(());

/// What an import has stored.
#[derive(Debug, Serialize)]
pub struct ImportReport {
    /// Empty if it has made no names.
    pub artifacts: Vec<ImportedArtifact>,
    /// The number of different files.
    pub files: usize,
    /// Their bytes.
    pub bytes: u64,
    /// The host at which the paths of its artifacts lead to their mirrors.
    #[serde(skip)]
    pub host: String,
}

/// One artifact of an [`ImportReport`].
#[derive(Debug, Serialize)]
pub struct ImportedArtifact {
    /// `KIND:NAME`.
    pub name: String,
    /// Its commit, digest or version.
    pub revision: String,
    /// The branches and tags that point to it now.
    pub tags: Vec<String>,
    /// The bytes of its files in the bundle.
    pub bytes: u64,
    /// Whether the bundle has all of its files.
    pub complete: bool,
    /// The paths at the node that clients need for it, each with the digest and the length of its file. A keep takes them.
    #[serde(skip)]
    pub paths: Vec<(String, Option<(Digest, u64)>)>,
}

/// A response that an import stores.
#[derive(Debug, Clone)]
struct Placement {
    kind: BundleKind,
    path: String,
    form: ResponseForm,
}

struct Import {
    holders: ResponseHolders,
    sites: BTreeMap<BundleKind, MirrorSite>,
    /// Whether no other route may serve it.
    is_for_one_route: bool,
    /// Where the bytes of each blob go.
    bodies: BTreeMap<String, Vec<Placement>>,
}

/// The stream of a bundle.
struct BundleInput<'a> {
    stream: TransferStream<'a>,
    held: Bytes,
}

/// Imports a bundle. Returns once all of it is stored and would survive a crash of the process.
pub async fn import(
    proxy: &Proxy,
    operator: &BundleOperator,
    mode: ImportMode,
    stream: TransferStream<'_>,
) -> Result<ImportReport, TransferError> {
    let mut input = BundleInput { stream, held: Bytes::new() };
    let (mut reader, mut step) = input.advance(BundleReader::new(mode)).await?;
    let BundleContents { artifacts, documents, .. } =
        reader.take_contents().ok_or(BundleError::Cut)?;
    let mut import = Import {
        holders: proxy.holders(),
        sites: BTreeMap::new(),
        // Bodies without names open nothing.
        is_for_one_route: operator.route.is_some() && mode == ImportMode::Artifacts,
        bodies: BTreeMap::new(),
    };
    for kind in artifacts.iter().map(|artifact| artifact.kind).collect::<BTreeSet<_>>() {
        import.sites.insert(kind, proxy.site(operator, kind)?);
    }
    let bytes = import.plan(&artifacts, mode).await?;
    for (hex, document) in documents {
        let blob = BundleBlob { hex, len: document.len() as u64 };
        import.store_blob(&blob, in_memory(document.into()).1).await?;
    }
    while let BundleStep::Blob(blob) = step {
        import.store_blob(&blob, input.next_bytes(blob.len)).await?;
        (reader, step) = input.advance(reader).await?;
    }
    let mut placements: Vec<_> = import.bodies.values().flatten().cloned().collect();
    let host = import.sites.values().next().map_or(&*operator.host, MirrorSite::host).to_owned();
    let mut report =
        ImportReport { artifacts: Vec::new(), files: import.bodies.len(), bytes, host };
    import.confirm(&placements).await?;
    if mode == ImportMode::Artifacts {
        placements.extend(import.name(&artifacts).await?);
        import.confirm(&placements).await?;
        for artifact in &artifacts {
            report.artifacts.push(ImportedArtifact::of(artifact, import.site(artifact.kind)?));
        }
    }
    Ok(report)
}

impl Import {
    /// Finds the places of all bodies, and fails unless they fit. Returns their bytes.
    async fn plan(
        &mut self,
        artifacts: &[BundledArtifact],
        mode: ImportMode,
    ) -> Result<u64, TransferError> {
        let (mut keys, mut total) = (HashSet::new(), 0);
        // For each member: the bytes that it needs, and the place and length of its longest file.
        let mut shares: BTreeMap<_, (u64, Placement, u64)> = BTreeMap::new();
        for artifact in artifacts {
            for (hex, placement, len) in body_placements(artifact, mode) {
                let request = self.request(&placement)?;
                // Two paths of one key need the same bytes.
                if !keys.insert((request.key().to_owned(), hex.clone())) {
                    continue;
                }
                let share = shares.entry(self.holders.owner_of(&request));
                let (bytes, longest, longest_len) =
                    share.or_insert_with(|| (0, placement.clone(), 0));
                // A kept file has its space already.
                if self.holders.ask(&request, HolderCall::IsKept).await?.is_none() {
                    *bytes += len + OVERHEAD_BYTES;
                }
                if len > *longest_len {
                    (*longest, *longest_len) = (placement.clone(), len);
                }
                let places = self.bodies.entry(hex).or_default();
                total += if places.is_empty() { len } else { 0 };
                places.push(placement);
                tokio::task::coop::consume_budget().await;
            }
        }
        for (bytes, placement, longest) in shares.into_values() {
            self.holders
                .ask(&self.request(&placement)?, HolderCall::Room { bytes, longest })
                .await?;
        }
        Ok(total)
    }

    /// Verifies a blob, and stores it in all its places that lack it. The first one gets the stream, and the others copy from there.
    async fn store_blob(
        &self,
        blob: &BundleBlob,
        bytes: TransferStream<'_>,
    ) -> Result<(), TransferError> {
        let sha256 = Digest::from_hex(Algorithm::Sha256, &blob.hex).ok_or(BundleError::Cut)?;
        let (mut unread, mut first) = (Some(bytes), None);
        for placement in self.bodies.get(&blob.hex).map(Vec::as_slice).unwrap_or_default() {
            let ResponseForm::Bytes(digest, _) = &placement.form else { continue };
            if self.holds(placement, true).await? {
                continue;
            }
            let request = self.request(placement)?;
            let bytes = match (unread.take(), &first) {
                (Some(bytes), _) => bytes,
                (None, Some(first)) => {
                    let found = self.holders.ask(first, HolderCall::Read).await?;
                    found.ok_or_else(|| TransferError::Lost(placement.path.clone()))?.1
                }
                (None, None) => return Err(TransferError::Interrupted),
            };
            let in_path = MirrorSite::digest_in(&request);
            let mut digests = vec![sha256.clone()];
            digests
                .extend([digest.clone()].into_iter().chain(in_path).filter(|own| *own != sha256));
            let mut fields = file_fields(digest, blob.len);
            if !request.is_for_shared_body() {
                fields.insert(CONTENT_TYPE, HeaderValue::from_static("application/octet-stream"));
            }
            self.holders.store(&request, (&fields, &digests), (blob.len, bytes)).await?;
            first.get_or_insert(request);
        }
        // A damaged bundle is refused, whatever the node has.
        let Some(mut bytes) = unread else { return Ok(()) };
        let mut hasher = BodyHasher::new(&[sha256], blob.len);
        while let Some(piece) = bytes.try_next().await? {
            hasher.update(piece).await?;
        }
        hasher.verify(&format!("blobs/sha256/{}", blob.hex)).await
    }

    /// Stores the names and documents. Returns where they are.
    async fn name(&self, artifacts: &[BundledArtifact]) -> Result<Vec<Placement>, TransferError> {
        // Otherwise a branch or a 404 that is still fresh would hide the import, as would another member's copy.
        let mut roots = BTreeSet::new();
        for placement in self.bodies.values().flatten() {
            roots.extend(MirrorSite::root_of(&self.request(placement)?));
            tokio::task::coop::consume_budget().await;
        }
        for root in roots {
            self.holders.outdate_pointers(&root).await;
        }
        let (mut placements, mut packages) = (Vec::new(), BTreeMap::<_, Vec<_>>::new());
        for artifact in artifacts {
            match artifact.kind {
                BundleKind::HuggingFace | BundleKind::Docker => {
                    placements.extend(self.name_files(artifact).await?);
                    placements.extend(self.point_to(artifact).await?);
                }
                kind => packages.entry((kind, &artifact.repository)).or_default().push(artifact),
            }
        }
        for ((kind, name), versions) in packages {
            let _extending = PAGES.lock().await;
            placements.extend(match kind {
                BundleKind::PyPi => self.list_project(name, &versions).await?,
                _ => self.list_package(name, &versions).await?,
            });
        }
        Ok(placements)
    }

    async fn name_files(
        &self,
        artifact: &BundledArtifact,
    ) -> Result<Vec<Placement>, TransferError> {
        let (mut running, mut placements) = (FuturesUnordered::new(), Vec::new());
        for file in &artifact.files {
            if running.len() == AT_ONCE {
                placements.extend(running.try_next().await?);
            }
            if file.blob.is_some() {
                running.push(self.store_name(artifact, file, artifact.path_of(file)));
            }
        }
        while let Some(placement) = running.try_next().await? {
            placements.push(placement);
        }
        Ok(placements)
    }

    /// Stores the tags of an image, or the list and the branches of a model.
    async fn point_to(&self, artifact: &BundledArtifact) -> Result<Vec<Placement>, TransferError> {
        let (kind, mut placements) = (artifact.kind, Vec::new());
        if kind == BundleKind::Docker {
            let Some(root) = artifact.files.first() else { return Ok(placements) };
            for tag in &artifact.tags {
                let path = format!("{}/manifests/{tag}", artifact.repository);
                placements.push(self.store_name(artifact, root, path).await?);
            }
            return Ok(placements);
        }
        let route = self.site(kind)?.route();
        for hub::HubDocument { paths, body, next } in hub::documents(artifact, route.xet_from()) {
            let mut fields = content_type(JSON);
            if let Some(next) = next {
                fields.extend(
                    format!("<{}{next}>; rel=\"next\"", route.settings.path)
                        .try_into()
                        .map(|link| (LINK, link)),
                );
            }
            let body = Bytes::from(body);
            for path in paths {
                let placement = Placement { kind, path, form: ResponseForm::Whole("") };
                placements.push(self.store_text(placement, &fields, body.clone()).await?);
            }
        }
        Ok(placements)
    }

    async fn store_name(
        &self,
        artifact: &BundledArtifact,
        file: &BundledFile,
        path: String,
    ) -> Result<Placement, TransferError> {
        let mut fields = artifact.fields_of(file);
        fields.extend(file_fields(&file.digest, file.size));
        let placement = Placement { kind: artifact.kind, path, form: ResponseForm::Name };
        self.store_text(placement, &fields, String::new()).await
    }

    /// Adds versions to both forms of a project's page.
    async fn list_project(
        &self,
        name: &str,
        versions: &[&BundledArtifact],
    ) -> Result<Vec<Placement>, TransferError> {
        let (kind, mut page) = (BundleKind::PyPi, pypi::ProjectPage::default());
        let forms = pypi::FORMS.map(|accept| Placement {
            kind,
            path: format!("simple/{name}/"),
            form: ResponseForm::Whole(accept),
        });
        for form in &forms {
            page.read(&self.stored_page(form).await?);
        }
        for version in versions {
            page.add(version, &self.site(kind)?.route().settings.path);
        }
        let texts = page.write(name);
        for (at, text) in texts.into_iter().enumerate() {
            self.store_text(forms[at].clone(), &content_type(pypi::FORMS[at]), text).await?;
        }
        Ok(forms.into())
    }

    /// Adds versions to the document from which a mirror makes that for each client.
    async fn list_package(
        &self,
        name: &str,
        versions: &[&BundledArtifact],
    ) -> Result<Vec<Placement>, TransferError> {
        let placement = Placement {
            kind: BundleKind::Npm,
            path: name.to_owned(),
            form: ResponseForm::Unchanged,
        };
        match npm::with_versions(&self.stored_page(&placement).await?, versions) {
            Some(text) => Ok(vec![self.store_text(placement, &content_type(JSON), text).await?]),
            None => Ok(Vec::new()),
        }
    }

    /// Empty if there is none.
    async fn stored_page(&self, placement: &Placement) -> Result<Vec<u8>, TransferError> {
        let found = self.holders.ask(&self.request(placement)?, HolderCall::Read).await?;
        Ok(collect(found, MAX_PAGE_BYTES).await.unwrap_or_default())
    }

    async fn store_text(
        &self,
        placement: Placement,
        fields: &HeaderMap,
        text: impl Into<Bytes>,
    ) -> Result<Placement, TransferError> {
        self.holders
            .store(&self.request(&placement)?, (fields, &[]), in_memory(text.into()))
            .await?;
        Ok(placement)
    }

    /// Fails unless all of these are still stored.
    async fn confirm(&self, placements: &[Placement]) -> Result<(), TransferError> {
        for some in placements.chunks(AT_ONCE) {
            let checks: Vec<_> =
                some.iter().map(|placement| self.holds(placement, false)).collect();
            let held = futures_util::future::try_join_all(checks).await?;
            if let Some(at) = held.iter().position(|is_held| !is_held) {
                return Err(TransferError::Lost(some[at].path.clone()));
            }
            tokio::task::yield_now().await;
        }
        Ok(())
    }

    async fn holds(&self, placement: &Placement, is_use: bool) -> Result<bool, TransferError> {
        let file = match &placement.form {
            ResponseForm::Bytes(digest, len) => {
                Some(WantedFile { digest: Some(digest.to_string()), len: Some(*len) })
            }
            _ => None,
        };
        let call = HolderCall::Check { file, is_use };
        Ok(self.holders.ask(&self.request(placement)?, call).await?.is_some())
    }

    fn request(&self, placement: &Placement) -> Result<ProxyRequest, TransferError> {
        let site = self.site(placement.kind)?;
        let request = site.request(&placement.path, &placement.form)?;
        if self.is_for_one_route {
            site.require_own(&request)?;
        }
        Ok(request)
    }

    fn site(&self, kind: BundleKind) -> Result<&MirrorSite, TransferError> {
        self.sites.get(&kind).ok_or(TransferError::NoMirror(kind.name()))
    }
}

/// The blob, the place and the length of each body of an artifact.
fn body_placements(artifact: &BundledArtifact, mode: ImportMode) -> Vec<(String, Placement, u64)> {
    let (kind, mut all) = (artifact.kind, Vec::new());
    for file in &artifact.files {
        let Some(hex) = &file.blob else { continue };
        let mut paths = vec![artifact.path_of(file)];
        match (mode, kind) {
            // The file of a package needs no name, so storing it would open it.
            (ImportMode::Blobs, BundleKind::PyPi | BundleKind::Npm) => continue,
            // Without a SHA-256, it is only found under the path that a client asks for.
            (ImportMode::Blobs, BundleKind::HuggingFace)
                if file.digest.algorithm() != Algorithm::Sha256 =>
            {
                let branch = straightway_mirrors::HubRequest::MAIN;
                paths.extend(
                    artifact.tags.contains(branch).then(|| artifact.in_revision(branch, file)),
                );
            }
            _ => {}
        }
        let placement = |path| Placement { kind, path, form: ResponseForm::of(file) };
        all.extend(paths.into_iter().map(|path| (hex.clone(), placement(path), file.size)));
    }
    all
}

fn content_type(media_type: &'static str) -> HeaderMap {
    HeaderMap::from_iter([(CONTENT_TYPE, HeaderValue::from_static(media_type))])
}

fn in_memory(bytes: Bytes) -> (u64, TransferStream<'static>) {
    let len = bytes.len() as u64;
    (len, stream::iter((len > 0).then_some(Ok(bytes))).boxed())
}

impl ImportedArtifact {
    fn of(artifact: &BundledArtifact, site: &MirrorSite) -> Self {
        let present = || artifact.files.iter().filter(|file| file.blob.is_some());
        let (name, tags) = (&artifact.repository, artifact.tags.iter());
        let documents = match artifact.kind {
            BundleKind::HuggingFace => {
                hub::documents(artifact, None).into_iter().flat_map(|own| own.paths).collect()
            }
            BundleKind::Docker => tags.map(|tag| format!("{name}/manifests/{tag}")).collect(),
            BundleKind::PyPi => vec![format!("simple/{name}/")],
            BundleKind::Npm => vec![name.clone()],
        };
        let files =
            present().map(|file| (artifact.path_of(file), Some((file.digest.clone(), file.size))));
        let paths = files.chain(documents.into_iter().map(|path| (path, None)));
        let base = &site.route().settings.path;
        Self {
            paths: paths.map(|(path, file)| (format!("{base}{path}"), file)).collect(),
            name: format!("{}:{}", artifact.kind.name(), artifact.repository),
            revision: artifact.version.clone(),
            tags: artifact.tags.iter().cloned().collect(),
            bytes: present().map(|file| file.size).sum(),
            complete: present().count() == artifact.files.len(),
        }
    }
}

impl BundleInput<'_> {
    /// Feeds the reader up to the next blob, or to the end.
    async fn advance(
        &mut self,
        mut reader: BundleReader,
    ) -> Result<(BundleReader, BundleStep), TransferError> {
        loop {
            let mut bytes = Vec::new();
            while bytes.len() < reader.wanted()
                && let Some(piece) = self.next((reader.wanted() - bytes.len()) as u64).await?
            {
                bytes.extend_from_slice(&piece);
            }
            let step;
            (reader, step) = if bytes.len() > SHORT_BYTES {
                let feeding = spawn_blocking(move || reader.feed(bytes).map(|step| (reader, step)));
                feeding.await.map_err(|_| TransferError::Interrupted)??
            } else {
                reader.feed(bytes).map(|step| (reader, step))?
            };
            if step != BundleStep::More {
                return Ok((reader, step));
            }
        }
    }

    /// The next `len` bytes.
    fn next_bytes(&mut self, len: u64) -> TransferStream<'_> {
        let pieces = stream::try_unfold((self, len), |(input, left)| async move {
            if left == 0 {
                return Ok(None);
            }
            let piece = input.next(left).await?.ok_or(BundleError::Cut)?;
            let left = left - piece.len() as u64;
            Ok(Some((piece, (input, left))))
        });
        pieces.boxed()
    }

    async fn next(&mut self, most: u64) -> Result<Option<Bytes>, TransferError> {
        while self.held.is_empty() {
            let Some(bytes) = self.stream.try_next().await? else { return Ok(None) };
            self.held = bytes;
        }
        Ok(Some(self.held.split_to(self.held.len().min(most.try_into().unwrap_or(usize::MAX)))))
    }
}
