//! [`Client`]: the requests of one push, each of which goes to the next member.
use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use straightway_artifacts::KeepError;
use straightway_mirrors::Digest;
use straightway_mirrors::push::{Reference, Upload};

use super::Run;
use crate::node::pushes::PushStep;
use crate::node::start::Node;
use crate::scenario::Pick;
use crate::world::builds::{Artifact, digest_of};

static UPLOADS: AtomicU64 = AtomicU64::new(0);

#[derive(Debug, Clone, Copy)]
pub(super) struct Push {
    pub(super) artifact: Artifact,
    /// The tag of a build.
    pub(super) tag: &'static str,
    pub(super) form: Form,
    pub(super) first_member: Pick,
}

/// How a client uploads a blob.
#[derive(Debug, Clone, Copy)]
pub(super) enum Form {
    /// As containerd, which asks for blobs before it logs in.
    Put,
    Patch,
    Chunks,
}

pub(super) struct Client {
    member: Pick,
    /// The requests to come. Those for a blob begin with its `HEAD`.
    files: VecDeque<VecDeque<PushStep>>,
}

impl Client {
    pub(super) fn new(push: Push) -> Self {
        let mut content = push.artifact.content();
        let root = content.manifests.pop().expect("a manifest");
        let tag = match push.artifact {
            Artifact::Build(_) => Some(push.tag.to_owned()),
            attachment => attachment.signature_tag(),
        };
        let reference = tag.map_or_else(|| Reference::Digest(digest(&root)), Reference::Tag);
        let platforms =
            content.manifests.into_iter().map(|it| (Reference::Digest(digest(&it)), it));
        let manifests = platforms.chain([(reference, root)]);
        let blobs = content.blobs.iter().map(|blob| requests_for(blob, push.form).into());
        let manifests = manifests.map(|(name, bytes)| [PushStep::Manifest(name, bytes)].into());
        Self { member: push.first_member, files: blobs.chain(manifests).collect() }
    }

    /// Goes on until at most `count` requests are left.
    pub(super) fn send_all_but(&mut self, run: &Run, count: usize) -> Result<(), KeepError> {
        while self.files.iter().map(VecDeque::len).sum::<usize>() > count
            && let Some((pick, step)) = self.next_request()
        {
            self.take_answer(run.send(pick, step)?);
        }
        Ok(())
    }

    pub(super) async fn send_all_to(mut self, node: &Node) -> Result<(), KeepError> {
        while let Some((_, step)) = self.next_request() {
            self.take_answer(Box::pin(node.push(step)).await?);
        }
        Ok(())
    }

    pub(super) fn next_request(&self) -> Option<(Pick, PushStep)> {
        Some((self.member, self.files.front()?.front()?.clone()))
    }

    pub(super) fn take_answer(&mut self, has_blob: bool) {
        self.member += 1;
        let requests = self.files.front_mut().expect("a request");
        let was_check =
            matches!(requests.pop_front(), Some(PushStep::Check(_) | PushStep::CheckAsStranger(_)));
        if requests.is_empty() || was_check && has_blob {
            self.files.pop_front();
        }
    }
}

pub(super) fn digest(bytes: &[u8]) -> Digest {
    digest_of(bytes).parse().expect("a digest")
}

pub(super) fn new_upload() -> Upload {
    Upload::new(UPLOADS.fetch_add(1, Ordering::Relaxed).into())
}

fn requests_for(blob: &Bytes, form: Form) -> Vec<PushStep> {
    let digest = digest(blob);
    let mut upload = new_upload();
    let (check, chunks, last) = match form {
        Form::Put => (PushStep::CheckAsStranger(digest.clone()), Vec::new(), blob.clone()),
        Form::Patch => (PushStep::Check(digest.clone()), vec![blob.clone()], Bytes::new()),
        Form::Chunks => {
            let [one, two] = [blob.len().div_ceil(3), blob.len() / 2 + 1];
            let chunks = vec![blob.slice(..one), blob.slice(one..two)];
            (PushStep::Check(digest.clone()), chunks, blob.slice(two..))
        }
    };
    let mut requests = vec![check];
    for chunk in chunks {
        let next = upload.after(chunk.len() as u64).expect("few chunks");
        requests.push(PushStep::Patch(std::mem::replace(&mut upload, next), chunk));
    }
    requests.push(PushStep::Put(upload, digest, last));
    requests
}
