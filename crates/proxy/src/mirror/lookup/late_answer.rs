//! [`LateAnswer`]: the answer of a service that was too slow for the client.
use futures_util::FutureExt as _;
use futures_util::future::Shared;
use http::Response;
use tokio::sync::oneshot;

use crate::cache::response::CacheResult;
use crate::mirror::entries::MirrorResult;
use crate::shared::background::BackgroundTasks;

/// A cache request that goes on without its client. A stale response that the lookup returns in its place has it as an extension.
#[derive(Clone)]
pub(crate) struct LateAnswer(Shared<oneshot::Receiver<(Response<()>, CacheResult)>>);

impl LateAnswer {
    /// Finishes `pending` in the background, so that the responses of a slow service still get cached.
    pub(crate) fn spawn(
        tasks: &BackgroundTasks,
        pending: impl Future<Output = MirrorResult> + Send + 'static,
    ) -> Self {
        let (sender, receiver) = oneshot::channel();
        tasks.spawn(async move {
            if let Ok(response) = pending.await {
                drop(sender.send((response.head, response.result)));
            }
        });
        Self(receiver.shared())
    }

    /// Returns the head of the answer, or `None` if the request has failed, or if there was no room for its task.
    pub(crate) async fn wait(self) -> Option<(Response<()>, CacheResult)> {
        self.0.await.ok()
    }
}
