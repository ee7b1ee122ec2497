//! Runs a limited number of background tasks, which continue without a client.
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures_util::future::BoxFuture;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;

/// Maximum number of concurrent background tasks. These tasks outlive their requests and escape the connection and stream limits, so
/// clients could otherwise pile them up by cancelling requests.
const MAX_TASKS: usize = 1024;

/// Starts tasks that no client waits for.
#[derive(Debug, Clone)]
pub(crate) struct BackgroundTasks(Arc<Semaphore>);

impl Default for BackgroundTasks {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(MAX_TASKS)))
    }
}

impl BackgroundTasks {
    /// Spawns `future` as a task. Drops it instead if [`MAX_TASKS`] tasks are running or this thread has no runtime.
    pub(crate) fn spawn(&self, future: impl Future<Output = ()> + Send + 'static) {
        if let (Ok(permit), Ok(runtime)) =
            (self.0.clone().try_acquire_owned(), Handle::try_current())
        {
            let task: BoxFuture<'static, ()> = Box::pin(async move {
                future.await;
                drop(permit);
            });
            runtime.spawn(task);
        }
    }

    pub(crate) fn running(&self) -> usize {
        MAX_TASKS - self.0.available_permits()
    }
}

/// Wraps a future so that it can outlive its client. If the wrapper is dropped early, it passes the unfinished future to a callback.
pub(crate) struct DetachableFuture<F, L: FnOnce(Pin<Box<F>>)>(Option<(Pin<Box<F>>, L)>);

impl<F, L: FnOnce(Pin<Box<F>>)> DetachableFuture<F, L> {
    pub(crate) fn new(future: Pin<Box<F>>, on_drop: L) -> Self {
        Self(Some((future, on_drop)))
    }
}

impl<F: Future, L: FnOnce(Pin<Box<F>>) + Unpin> Future for DetachableFuture<F, L> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        let Some((future, _)) = &mut self.0 else { return Poll::Pending };
        let output = ready!(future.as_mut().poll(cx));
        self.0 = None;
        Poll::Ready(output)
    }
}

impl<F, L: FnOnce(Pin<Box<F>>)> Drop for DetachableFuture<F, L> {
    fn drop(&mut self) {
        if let Some((future, on_drop)) = self.0.take().filter(|_| !std::thread::panicking()) {
            on_drop(future);
        }
    }
}
