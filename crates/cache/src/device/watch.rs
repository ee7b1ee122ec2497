//! [`DiskWatch`]: knows the oldest unfinished operation of a disk, and so whether the disk has stopped answering.
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, Sleep, sleep_until};

use crate::error::CacheError;

/// How long a wait lasts although the disk is stalled already. A frozen file system still answers reads.
const GRACE: Duration = Duration::from_millis(100);
/// A wait ends after this many times its timeout even if the disk answers, because its queue is then too long.
const QUEUE_FACTOR: u32 = 5;

/// The unfinished reads, writes and flushes of a cache file. Clones share them.
///
/// The disk is *stalled* for a caller if one of them is older than the caller's timeout. So the first callers wait for the timeout, and
/// later ones do not.
#[doc(hidden)]
#[derive(Debug, Clone, Default)]
pub struct DiskWatch(Arc<Mutex<Unfinished>>);

#[derive(Debug, Default)]
struct Unfinished {
    /// When each began, by its number. Threads and the depth of the ring limit how many there are.
    began: BTreeMap<u64, Instant>,
    next: u64,
}

/// An operation of the disk, until this is dropped.
#[derive(Debug)]
pub(crate) struct Watched {
    watch: DiskWatch,
    number: u64,
}

impl Drop for Watched {
    fn drop(&mut self) {
        self.watch.0.lock().began.remove(&self.number);
    }
}

/// One wait for the disk, for callers that poll. It begins at its first [`DiskWatch::poll_stalled`].
#[doc(hidden)]
#[derive(Debug, Default)]
pub struct DiskWait(Option<(Instant, Pin<Box<Sleep>>)>);

impl DiskWatch {
    pub(crate) fn begin(&self) -> Watched {
        let mut unfinished = self.0.lock();
        let number = unfinished.next;
        unfinished.next += 1;
        unfinished.began.insert(number, Instant::now());
        Watched { watch: self.clone(), number }
    }

    pub(crate) fn oldest(&self) -> Option<Instant> {
        self.0.lock().began.first_key_value().map(|(_, began)| *began)
    }

    /// Whether an operation has been unfinished for `timeout`.
    pub fn is_stalled(&self, timeout: Duration) -> bool {
        self.oldest().is_some_and(|began| began.elapsed() >= timeout)
    }

    /// Awaits the future that `work` makes, and drops it if the disk is stalled. A change that it has queued may still take effect.
    ///
    /// # Errors
    /// [`CacheError::Stalled`], and those of the future.
    pub async fn limit<T, F: Future<Output = Result<T, CacheError>>>(
        &self,
        timeout: Duration,
        work: impl FnOnce() -> F,
    ) -> Result<T, CacheError> {
        // Made in place, because a future that is passed as an argument takes its space twice.
        let mut work = pin!(work());
        let mut wait = DiskWait::default();
        poll_fn(|cx| match work.as_mut().poll(cx) {
            Poll::Pending => {
                self.poll_stalled(&mut wait, timeout, cx).map(|()| Err(CacheError::Stalled))
            }
            done @ Poll::Ready(_) => done,
        })
        .await
    }

    /// Ready once the wait should be given up.
    pub fn poll_stalled(
        &self,
        wait: &mut DiskWait,
        timeout: Duration,
        cx: &mut Context<'_>,
    ) -> Poll<()> {
        let (began, timer) = wait.0.get_or_insert_with(|| {
            let now = Instant::now();
            (now, Box::pin(sleep_until(now + GRACE)))
        });
        loop {
            ready!(timer.as_mut().poll(cx));
            let now = Instant::now();
            let stalled = self.oldest().unwrap_or(now) + timeout;
            let deadline = stalled.min(*began + timeout * QUEUE_FACTOR);
            if deadline <= now {
                return Poll::Ready(());
            }
            timer.as_mut().reset(deadline);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(2);

    /// The time on the paused clock after which a wait that never ends is given up.
    async fn given_up_after(watch: &DiskWatch) -> Duration {
        let began = Instant::now();
        let result = watch.limit(TIMEOUT, pending::<Result<(), _>>).await;
        assert!(matches!(result, Err(CacheError::Stalled)));
        began.elapsed()
    }

    #[tokio::test(start_paused = true)]
    async fn only_the_first_wait_for_a_stalled_disk_lasts_for_the_timeout() {
        let watch = DiskWatch::default();
        let stuck = watch.begin();
        assert!(!watch.is_stalled(TIMEOUT));
        assert_eq!(given_up_after(&watch).await, TIMEOUT);
        drop(watch.begin());
        assert!(watch.is_stalled(TIMEOUT), "other operations that end change nothing");
        assert_eq!(given_up_after(&watch).await, GRACE);
        assert!(watch.limit(TIMEOUT, || ready(Ok(()))).await.is_ok());
        drop(stuck);
        assert!(!watch.is_stalled(TIMEOUT));
        assert_eq!(given_up_after(&watch).await, TIMEOUT * QUEUE_FACTOR);
    }
}
