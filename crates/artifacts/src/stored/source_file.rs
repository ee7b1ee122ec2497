//! [`SourceFile`]: reads one stored file, and hashes only what is not yet known about it.
use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::TryStreamExt as _;
use straightway_mirrors::{Algorithm, Digest, Hasher};
use straightway_proxy::transfer::{
    BodyHasher, EntrySelector, ExpectedFile, FoundBody, HolderCall, HolderClient, SliceChecksum,
    TransferError, TransferMirror,
};

use super::artifact::ArtifactFile;
use super::pieces::PieceWriter;

/// Files up to this length are always hashed, because a download does not mark them as verified.
const MAX_HASHED_BYTES: u64 = 16 * 1024;

/// The stored file from which to read each blob of a bundle, keyed by the blob's hex digest.
pub(crate) type BlobSources = BTreeMap<String, SourceFile>;

/// Identifies a stored file to read from a mirror's cache.
pub(crate) struct SourceFile {
    site: Arc<TransferMirror>,
    /// The path, relative to the mirror's path.
    path: String,
    len: Option<u64>,
    /// The body's digest according to the origin.
    digest: Option<Digest>,
    /// The cache key under which the body was found when the stored artifacts were listed.
    key: Option<String>,
    /// The CRC of an earlier read, which has found the file's digests.
    pub(crate) checksum: Option<u32>,
}

/// The result of [`SourceFile::read`].
pub(crate) struct FileReading {
    pub(crate) len: u64,
    pub(crate) checksum: Option<u32>,
    pub(crate) digests: Vec<Digest>,
    /// The file's length times the number of digests that had to be computed.
    pub(crate) hashed_bytes: u64,
}

impl SourceFile {
    pub(crate) fn new(site: &Arc<TransferMirror>, path: &str, digest: Option<Digest>) -> Self {
        Self {
            site: site.clone(),
            path: path.to_owned(),
            len: None,
            digest,
            key: None,
            checksum: None,
        }
    }

    pub(crate) fn from_file(site: &Arc<TransferMirror>, file: &ArtifactFile) -> Self {
        Self {
            len: file.len,
            key: file.body_key.clone(),
            ..Self::new(site, &file.path, file.digest.clone())
        }
    }

    /// Opens the stored body on any member.
    pub(crate) async fn open(&self, holders: &HolderClient) -> Result<FoundBody, TransferError> {
        for form in self.forms() {
            let call = HolderCall::ReadAny { file: Some(self.expected()), skip: 0 };
            if let Some(body) = holders.ask(&self.site.request(&self.path, &form)?, call).await? {
                return Ok(body);
            }
        }
        Err(self.unreadable_error())
    }

    /// Reads the file into `output`, and finds its digests by `algorithms`. Unless `hashes_all` is set, it computes no digest that is
    /// already verified.
    pub(crate) async fn read(
        &self,
        holders: &HolderClient,
        algorithms: &[Algorithm],
        hashes_all: bool,
        mut output: Option<&mut PieceWriter>,
    ) -> Result<FileReading, TransferError> {
        let verified_body = if hashes_all { None } else { self.open_verified(holders).await? };
        let ((len, mut body), mut digests) = match verified_body {
            Some(body) => (body, Vec::from_iter(self.digest.clone())),
            None => (self.open(holders).await?, Vec::new()),
        };
        let mut unknown: Vec<_> = algorithms.iter().copied().map(Digest::zero).collect();
        unknown.dedup();
        unknown.retain(Digest::is_verifiable);
        unknown
            .retain(|digest| digests.iter().all(|known| known.algorithm() != digest.algorithm()));
        let mut hasher = (!unknown.is_empty()).then(|| BodyHasher::new(&unknown, len));
        // If a file is read twice, a CRC shows that the second read has the bytes of the first.
        let mut checksum =
            (output.is_none() || self.checksum.is_some()).then(SliceChecksum::default);
        let mut read_bytes = 0;
        while let Some(bytes) = body.try_next().await? {
            read_bytes += bytes.len() as u64;
            if let Some(hasher) = &mut hasher {
                hasher.update(bytes.clone()).await?;
            }
            if let Some(checksum) = &mut checksum {
                checksum.update(&bytes);
            }
            if let Some(output) = &mut output {
                output.write(bytes).await?;
            }
        }
        let checksum = checksum.as_mut().map(SliceChecksum::take);
        if read_bytes != len || self.checksum.is_some() && self.checksum != checksum {
            return Err(self.unreadable_error());
        }
        if let Some(hasher) = hasher {
            digests.extend(hasher.finish().await?.iter().map(Hasher::actual));
        }
        if digests.iter().any(|digest| self.contradicts(digest)) {
            return Err(self.unreadable_error());
        }
        Ok(FileReading { len, checksum, digests, hashed_bytes: len * unknown.len() as u64 })
    }

    pub(crate) fn unreadable_error(&self) -> TransferError {
        TransferError::Unreadable(self.path.clone())
    }

    async fn open_verified(
        &self,
        holders: &HolderClient,
    ) -> Result<Option<FoundBody>, TransferError> {
        if self.digest.is_some() && self.len > Some(MAX_HASHED_BYTES) {
            for form in self.forms() {
                let request = self.site.request(&self.path, &form)?;
                if let Some(body) = holders.read_verified(&request, &self.expected()).await {
                    return Ok(Some(body));
                }
            }
        }
        Ok(None)
    }

    fn contradicts(&self, actual: &Digest) -> bool {
        self.digest
            .as_ref()
            .is_some_and(|digest| digest.algorithm() == actual.algorithm() && digest != actual)
    }

    /// Where to look: first for a blob, which is keyed by its digest, and then for a body that is keyed by its URL.
    fn forms(&self) -> Vec<EntrySelector> {
        let sha256 = self.digest.clone().filter(|digest| digest.algorithm() == Algorithm::Sha256);
        let blob_form =
            sha256.map(|digest| EntrySelector::Bytes(digest, self.len.unwrap_or_default()));
        blob_form.into_iter().chain([EntrySelector::Any]).collect()
    }

    fn expected(&self) -> ExpectedFile {
        ExpectedFile {
            digest: self.digest.as_ref().map(ToString::to_string),
            len: self.len,
            seen_at: self.key.clone(),
        }
    }
}
