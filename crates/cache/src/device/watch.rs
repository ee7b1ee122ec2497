//! [`DiskWatch`]: knows the oldest unfinished operation of a disk, and so whether the disk has stopped answering.
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::time::{Sleep, sleep};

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
        let (began, timer) = wait.0.get_or_insert_with(|| (Instant::now(), Box::pin(sleep(GRACE))));
        loop {
            ready!(timer.as_mut().poll(cx));
            // The timer only wakes. The disk's threads do not share the runtime's clock, which a test may move.
            let oldest = self.oldest().map(|oldest| oldest.elapsed());
            let left = time_left(began.elapsed(), oldest.unwrap_or_default(), timeout);
            if left.is_zero() {
                return Poll::Ready(());
            }
            timer.set(sleep(left));
        }
    }
}

/// How long a wait goes on at least, given its own age and that of the oldest unfinished operation.
fn time_left(waited: Duration, oldest: Duration, timeout: Duration) -> Duration {
    let until_stalled = timeout.saturating_sub(oldest).max(GRACE.saturating_sub(waited));
    until_stalled.min((timeout * QUEUE_FACTOR).saturating_sub(waited))
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use super::*;

    #[test]
    fn only_the_first_wait_for_a_stalled_disk_lasts_for_the_timeout() {
        let ms = Duration::from_millis;
        for (waited, oldest, left) in
            [(0, 0, 2000), (100, 1500, 500), (2000, 2000, 0), (0, 9000, 100), (9500, 0, 500)]
        {
            assert_eq!(time_left(ms(waited), ms(oldest), ms(2000)), ms(left), "{waited} {oldest}");
        }
    }

    #[tokio::test]
    async fn an_unfinished_operation_ends_the_waits_until_it_is_finished() {
        let (watch, timeout) = (DiskWatch::default(), GRACE);
        let stuck = watch.begin();
        let waited = watch.limit(timeout, pending::<Result<(), _>>).await;
        assert!(matches!(waited, Err(CacheError::Stalled)));
        drop(watch.begin());
        assert!(watch.is_stalled(timeout), "other operations that end change nothing");
        assert!(watch.limit(timeout, || ready(Ok(()))).await.is_ok());
        drop(stuck);
        assert!(!watch.is_stalled(timeout));
    }
}
