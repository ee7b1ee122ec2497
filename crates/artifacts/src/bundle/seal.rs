//! Seals, which spare the node the SHA-256 of a file that the command has just hashed.
//!
//! A seal is a statement under the node's key: "the bytes with this BLAKE3 have that SHA-256". The node then checks only the BLAKE3. A CRC
//! would not do, because another user who can write the folder could swap in a file with the same CRC.
use blake3::{Hash, Hasher};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use straightway_mirrors::bundle::BundleError;
use straightway_proxy::BackgroundHasher;
use straightway_proxy::transfer::{TransferError, TransferStream};

/// The key of a seal. Its holder can store any bytes under a digest, so only users who can write the cache file may learn it.
#[derive(Debug, Default)]
pub struct SealKey(pub [u8; blake3::KEY_LEN]);

impl SealKey {
    /// The length of a seal, which is a BLAKE3 followed by its MAC.
    pub const SEAL_BYTES: usize = 2 * blake3::OUT_LEN;
    /// Shorter blobs get no seal, because asking for one takes a round trip.
    pub const MIN_BLOB_BYTES: u64 = 1 << 20;

    /// States that the bytes with the BLAKE3 `hash` have the SHA-256 `hex`.
    pub fn seal(&self, hex: &str, hash: &Hash) -> Vec<u8> {
        [*hash.as_bytes(), self.mac(hex, hash).into()].concat()
    }

    /// Returns the BLAKE3 in `seal`, if that was made with this key for the SHA-256 `hex`.
    pub fn open(&self, hex: &str, seal: &[u8]) -> Option<Hash> {
        let (hash, mac) = seal.split_first_chunk()?;
        let hash = Hash::from_bytes(*hash);
        (self.mac(hex, &hash) == *mac).then_some(hash)
    }

    fn mac(&self, hex: &str, hash: &Hash) -> Hash {
        Hasher::new_keyed(&self.0).update(hash.as_bytes()).update(hex.as_bytes()).finalize()
    }
}

/// Makes the `len` bytes of the file at `path` fail unless they have the BLAKE3 `hash`. The check precedes the last chunk, because a member
/// may store a body as soon as it has all bytes.
pub(super) fn checked<'a>(
    bytes: TransferStream<'a>,
    len: u64,
    hash: Hash,
    path: &'a str,
) -> TransferStream<'a> {
    let hasher = BackgroundHasher::new(Box::new(Hasher::new()), |hasher, chunk| {
        hasher.update(chunk);
    });
    let state = (bytes, hasher.with_large_batches(), len);
    let chunks = stream::try_unfold(state, move |(mut bytes, mut hasher, remaining)| async move {
        let Some(chunk) = bytes.try_next().await? else { return Ok(None) };
        let interrupted = |_| TransferError::Interrupted;
        hasher.update(chunk.clone()).await.map_err(interrupted)?;
        let remaining = remaining.saturating_sub(chunk.len() as u64);
        if remaining == 0 && hasher.finish().await.map_err(interrupted)?.finalize() != hash {
            return Err(TransferError::from(BundleError::WrongDigest(format!("{path:?}"))));
        }
        Ok(Some((chunk, (bytes, hasher, remaining))))
    });
    chunks.boxed()
}
