//! [`Breakpoint`]: stops a command at a chosen `await`, so that something can happen to it there.
use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::{AtomicU32, Ordering};
use std::task::Poll;

use tokio::sync::watch;

/// Counts the polls of a command. The calls and proposals of all members count too, because a command does some of its work in tasks.
#[derive(Debug, Default)]
pub(crate) struct Breakpoint {
    /// 0: it is not armed.
    events_left: AtomicU32,
    is_hit: watch::Sender<bool>,
}

impl Breakpoint {
    pub(crate) fn arm(&self, events: u32) {
        self.events_left.store(events, Ordering::SeqCst);
    }

    pub(crate) fn is_hit(&self) -> bool {
        *self.is_hit.borrow()
    }

    pub(crate) fn release(&self) {
        self.arm(0);
        self.is_hit.send_replace(false);
    }

    /// Counts an event. The last one waits for the release.
    pub(crate) async fn count(&self) {
        let count_down = |left: u32| left.checked_sub(1);
        if self.events_left.try_update(Ordering::SeqCst, Ordering::SeqCst, count_down) == Ok(1) {
            self.is_hit.send_replace(true);
            self.released().await;
        }
    }

    /// Runs a command, which stands still while the breakpoint is hit.
    pub(crate) async fn watch<T>(&self, command: impl Future<Output = T>) -> T {
        let mut command = pin!(command);
        loop {
            self.count().await;
            self.released().await;
            // Polls the command once, and waits until it is woken.
            let mut is_woken = false;
            let poll_once = poll_fn(|context| {
                if std::mem::replace(&mut is_woken, true) {
                    return Poll::Ready(None);
                }
                command.as_mut().poll(context).map(Some)
            });
            if let Some(output) = poll_once.await {
                return output;
            }
        }
    }

    async fn released(&self) {
        drop(self.is_hit.subscribe().wait_for(|is_hit| !is_hit).await);
    }
}
