//! Finds out how much of each file is stored.
use straightway_mirrors::{Algorithm, Digest, Preset};
use straightway_proxy::probe::{Probe, ProbeResult, StoredKey};

use super::artifact::{ArtifactFile, MissingReason};
use super::batch::ProbeBatch;
use super::repository::StoredRepository;

/// Maximum number of URLs under which the body of one file is looked up.
const MAX_URLS_PER_FILE: usize = 32;

/// A file of an artifact whose stored size has not been looked up yet.
pub(super) struct UnmeasuredFile<'a> {
    pub(super) name: String,
    /// The path, relative to the mirror's path.
    pub(super) path: String,
    pub(super) content: FileContent,
    /// The URL prefix of the file's origin.
    pub(super) root: &'a str,
    /// Whether a stored name entry (URL-to-file mapping) points to the file.
    pub(super) is_named: bool,
    /// The keys of the URLs under which the file's body may be stored.
    pub(super) places: Vec<&'a StoredKey>,
    /// An ordinary cached response that contains the file directly, without a separate name entry (URL-to-file mapping).
    pub(super) whole: Option<(&'a StoredKey, ProbeResult)>,
}

/// A file's expected length and digest, taken from a file list, a manifest or stored response headers.
#[derive(Debug, Clone, Default)]
pub(super) struct FileContent {
    pub(super) len: Option<u64>,
    pub(super) digest: Option<Digest>,
    /// The file's `ETag`. `None` if it is unknown or can be derived from the digest.
    pub(super) etag: Option<String>,
}

impl FileContent {
    pub(super) fn from_probe(probed: &ProbeResult) -> Self {
        let head = probed.head.as_deref();
        let digest = head.and_then(|head| head.digest.as_ref()?.parse().ok());
        Self { len: probed.len, digest, etag: head.and_then(|head| head.etag.clone()) }
    }

    /// Returns the digest-based cache key of the body. Returns `None` if the SHA-256 is unknown, or the origin does not share blobs between
    /// repositories.
    pub(super) fn blob_key(&self, preset: &dyn Preset, root: &str) -> Option<String> {
        let digest =
            self.digest.as_ref().filter(|digest| digest.algorithm() == Algorithm::Sha256)?;
        preset.has_blobs().then(|| format!("{root}#{digest}"))
    }
}

impl UnmeasuredFile<'_> {
    fn probes(&self, blob_key: Option<&String>) -> Vec<Probe> {
        let FileContent { len, digest, etag } = &self.content;
        let body = |stem: &str, etag| Probe::Body {
            stem: stem.to_owned(),
            etag,
            len: *len,
            is_named: self.is_named,
        };
        if let Some(key) = blob_key {
            return vec![body(key, None)];
        }
        let etag = etag.clone().or_else(|| Some(format!("\"{}\"", digest.as_ref()?.hex())));
        let places = self.places.iter().take(if etag.is_some() { MAX_URLS_PER_FILE } else { 0 });
        places.map(|name| body(name.stem(), etag.clone())).collect()
    }
}

/// Looks up how much of each file in `wanted` is stored.
pub(super) async fn measure(
    repository: &StoredRepository,
    batch: &ProbeBatch,
    wanted: Vec<UnmeasuredFile<'_>>,
) -> Vec<ArtifactFile> {
    let mut probes = Vec::new();
    let mut asked = Vec::with_capacity(wanted.len());
    for file in wanted {
        let blob_key = file.content.blob_key(repository.preset, file.root);
        let file_probes = file.probes(blob_key.as_ref());
        asked.push((file, blob_key, file_probes.len()));
        probes.extend(file_probes);
    }
    let mut findings = batch.probe(probes).await.into_iter();
    let measured = |(file, blob_key, count): (UnmeasuredFile<'_>, Option<String>, usize)| {
        let mut path = file.path;
        let mut body_key = blob_key.clone();
        let mut best = ProbeResult::default();
        let is_named = file.is_named || file.whole.is_some();
        let places = file
            .places
            .iter()
            .filter(|_| blob_key.is_none())
            .map(|place| Some(*place))
            .chain([None]);
        let beside = findings.by_ref().take(count).zip(places);
        for (probed, place) in beside.chain(file.whole.map(|(key, probed)| (probed, Some(key)))) {
            if let Some(place) = place.filter(|_| probed.is_found && !best.is_whole()) {
                path = repository.path_of(place);
                body_key = Some(place.key.clone());
            }
            best = best.or(probed);
        }
        let len = file.content.len.or(best.len);
        let missing = match () {
            () if is_named && best.is_whole() => None,
            () if len > Some(repository.max_len) => Some(MissingReason::TooLarge),
            () if best.was_evicted && !best.is_whole() => Some(MissingReason::Evicted),
            () => Some(MissingReason::NeverFetched),
        };
        let stored_bytes = if is_named { best.stored_bytes } else { 0 };
        let name = file.name;
        let digest = file.content.digest;
        let has_body = best.is_found;
        ArtifactFile {
            name,
            path,
            len,
            digest,
            stored_bytes,
            missing,
            is_kept: false,
            body_key,
            is_named,
            has_body,
        }
    };
    asked.into_iter().map(measured).collect()
}
