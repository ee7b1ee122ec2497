//! An upload: the body is written into this node's cache, and then the object is published in the cache or in the cluster.
use straightway_proxy::TimedWriter;

use super::ObjectError;
use super::{cluster, local};

/// An object whose body is coming in. Nothing is stored unless [`Self::finish`] succeeds.
pub(crate) struct ObjectUpload<'a> {
    pub(super) writer: TimedWriter,
    pub(super) put: PendingPut<'a>,
}

/// The state needed to commit a PUT once the body has been written, on a standalone node or in a cluster.
pub(super) enum PendingPut<'a> {
    Local(local::LocalPut<'a>),
    Cluster(cluster::ClusterPut<'a>),
}

impl ObjectUpload<'_> {
    /// Writes the next chunk of the body.
    pub(crate) async fn write(&mut self, chunk: &[u8]) -> Result<(), ObjectError> {
        Ok(self.writer.write(chunk).await?)
    }

    /// Returns the number of bytes written so far.
    pub(crate) fn written(&self) -> u64 {
        self.writer.written()
    }

    /// Makes the object visible under its key. Returns `true` if it replaced an existing object. `digest` is the SHA-256 of the body.
    pub(crate) async fn finish(self, digest: [u8; 32]) -> Result<bool, ObjectError> {
        match self.put {
            PendingPut::Local(put) => put.finish(self.writer, digest).await,
            PendingPut::Cluster(put) => put.finish(self.writer, digest).await,
        }
    }
}
