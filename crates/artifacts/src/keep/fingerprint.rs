//! [`PartHasher`]: computes the fingerprint of each part of a body, and the digest of all of them, in one read.
use bytes::Bytes;
use futures_util::{Stream, StreamExt as _};
use straightway_mirrors::Hasher;
use straightway_proxy::BackgroundHasher;

use crate::cluster::Fingerprint;

#[derive(Debug, Default)]
pub(super) struct PartHasher {
    /// The running hash of the whole body, across all parts read so far. `None` if the caller needs no digest of the whole body.
    pub(super) body: Option<Hasher>,
}

impl PartHasher {
    /// Hashes the next part of the body, and returns that part's fingerprint. Returns `None` if the node is shutting down.
    pub(super) async fn hash_part(
        &mut self,
        mut bytes: impl Stream<Item = Bytes> + Unpin,
    ) -> Option<Fingerprint> {
        let hashers = Box::new((blake3::Hasher::new(), self.body.take()));
        let hashing = BackgroundHasher::new(hashers, |hashers, bytes| {
            let (part, body) = &mut **hashers;
            part.update(bytes);
            if let Some(body) = body {
                body.update(bytes);
            }
        });
        let mut hashing = hashing.in_long_batches();
        while let Some(piece) = bytes.next().await {
            hashing.update(piece).await.ok()?;
        }
        let (part, body) = *hashing.finish().await.ok()?;
        self.body = body;
        Some(Fingerprint { len: part.count(), blake3: part.finalize().into() })
    }
}
