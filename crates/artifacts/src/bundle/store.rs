//! [`BundleStore`]: writes the files of a bundle and their name entries (URL-to-file mappings) to the caches.
use std::collections::{BTreeMap, BTreeSet, HashSet};

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _, TryStreamExt as _, stream};
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use parking_lot::Mutex;
use straightway_mirrors::bundle::{BundleBlob, BundleError, ImportMode, ReusedBlob};
use straightway_mirrors::record::{ArtifactRecord, RecordedFile};
use straightway_mirrors::{Digest, Family};
use straightway_proxy::transfer::{
    EntrySelector, HolderCall, HolderClient, TransferError, TransferMirror, TransferStream,
    file_headers,
};
use straightway_proxy::{Proxy, ProxyRequest};

use super::access::ImportAccess;
use super::conflicts::Conflicts;
use super::destination::{ImportDestination, place_bodies};
use super::input::verify_blob;
use super::reuse::{RecordWithMirror, ReuseSource, missing_files_error};
use super::seal;
use super::source::{BlobSource, for_each_blob};
use super::staging::Staging;

/// Concurrency limit for storing name entries (URL-to-file mappings), and for checking that responses are stored.
pub(super) const MAX_CONCURRENT_CALLS: usize = 16;

/// The writes of one import or repair.
pub(super) struct BundleStore {
    pub(super) holders: HolderClient,
    pub(super) access: ImportAccess,
    /// The keys of the bodies that were kept or imported before this import.
    known_keys: HashSet<String>,
    /// Whether the operator has restricted the import to one route, so that no other route may serve the imported files.
    is_for_one_route: bool,
    /// Whether the sender may name a stored file without sending it. Otherwise a digest would open other people's files to it.
    pub(super) trusts_sender: bool,
    /// The responses to store for each blob, keyed by the blob's hex digest.
    pub(super) bodies: BTreeMap<String, Vec<ImportDestination>>,
    pub(super) conflicts: Conflicts,
    /// The keys of the entries that a repair stores in place of downloads with the route's credentials.
    pub(super) keys_with_credentials: HashSet<String>,
}

/// How this node finds out whether the bytes of a blob have its digest.
#[derive(Clone, Copy)]
enum Check {
    Digest,
    /// By the BLAKE3 in a seal.
    Seal(blake3::Hash),
    /// It has done so before.
    None,
}

/// The cache keys of the bodies that an import is currently writing. Used to remove the partial bodies if the import is aborted.
pub(crate) type UnfinishedKeys = Mutex<BTreeSet<String>>;

impl BundleStore {
    pub(super) fn new(proxy: &Proxy, access: &ImportAccess, is_for_one_route: bool) -> Self {
        Self {
            holders: proxy.holders(),
            access: access.clone(),
            known_keys: HashSet::new(),
            is_for_one_route,
            trusts_sender: true,
            bodies: BTreeMap::new(),
            conflicts: Conflicts::default(),
            keys_with_credentials: HashSet::new(),
        }
    }

    /// Records in `known_keys` which of the bundle's cache keys the ledger (the list of kept and imported versions) already has. Call this
    /// before taking the import's lease (eviction protection), which adds all the keys to the ledger.
    pub(super) async fn record_known_keys(
        &mut self,
        artifacts: &[RecordWithMirror],
        mode: ImportMode,
    ) {
        for (_, destination, _) in
            artifacts.iter().flat_map(|record| body_destinations(record, mode))
        {
            if let Ok(request) = self.request(&destination)
                && self.access.ledger.read().uses(request.key())
            {
                self.known_keys.insert(request.key().to_owned());
            }
            tokio::task::coop::consume_budget().await;
        }
    }

    /// Decides where to store each body, and checks that all bodies fit. Returns the total size of the distinct blobs.
    pub(super) async fn plan(
        &mut self,
        artifacts: &[RecordWithMirror],
        mode: ImportMode,
    ) -> Result<u64, TransferError> {
        let mut seen_keys = HashSet::new();
        let mut total_bytes = 0;
        for artifact in artifacts {
            for (hex, destination, len) in body_destinations(artifact, mode) {
                let request = self.request(&destination)?;
                // Several paths may map to the same cache key and blob. Store such a body only once.
                if !seen_keys.insert((request.key().to_owned(), hex.clone())) {
                    continue;
                }
                let destinations = self.bodies.entry(hex).or_default();
                total_bytes += if destinations.is_empty() { len } else { 0 };
                destinations.push(destination);
                tokio::task::coop::consume_budget().await;
            }
        }
        let bodies: Vec<_> = self.bodies.values().flatten().collect();
        place_bodies(&mut self.holders, &self.access, &bodies, mode).await?;
        Ok(total_bytes)
    }

    /// Stores a file that an incremental bundle omits because an earlier bundle contained it. Copies the file from `source`, its location
    /// in the cache. Skips destinations that already have an intact copy.
    pub(super) async fn reuse(
        &self,
        ReusedBlob { blob, files }: &ReusedBlob,
        source: &ReuseSource,
        staging: &mut Staging,
        unfinished_keys: &UnfinishedKeys,
    ) -> Result<(), TransferError> {
        if self.skip_intact(self.destinations(blob)).await?.is_empty() {
            return Ok(());
        }
        let bytes = source.open(&self.holders).await?.ok_or_else(|| missing_files_error(files))?;
        // A 400 means that the bytes were wrong or too few. They came from the cache, so report a missing earlier file instead of a
        // damaged bundle.
        self.store_or_stage(blob, bytes, staging, unfinished_keys).await.map_err(|error| {
            if error.status() == StatusCode::BAD_REQUEST {
                missing_files_error(files)
            } else {
                error
            }
        })
    }

    /// Stores several `blobs` of `artifacts` at once, and opens only those that it needs.
    pub(super) async fn store_from(
        &self,
        source: &dyn BlobSource,
        blobs: Vec<BundleBlob>,
        artifacts: &[RecordWithMirror],
        unfinished_keys: &UnfinishedKeys,
    ) -> Result<(), TransferError> {
        let store = |blob: BundleBlob| {
            async move {
                let rest = self.skip_intact(self.destinations(&blob)).await?;
                if rest.is_empty() && self.trusts_sender {
                    return Ok(());
                }
                let sealed_hash =
                    if self.trusts_sender { source.sealed_hash(&blob).await } else { None };
                let bytes =
                    self.conflicts.guard(&self.access, artifacts, &blob, source.open(&blob).await?);
                let check = sealed_hash.map_or(Check::Digest, Check::Seal);
                self.write_copies(&blob, rest, bytes, check, unfinished_keys).await
            }
            .boxed()
        };
        for_each_blob(blobs, store).await
    }

    pub(super) async fn store_or_stage(
        &self,
        blob: &BundleBlob,
        bytes: TransferStream<'_>,
        staging: &mut Staging,
        unfinished_keys: &UnfinishedKeys,
    ) -> Result<(), TransferError> {
        if !self.conflicts.blobs.contains(&blob.hex) {
            return self.store_blob(blob, bytes, unfinished_keys).await;
        }
        // Make all checks of `store_blob` now, so that none fails after another file is replaced.
        let mut digests = vec![blob.digest().ok_or(BundleError::Truncated)?];
        for destination in self.destinations(blob) {
            let EntrySelector::Bytes(digest, _) = &destination.form else { continue };
            self.has_intact_copy(destination).await?;
            add_digests(&mut digests, digest, &self.request(destination)?);
        }
        staging.push(blob, &digests, bytes).await
    }

    /// Verifies a blob, and stores it under each of its cache keys that lacks an intact copy.
    pub(super) async fn store_blob(
        &self,
        blob: &BundleBlob,
        bytes: TransferStream<'_>,
        unfinished_keys: &UnfinishedKeys,
    ) -> Result<(), TransferError> {
        let rest = self.skip_intact(self.destinations(blob)).await?;
        self.write_copies(blob, rest, bytes, Check::Digest, unfinished_keys).await
    }

    /// As [`Self::store_blob`], for bytes whose digest the node has computed already.
    pub(super) async fn store_hashed(
        &self,
        blob: &BundleBlob,
        bytes: TransferStream<'_>,
        unfinished_keys: &UnfinishedKeys,
    ) -> Result<(), TransferError> {
        match self.skip_intact(self.destinations(blob)).await? {
            [] => Ok(()),
            rest => self.write_copies(blob, rest, bytes, Check::None, unfinished_keys).await,
        }
    }

    /// Stores a blob at the first of `destinations`, and at each further one that lacks an intact copy. The first write consumes `bytes`,
    /// and later writes read the first copy back.
    async fn write_copies(
        &self,
        blob: &BundleBlob,
        mut destinations: &[ImportDestination],
        bytes: TransferStream<'_>,
        check: Check,
        unfinished_keys: &UnfinishedKeys,
    ) -> Result<(), TransferError> {
        let blob_digest = blob.digest().ok_or(BundleError::Truncated)?;
        let mut unread_stream = Some(bytes);
        let mut first_request = None;
        while let Some(destination) = destinations.split_off_first() {
            let EntrySelector::Bytes(digest, _) = &destination.form else { continue };
            let request = self.request(destination)?;
            let bytes = match (unread_stream.take(), &first_request) {
                (Some(bytes), _) => bytes,
                (None, Some(first_request)) => {
                    let holder = self.holders.head_holder(first_request, blob.len);
                    let body =
                        self.holders.send(holder, first_request, &HolderCall::Read, None).await?;
                    body.ok_or_else(|| TransferError::Lost(destination.path.clone()))?.1
                }
                (None, None) => return Err(TransferError::Interrupted),
            };
            let mut digests = vec![blob_digest.clone()];
            add_digests(&mut digests, digest, &request);
            // Another member needs the digest to find damage on the way.
            let is_local = self.holders.checks_digests_locally(&request, blob.len);
            if is_local && !matches!(check, Check::Digest) {
                digests.retain(|digest| *digest != blob_digest);
            }
            let bytes = match check {
                Check::Seal(hash) if is_local => {
                    seal::checked(bytes, blob.len, hash, &destination.path)
                }
                _ => bytes,
            };
            let mut headers = self.headers(destination, &request, digest, blob.len);
            if !digest.is_verifiable() {
                TransferMirror::note_computed_digest(&mut headers, &blob_digest);
            }
            if !request.is_for_shared_body() {
                headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/octet-stream"));
            }
            let _import_guard =
                self.access.members.register_import(TransferMirror::stem_of(&request));
            unfinished_keys.lock().insert(request.key().to_owned());
            self.holders.store(&request, (&headers, &digests), (blob.len, bytes)).await?;
            unfinished_keys.lock().remove(request.key());
            first_request.get_or_insert(request);
            destinations = self.skip_intact(destinations).await?;
        }
        // Verify the bytes even if no copy had to be stored, so that a damaged stream is always rejected.
        let Some(bytes) = unread_stream else { return Ok(()) };
        verify_blob(blob, Vec::new(), bytes).await
    }

    /// Invalidates the cached branches and 404s of the planned bodies' mirrors, including the copies on other members. While fresh, they
    /// would hide the imported files.
    pub(super) async fn mark_mutable_stale(&self) -> Result<(), TransferError> {
        let mut roots = BTreeSet::new();
        for destination in self.bodies.values().flatten() {
            roots.extend(TransferMirror::root_of(&self.request(destination)?));
            tokio::task::coop::consume_budget().await;
        }
        for root in roots {
            self.holders.mark_mutable_stale(&root).await;
        }
        Ok(())
    }

    /// Stores the name entries (URL-to-file mappings) that make the imported files reachable. Returns the destinations that were written.
    pub(super) async fn store_names(
        &self,
        artifacts: &[RecordWithMirror],
    ) -> Result<Vec<ImportDestination>, TransferError> {
        let mut running_stores = FuturesUnordered::new();
        let mut destinations = Vec::new();
        for (site, record) in artifacts {
            for file in &record.files {
                if running_stores.len() == MAX_CONCURRENT_CALLS {
                    destinations.extend(running_stores.try_next().await?);
                }
                if let Some(extra_headers) =
                    record.kind.rules().name_fields(record, file).filter(|_| file.blob.is_some())
                {
                    let destination = ImportDestination {
                        site: site.clone(),
                        path: record.path_of(file),
                        form: EntrySelector::Name,
                        is_own: record.is_own,
                    };
                    running_stores.push(self.store_name(destination, file, extra_headers));
                }
            }
        }
        while let Some(destination) = running_stores.try_next().await? {
            destinations.push(destination);
        }
        Ok(destinations)
    }

    pub(super) async fn store_name(
        &self,
        destination: ImportDestination,
        file: &RecordedFile,
        extra_headers: Vec<(&'static str, String)>,
    ) -> Result<ImportDestination, TransferError> {
        let request = self.request(&destination)?;
        let mut headers = self.headers(&destination, &request, &file.digest, file.size);
        headers.insert(
            CONTENT_TYPE,
            HeaderValue::from_static(file.media_type.unwrap_or("application/octet-stream")),
        );
        for (name, value) in extra_headers {
            headers.extend(value.try_into().map(|value| (HeaderName::from_static(name), value)));
        }
        self.holders.store(&request, (&headers, &[]), (0, stream::empty().boxed())).await?;
        Ok(destination)
    }

    /// Fails unless all of these responses are still stored.
    pub(super) async fn confirm_stored(
        &self,
        destinations: &[ImportDestination],
    ) -> Result<(), TransferError> {
        for batch in destinations.chunks(MAX_CONCURRENT_CALLS) {
            let checks: Vec<_> =
                batch.iter().map(|destination| self.is_stored(destination)).collect();
            let results = futures_util::future::try_join_all(checks).await?;
            if let Some(index) = results.iter().position(|is_stored| !is_stored) {
                return Err(TransferError::Lost(batch[index].path.clone()));
            }
            tokio::task::yield_now().await;
        }
        Ok(())
    }

    fn destinations(&self, blob: &BundleBlob) -> &[ImportDestination] {
        self.bodies.get(&blob.hex).map_or_default(Vec::as_slice)
    }

    /// Returns `destinations` from the first one on that lacks an intact copy.
    async fn skip_intact<'a>(
        &self,
        mut destinations: &'a [ImportDestination],
    ) -> Result<&'a [ImportDestination], TransferError> {
        while let [first, rest @ ..] = destinations
            && self.has_intact_copy(first).await?
        {
            destinations = rest;
        }
        Ok(destinations)
    }

    /// Whether an undamaged copy of the body is already stored, so that the import can skip it. Reads the copy from disk, because the cache
    /// index does not show damage and the operator may be importing the bundle as a repair.
    async fn has_intact_copy(
        &self,
        destination: &ImportDestination,
    ) -> Result<bool, TransferError> {
        let request = self.request(destination)?;
        // If the ledger already listed the key, go on even if the assigned member lacks it: others may have intact or damaged copies.
        if !self.is_stored_at_holder(destination, true).await?
            && !self.known_keys.contains(request.key())
        {
            return Ok(false);
        }
        let check = Box::pin(self.access.checker.read_back(request.key())).await;
        match check.covers_all(self.access.members.local_id()) {
            Ok(true) => self.is_stored(destination).await,
            Ok(false) => self.is_stored_at_holder(destination, false).await,
            Err(reason) => {
                Err(TransferError::Unverifiable(destination.path.clone(), reason.to_string()))
            }
        }
    }

    fn headers(
        &self,
        destination: &ImportDestination,
        request: &ProxyRequest,
        digest: &Digest,
        len: u64,
    ) -> HeaderMap {
        let mut headers = file_headers(digest, len);
        // A shared body may also belong to a file of the service.
        if destination.is_own && !request.is_for_shared_body() {
            TransferMirror::mark_as_own(&mut headers);
        }
        if self.keys_with_credentials.contains(request.key()) {
            TransferMirror::bind_to_credentials(&mut headers);
        }
        headers
    }

    async fn is_stored(&self, destination: &ImportDestination) -> Result<bool, TransferError> {
        let request = self.request(destination)?;
        let holder = self.holders.head_holder(&request, destination.len());
        self.holders.is_stored_anywhere(holder, &request, destination.presence_call(false)).await
    }

    async fn is_stored_at_holder(
        &self,
        destination: &ImportDestination,
        is_use: bool,
    ) -> Result<bool, TransferError> {
        let request = self.request(destination)?;
        let holder = self.holders.head_holder(&request, destination.len());
        Ok(self
            .holders
            .send(holder, &request, &destination.presence_call(is_use), None)
            .await?
            .is_some())
    }

    fn request(&self, destination: &ImportDestination) -> Result<ProxyRequest, TransferError> {
        let request = destination.request()?;
        if self.is_for_one_route {
            destination.site.require_unshared(&request)?;
        }
        Ok(request)
    }
}

/// Lists the bodies to store for an artifact, as `(hex digest, destination, length)`.
fn body_destinations(
    (site, artifact): &RecordWithMirror,
    mode: ImportMode,
) -> Vec<(String, ImportDestination, u64)> {
    let kind = artifact.kind;
    let mut destinations = Vec::new();
    for file in &artifact.files {
        let Some(hex) = &file.blob else { continue };
        let mut paths = vec![artifact.path_of(file)];
        if mode == ImportMode::Blobs {
            // Skip files that are served without a URL mapping, because a blobs-only import must not give clients access to a file.
            if kind.rules().name_fields(artifact, file).is_none() {
                continue;
            }
            // Also store the file under `main`, because a file in Git is found only under the path that a client requests.
            let branch = straightway_mirrors::HubRequest::MAIN;
            if kind.family() == Family::Hub
                && file.digest.algorithm().is_git()
                && artifact.tags.contains(branch)
            {
                let branch_record =
                    ArtifactRecord::new(kind, artifact.repository.clone(), branch.to_owned());
                paths.push(branch_record.path_of(file));
            }
        }
        let destination = |path| ImportDestination {
            site: site.clone(),
            path,
            form: EntrySelector::of(file),
            is_own: artifact.is_own,
        };
        destinations
            .extend(paths.into_iter().map(|path| (hex.clone(), destination(path), file.size)));
    }
    destinations
}

/// Adds the digests that a file's record and its URL state, unless `digests` has them.
fn add_digests(digests: &mut Vec<Digest>, recorded: &Digest, request: &ProxyRequest) {
    for digest in [recorded.clone()].into_iter().chain(TransferMirror::digest_in(request)) {
        if !digests.contains(&digest) {
            digests.push(digest);
        }
    }
}
