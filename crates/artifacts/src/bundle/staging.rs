//! [`Staging`]: verified blobs that wait in the data directory until their import may replace files.
use std::io::{self, SeekFrom};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use straightway_mirrors::Digest;
use straightway_mirrors::bundle::{BundleBlob, EntryName};
use straightway_proxy::transfer::{BodyHasher, TransferError, TransferStream};
use tokio::fs::File;
use tokio::io::{AsyncReadExt as _, AsyncSeekExt as _, AsyncWriteExt as _};
use tokio::task::spawn_blocking;

use crate::ledger::SiteLedger;

/// The space that staging leaves free on a member, which stops if its Raft log cannot grow.
const MEMBER_RESERVE_BYTES: u64 = 64 << 20;
const READ_BYTES: usize = 1 << 20;

/// The staged blobs of one import. They share a file without a name, so even a killed process leaves none behind.
pub(super) struct Staging {
    folder: PathBuf,
    reserve_bytes: u64,
    file: Option<File>,
    /// The blobs from the shortest to the longest, each with its offset.
    blobs: Vec<(BundleBlob, u64)>,
}

impl Staging {
    pub(super) fn new(ledger: &SiteLedger) -> Self {
        Self {
            folder: ledger.copy.storage.checks_file.with_file_name(""),
            reserve_bytes: ledger.cluster().map_or(0, |_| MEMBER_RESERVE_BYTES),
            file: None,
            blobs: Vec::new(),
        }
    }

    /// Appends a blob, which must have all `digests`.
    pub(super) async fn push(
        &mut self,
        blob: &BundleBlob,
        digests: &[Digest],
        mut bytes: TransferStream<'_>,
    ) -> Result<(), TransferError> {
        let folder = self.folder.clone();
        let file = self.file.take();
        let opening = spawn_blocking(move || file.map_or_else(|| create_unnamed(&folder), Ok));
        let failed = |error| staging_error(&self.folder, &error);
        let file = opening.await.map_err(|_| TransferError::Interrupted)?.map_err(failed)?;
        let file = self.file.insert(file);
        let offset = file.seek(SeekFrom::End(0)).await.map_err(failed)?;
        let mut hasher = BodyHasher::new(digests, blob.len);
        let mut needed_bytes = blob.len.saturating_add(self.reserve_bytes);
        while let Some(chunk) = bytes.try_next().await? {
            // Check before each write, because another import may be taking the same space.
            require_space(self.folder.clone(), needed_bytes).await.map_err(failed)?;
            needed_bytes = needed_bytes.saturating_sub(chunk.len() as u64);
            file.write_all(&chunk).await.map_err(failed)?;
            hasher.update(chunk).await?;
        }
        file.flush().await.map_err(failed)?;
        hasher.verify(&EntryName::Blob(blob.hex.clone()).to_string()).await?;
        let position = self.blobs.partition_point(|(other, _)| other.len <= blob.len);
        self.blobs.insert(position, (blob.clone(), offset));
        Ok(())
    }

    /// Takes out the longest blob. If the cache has no room for it beside its old bytes, the import then fails before it replaces a file.
    pub(super) async fn pop(
        &mut self,
    ) -> Result<Option<(BundleBlob, TransferStream<'_>)>, TransferError> {
        let (Some(file), Some((blob, offset))) = (&mut self.file, self.blobs.pop()) else {
            return Ok(None);
        };
        let folder = &self.folder;
        let failed = move |error: io::Error| staging_error(folder, &error);
        file.seek(SeekFrom::Start(offset)).await.map_err(failed)?;
        let chunks = stream::try_unfold(file.take(blob.len), |mut rest| async move {
            let mut chunk = Vec::with_capacity(READ_BYTES);
            let len = rest.read_buf(&mut chunk).await?;
            io::Result::Ok((len > 0).then(|| (Bytes::from(chunk), rest)))
        });
        Ok(Some((blob, chunks.map_err(failed).boxed())))
    }
}

fn create_unnamed(folder: &Path) -> io::Result<File> {
    std::fs::create_dir_all(folder)?;
    let number = getrandom::u64().map_err(|error| io::Error::other(error.to_string()))?;
    let path = folder.join(format!("import-{number:x}"));
    let file = std::fs::File::create_new(&path)?;
    std::fs::remove_file(path)?;
    Ok(file.into())
}

async fn require_space(folder: PathBuf, bytes: u64) -> io::Result<()> {
    let system = spawn_blocking(move || rustix::fs::statvfs(folder)).await??;
    if system.f_bavail.saturating_mul(system.f_frsize) < bytes {
        let reason = format!("a file still needs {} MiB of free space", bytes.div_ceil(1 << 20));
        return Err(io::Error::new(io::ErrorKind::StorageFull, reason));
    }
    Ok(())
}

fn staging_error(folder: &Path, error: &io::Error) -> TransferError {
    TransferError::NoSpace(format!(
        "the bundle replaces kept or imported files, but their new bytes cannot wait in {} ({error}); make room on that disk or check it, and import again",
        folder.display()
    ))
}
