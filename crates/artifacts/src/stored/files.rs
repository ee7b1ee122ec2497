//! Finds out how much of each file is stored.
use straightway_mirrors::{Algorithm, Digest, Preset};
use straightway_proxy::probe::{Probe, ProbeResult, StoredKey};

use super::artifact::{ArtifactFile, MissingReason};
use super::batch::ProbeBatch;
use super::repository::StoredRepository;

/// Maximum number of URLs under which the body of one file is looked up.
const MAX_URLS_PER_FILE: usize = 32;

/// A file of an artifact whose stored size has not been looked up yet.
pub(crate) struct UnmeasuredFile<'a> {
    pub(crate) name: String,
    /// The path, relative to the mirror's path.
    pub(crate) path: String,
    pub(crate) content: FileContent,
    /// The URL prefix of the file's origin.
    pub(crate) root: &'a str,
    /// Whether a stored name entry (URL-to-file mapping) points to the file.
    pub(crate) has_name_entry: bool,
    /// The keys of the URLs under which the file's body may be stored.
    pub(crate) candidate_keys: Vec<&'a StoredKey>,
    /// An ordinary cached response that contains the file directly, without a separate name entry (URL-to-file mapping).
    pub(crate) plain_response: Option<(&'a StoredKey, ProbeResult)>,
}

/// A file's expected length and digest, taken from a file list, a manifest or stored response headers.
#[derive(Debug, Clone, Default)]
pub(crate) struct FileContent {
    pub(crate) len: Option<u64>,
    pub(crate) digest: Option<Digest>,
    /// The file's `ETag`. `None` if it is unknown or can be derived from the digest.
    pub(crate) etag: Option<String>,
}

impl FileContent {
    pub(crate) fn from_probe(result: &ProbeResult) -> Self {
        let head = result.head.as_deref();
        let digest = head.and_then(|head| head.digest.as_ref()?.parse().ok());
        Self { len: result.len, digest, etag: head.and_then(|head| head.etag.clone()) }
    }

    /// Returns the digest-based cache key of the body. Returns `None` if the SHA-256 is unknown, or the origin does not share blobs between
    /// repositories.
    pub(crate) fn blob_key(&self, preset: &dyn Preset, root: &str) -> Option<String> {
        let digest =
            self.digest.as_ref().filter(|digest| digest.algorithm() == Algorithm::Sha256)?;
        preset.family().shares_blobs().then(|| format!("{root}#{digest}"))
    }
}

impl UnmeasuredFile<'_> {
    fn probes(&self, blob_key: Option<&String>) -> Vec<Probe> {
        let FileContent { len, digest, etag } = &self.content;
        let body_probe = |stem: &str, etag| Probe::Body {
            stem: stem.to_owned(),
            etag,
            len: *len,
            is_named: self.has_name_entry,
        };
        if let Some(key) = blob_key {
            return vec![body_probe(key, None)];
        }
        let etag = etag.clone().or_else(|| Some(format!("\"{}\"", digest.as_ref()?.hex())));
        let candidate_keys =
            self.candidate_keys.iter().take(if etag.is_some() { MAX_URLS_PER_FILE } else { 0 });
        candidate_keys.map(|name| body_probe(name.stem(), etag.clone())).collect()
    }
}

/// Looks up how much of each of the `files` is stored.
pub(crate) async fn measure(
    repository: &StoredRepository,
    batch: &ProbeBatch,
    files: Vec<UnmeasuredFile<'_>>,
) -> Vec<ArtifactFile> {
    let mut probes = Vec::new();
    let mut pending_files = Vec::with_capacity(files.len());
    for file in files {
        let blob_key = file.content.blob_key(repository.preset, file.root);
        let file_probes = file.probes(blob_key.as_ref());
        pending_files.push((file, blob_key, file_probes.len()));
        probes.extend(file_probes);
    }
    let mut results = batch.probe(probes).await.into_iter();
    let measure_file =
        |(file, blob_key, probe_count): (UnmeasuredFile<'_>, Option<String>, usize)| {
            let mut path = file.path;
            let mut body_key = blob_key.clone();
            let mut best_result = ProbeResult::default();
            let has_name_entry = file.has_name_entry || file.plain_response.is_some();
            let candidate_keys = file
                .candidate_keys
                .iter()
                .filter(|_| blob_key.is_none())
                .map(|stored_key| Some(*stored_key))
                .chain([None]);
            let keyed_results = results.by_ref().take(probe_count).zip(candidate_keys);
            for (result, stored_key) in
                keyed_results.chain(file.plain_response.map(|(key, result)| (result, Some(key))))
            {
                if let Some(stored_key) =
                    stored_key.filter(|_| result.is_found && !best_result.is_whole())
                {
                    path = repository.path_of(stored_key);
                    body_key = Some(stored_key.key.clone());
                }
                best_result = best_result.merge(result);
            }
            let len = file.content.len.or(best_result.len);
            let missing = match () {
                () if has_name_entry && best_result.is_whole() => None,
                () if len > Some(repository.max_len) => Some(MissingReason::TooLarge),
                () if best_result.was_evicted && !best_result.is_whole() => {
                    Some(MissingReason::Evicted)
                }
                () => Some(MissingReason::NeverFetched),
            };
            let stored_bytes = if has_name_entry { best_result.stored_bytes } else { 0 };
            let name = file.name;
            let digest = file.content.digest;
            let has_body = best_result.is_found;
            ArtifactFile {
                name,
                path,
                len,
                digest,
                stored_bytes,
                missing,
                is_kept: false,
                body_key,
                has_name_entry,
                has_body,
            }
        };
    pending_files.into_iter().map(measure_file).collect()
}
