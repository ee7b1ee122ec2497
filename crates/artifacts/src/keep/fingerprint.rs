//! [`PartHasher`]: computes the fingerprint of each part of a body, and the digest of all of them, in one read.
use std::io;

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _};
use straightway_mirrors::Hasher;
use straightway_proxy::BackgroundHasher;

use crate::cluster::Fingerprint;

#[derive(Debug, Default)]
pub(super) struct PartHasher {
    /// The running hash of the whole body, across all parts read so far. `None` if the caller needs no digest of the whole body.
    pub(super) body_hasher: Option<Hasher>,
}

impl PartHasher {
    /// Hashes the next part of the body, and returns that part's fingerprint. Fails if the node is shutting down.
    pub(super) async fn hash_part(
        &mut self,
        mut bytes: impl Stream<Item = Bytes> + Unpin,
    ) -> io::Result<Fingerprint> {
        let hashers = Box::new((blake3::Hasher::new(), self.body_hasher.take()));
        let hasher = BackgroundHasher::new(hashers, |hashers, bytes| {
            let (part_hasher, body_hasher) = &mut **hashers;
            part_hasher.update(bytes);
            if let Some(body_hasher) = body_hasher {
                body_hasher.update(bytes);
            }
        });
        let mut hasher = hasher.with_large_batches();
        while let Some(chunk) = bytes.next().await {
            hasher.update(chunk).await?;
        }
        let (part_hasher, body_hasher) = *hasher.finish().await?;
        self.body_hasher = body_hasher;
        Ok(Fingerprint { len: part_hasher.count(), blake3: part_hasher.finalize().into() })
    }
}
