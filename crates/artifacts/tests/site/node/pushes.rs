//! The requests of a push, as the data listener passes them on.
use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use straightway_artifacts::KeepError;
use straightway_artifacts::commands::{PushedBytes, Uploads};
use straightway_mirrors::Digest;
use straightway_mirrors::push::{Reference, Upload};

use super::commands::{OPERATOR, REQUESTER};
use super::start::Node;
use crate::world::builds::{IMAGE, digest_of};

#[derive(Debug, Clone)]
pub(crate) enum PushStep {
    /// `HEAD` of a blob, by a client that may push.
    Check(Digest),
    /// The same before its login.
    CheckAsStranger(Digest),
    /// `HEAD` of a published manifest, by a client that may push.
    CheckManifest(Reference),
    Mount(Digest, &'static str),
    Patch(Upload, Bytes),
    Put(Upload, Digest, Bytes),
    Cancel(Upload),
    Manifest(Reference, Bytes),
    Delete(Reference),
}

impl Node {
    /// Returns whether the repository has what a step asks for. Other steps return `true`.
    pub(crate) async fn push(&self, step: PushStep) -> Result<bool, KeepError> {
        let pusher = &self.artifacts.pusher;
        let target = pusher.open(&self.proxy, (&OPERATOR, &REQUESTER), IMAGE)?;
        let uploads = Uploads(&target);
        match step {
            PushStep::Check(digest) => return target.promise_blob(&digest).await,
            PushStep::CheckAsStranger(digest) => {
                target.promise_if_published(&digest).await?;
                return Ok(self.download_at(&format!("/v2/{IMAGE}/blobs/{digest}")).await.is_ok());
            }
            PushStep::CheckManifest(reference) => {
                return Ok(!pusher.manifests(&target).has_lost_file(&reference).await?);
            }
            PushStep::Mount(digest, source) => return target.mount(&digest, source).await,
            PushStep::Patch(upload, bytes) => {
                let digest = digest_of(&bytes).parse().expect("a digest");
                uploads.append(uploads.current(upload).await?, body(bytes), digest).await?;
            }
            PushStep::Put(upload, digest, bytes) => {
                uploads.finish(upload, &digest, (body(bytes), None)).await?;
            }
            PushStep::Cancel(upload) => uploads.cancel(uploads.current(upload).await?).await?,
            PushStep::Manifest(reference, bytes) => {
                pusher.manifests(&target).put(&reference, bytes.into()).await?;
            }
            PushStep::Delete(reference) => pusher.manifests(&target).delete(&reference).await?,
        }
        Ok(true)
    }

    /// The rows of `ls`, each as its digest, its tags, and whether it is whole and all kept.
    pub(crate) async fn pushed_images(
        &self,
    ) -> Result<Vec<(String, Vec<String>, bool)>, KeepError> {
        let name = format!("docker:{IMAGE}").parse().expect("a name");
        let (images, _) = self.artifacts.finder.find(&name).await?;
        let rows = images.into_iter().filter_map(|image| {
            let is_sound = image.is_complete() && image.files.iter().all(|file| file.is_kept);
            Some((image.revision?, image.pointers, is_sound))
        });
        Ok(rows.collect())
    }
}

fn body(bytes: Bytes) -> PushedBytes<'static> {
    PushedBytes { len: bytes.len() as u64, stream: stream::iter([Ok(bytes)]).boxed() }
}
