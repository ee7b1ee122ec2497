//! [`PartHasher`]: computes the fingerprint of each part of a body, and the digest of all of them, in one read.
use std::io;

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::stream::BoxStream;
use straightway_mirrors::Hasher;
use straightway_proxy::BackgroundHasher;

use crate::cluster::Fingerprint;

/// Hashes the parts of one body on another thread, while the next bytes are read. Its methods fail if the node is shutting down.
pub(super) struct PartHasher(BackgroundHasher<Box<PartHashes>>);

pub(super) struct PartHashes {
    /// The hash of all parts, if the caller has asked for it.
    pub(super) body: Option<Hasher>,
    /// The fingerprint of each part, if the caller has asked for them.
    pub(super) fingerprints: Vec<Fingerprint>,
    open_part: Option<blake3::Hasher>,
}

impl PartHasher {
    pub(super) fn new(body: Option<Hasher>, needs_fingerprints: bool) -> Self {
        let open_part = needs_fingerprints.then(blake3::Hasher::new);
        let hashes = Box::new(PartHashes { body, fingerprints: Vec::new(), open_part });
        Self(
            BackgroundHasher::new(hashes, |hashes, bytes| hashes.update(bytes))
                .with_large_batches(),
        )
    }

    /// Returns the fingerprint of a single part.
    pub(super) async fn fingerprint(bytes: BoxStream<'_, Bytes>) -> Option<Fingerprint> {
        let mut hasher = Self::new(None, true);
        hasher.add_part(bytes).await.ok()?;
        hasher.finish().await.ok()?.fingerprints.pop()
    }

    /// Adds the next part of the body, and returns its length.
    pub(super) async fn add_part(&mut self, mut bytes: BoxStream<'_, Bytes>) -> io::Result<u64> {
        let mut len = 0;
        while let Some(chunk) = bytes.next().await {
            len += chunk.len() as u64;
            if !chunk.is_empty() {
                self.0.update(chunk).await?;
            }
        }
        self.0.update(Bytes::new()).await?;
        Ok(len)
    }

    pub(super) async fn finish(mut self) -> io::Result<Box<PartHashes>> {
        self.0.finish().await
    }
}

impl PartHashes {
    /// Hashes the next chunk. An empty one ends a part.
    fn update(&mut self, bytes: &[u8]) {
        if let Some(body) = &mut self.body {
            body.update(bytes);
        }
        let Some(part) = &mut self.open_part else { return };
        part.update(bytes);
        if bytes.is_empty() {
            self.fingerprints
                .push(Fingerprint { len: part.count(), blake3: part.finalize().into() });
            part.reset();
        }
    }
}
