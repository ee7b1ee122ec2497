//! [`BlobRequests`]: the requests below `blobs/uploads/`.
use std::io::{BufRead, Write as _};
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt as _, TryFutureExt as _, TryStreamExt as _, future, stream};
use http::header::CONTENT_RANGE;
use http::request::Parts;
use http::{Method, Response, StatusCode};
use http_body::Body as _;
use http_body_util::BodyExt as _;
use straightway_artifacts::commands::{PushedBytes, Uploads};
use straightway_mirrors::package::PackageError;
use straightway_mirrors::push::Upload;
use straightway_mirrors::{Digest, Hasher};
use straightway_proxy::Route;
use straightway_proxy::transfer::TransferError;
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::answer::{self, Refusal};
use super::call::PushCall;
use crate::http::admission::check_read_access;
use crate::http::body::Body;
use crate::http::exchange::Exchange;
use crate::http::problem::Problem;
use crate::http::proxied::spool::{self, Spool, SpoolWriter, SpooledRange, Uploader};
use crate::http::request_body::RequestBody;

/// How long the rest of a refused blob is read.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(20);

type Answer = Result<Response<Body>, Refusal>;

/// One request of a client that may push.
pub(super) struct BlobRequests<'a> {
    pub(super) exchange: &'a Exchange,
    pub(super) route: &'a Arc<Route>,
    pub(super) parts: &'a Parts,
    pub(super) call: &'a PushCall,
}

impl BlobRequests<'_> {
    pub(super) async fn begin(&self, mount: Option<(Digest, String)>) -> Answer {
        if let Some((digest, source)) =
            mount.filter(|(digest, source)| self.may_read(source, digest))
        {
            let created = answer::blob_created(self.call.folder(), &digest);
            let mounting = self
                .call
                .run(|_, target| Box::pin(async move { target.mount(&digest, &source).await }));
            if mounting.await? {
                return Ok(created);
            }
        }
        Ok(answer::upload(StatusCode::ACCEPTED, self.call.folder(), new_upload()?))
    }

    pub(super) async fn status(&self, upload: Upload) -> Answer {
        Ok(answer::upload(StatusCode::NO_CONTENT, self.call.folder(), self.current(upload).await?))
    }

    pub(super) async fn cancel(&self, upload: Upload) -> Answer {
        let upload = self.current(upload).await?;
        self.call.run(move |_, target| Box::pin(Uploads(target).cancel(upload))).await?;
        Ok(answer::empty(StatusCode::NO_CONTENT, []))
    }

    /// The chunk waits in the spool, because its key has its digest.
    pub(super) async fn append(&self, upload: Upload, body: RequestBody) -> Answer {
        let upload = self.current(upload).await?;
        self.check_range(upload, &body)?;
        let (chunk, digest) = self.spool(body).await?;
        let storing =
            self.call.run(move |_, target| Box::pin(Uploads(target).append(upload, chunk, digest)));
        Ok(answer::upload(StatusCode::ACCEPTED, self.call.folder(), storing.await?))
    }

    /// A body with a length goes straight into the cache.
    pub(super) async fn finish(
        &self,
        upload: Option<Upload>,
        digest: Digest,
        mut body: RequestBody,
    ) -> Answer {
        let upload = upload.map_or_else(new_upload, Ok)?;
        if self.parts.headers.contains_key(CONTENT_RANGE) && !body.is_end_stream() {
            self.check_range(self.current(upload).await?, &body)?;
        }
        let created = answer::blob_created(self.call.folder(), &digest);
        let store = |last| {
            self.call.run(move |_, target| {
                Box::pin(async move { Uploads(target).finish(upload, &digest, last).await })
            })
        };
        let Some(len) = body.size_hint().exact() else {
            let (bytes, computed) = self.spool(body).await?;
            return store((bytes, Some(computed))).await.map(|()| created);
        };
        let _turn = Spool::admit(self.exchange.node(), &body, Uploader::Pusher).await?;
        let (sender, mut batches) = mpsc::channel(spool::MAX_QUEUED_CHUNKS);
        let stream =
            stream::poll_fn(move |cx| batches.poll_recv(cx)).flat_map(stream::iter).map(Ok).boxed();
        let receiving = spool::receive(self.exchange, &mut body, len, sender).err_into();
        let outcome = future::try_join(receiving, store((PushedBytes { len, stream }, None))).await;
        if outcome.is_err() {
            // containerd shows no answer that comes while it is sending.
            let draining = async { while let Some(Ok(_)) = body.frame().await {} };
            drop(timeout(DRAIN_TIMEOUT, draining).await);
        }
        outcome.map(|_| created)
    }

    async fn current(&self, upload: Upload) -> Result<Upload, Refusal> {
        self.call.run(move |_, target| Box::pin(Uploads(target).current(upload))).await
    }

    fn check_range(&self, upload: Upload, body: &RequestBody) -> Result<(), Refusal> {
        let Some(range) = self.parts.headers.get(CONTENT_RANGE) else { return Ok(()) };
        let verdict =
            upload.check_next(range.to_str().unwrap_or_default(), body.size_hint().exact());
        verdict.map_err(|error| Refusal::of_chunk(error, self.call.folder(), upload))
    }

    async fn spool(&self, body: RequestBody) -> Result<(PushedBytes<'static>, Digest), Problem> {
        let spool = Spool::admit(self.exchange.node(), &body, Uploader::Pusher).await?;
        let copy = |body: &mut dyn BufRead, writer| Ok(copy_and_hash(body, writer)?);
        let (bytes, digest) = spool.fill(self.exchange, body, copy).await?;
        let len = bytes.len();
        let stream = bytes.into_chunks().map_err(|_| TransferError::Interrupted).boxed();
        Ok((PushedBytes { len, stream }, digest))
    }

    /// Whether the node would let this client download the blob from the repository `source`.
    fn may_read(&self, source: &str, digest: &Digest) -> bool {
        let mut download = self.parts.clone();
        download.method = Method::GET;
        let mut uri = download.uri.into_parts();
        uri.path_and_query =
            format!("{}{source}/blobs/{digest}", self.route.settings.path).parse().ok();
        let Ok(uri) = uri.try_into() else { return false };
        download.uri = uri;
        check_read_access(self.exchange, &download).is_none()
    }
}

fn new_upload() -> Result<Upload, Problem> {
    let mut id = [0; 16];
    getrandom::fill(&mut id)
        .map_err(|error| Problem::busy(format!("the node has no random numbers: {error}")))?;
    Ok(Upload::new(u128::from_le_bytes(id)))
}

fn copy_and_hash(
    body: &mut dyn BufRead,
    mut writer: SpoolWriter,
) -> Result<(SpooledRange, Digest), PackageError> {
    let mut sha256 = Hasher::for_length(None);
    loop {
        let chunk = body.fill_buf()?;
        if chunk.is_empty() {
            return Ok((writer.finish()?, sha256.actual()));
        }
        sha256.update(chunk);
        writer.write_all(chunk)?;
        let len = chunk.len();
        body.consume(len);
    }
}
