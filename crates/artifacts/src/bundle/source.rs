//! [`BlobSource`]: the blobs of a bundle that can be read in any order, and how many of them an import works on at once.
use std::sync::OnceLock;

use futures_util::future::BoxFuture;
use futures_util::{StreamExt as _, stream};
use straightway_mirrors::bundle::BundleBlob;
use straightway_proxy::transfer::{TransferError, TransferStream};
use tokio::sync::Semaphore;

/// Maximum number of blobs in progress. Short ones mostly wait for the journal, and share its writes.
const MAX_BLOBS: usize = 32;
/// A blob of this length counts as long. Shorter ones count in proportion.
const LONG_BLOB_BYTES: u32 = 4 << 20;
/// Maximum number of long blobs in progress, because each takes about 8 MiB of buffers.
const MAX_LONG_BLOBS: usize = 8;

/// Supplies the blobs of a bundle on demand, as a file or a folder can.
pub trait BlobSource: Send + Sync {
    /// Opens the unverified bytes of `blob`. Several blobs may be open at once.
    fn open<'a>(
        &'a self,
        blob: &'a BundleBlob,
    ) -> BoxFuture<'a, Result<TransferStream<'a>, TransferError>>;

    /// The BLAKE3 of `blob`, if the source has a valid seal for it. The import then checks that in place of the SHA-256, so it must never
    /// come from a bundle.
    fn sealed_hash<'a>(&'a self, _blob: &'a BundleBlob) -> BoxFuture<'a, Option<blake3::Hash>> {
        Box::pin(async { None })
    }
}

/// Runs `work` for several `blobs` at once, and begins them in order. After an error it begins no more, but finishes those in progress,
/// which a repeated import then skips.
pub(super) async fn for_each_blob<F: Future<Output = Result<(), TransferError>>>(
    blobs: Vec<BundleBlob>,
    work: impl Fn(BundleBlob) -> F,
) -> Result<(), TransferError> {
    // A long blob waits for the disk after each slice, so a core needs two. More would only add to what an interruption loses.
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let budget = Semaphore::new((2 * cores).min(MAX_LONG_BLOBS) * LONG_BLOB_BYTES as usize);
    let first_error = OnceLock::new();
    let run = |blob: BundleBlob| async {
        let weight = u32::try_from(blob.len).unwrap_or(u32::MAX).min(LONG_BLOB_BYTES);
        let _permit = budget.acquire_many(weight).await;
        if first_error.get().is_none()
            && let Err(error) = work(blob).await
        {
            first_error.get_or_init(|| error);
        }
    };
    stream::iter(blobs).for_each_concurrent(MAX_BLOBS, run).await;
    first_error.into_inner().map_or(Ok(()), Err)
}
