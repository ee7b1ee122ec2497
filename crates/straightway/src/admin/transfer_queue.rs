//! [`TransferQueue`]: the turns of imports and exports.
use std::time::Duration;

use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::timeout;

use crate::http::problem::Problem;

/// Each running transfer may hold the manifests of a bundle in memory.
const MAX_RUNNING: usize = 8;
/// Leaves two turns to the admins.
const MAX_RUNNING_WRITERS: usize = 6;
/// Each waiting transfer takes one of its listener's connections.
const MAX_WAITING: usize = 128;
/// A writer waits twice, and a command waits half an hour for the answer.
const WAIT_TIMEOUT: Duration = Duration::from_mins(14);

/// Whose transfer waits.
#[derive(Debug, Clone, Copy)]
pub(super) enum Sender {
    Admin,
    /// A token that may only write.
    Writer,
}

/// Lets transfers run in their order. However many writers wait, they take neither all turns nor all places of the admins.
pub(super) struct TransferQueue {
    all: Turns,
    writers: Turns,
}

/// The right to run one transfer.
pub(super) struct TransferTurn<'a> {
    _permit: SemaphorePermit<'a>,
    _writer_permit: Option<SemaphorePermit<'a>>,
}

struct Turns {
    running: Semaphore,
    waiting: Semaphore,
}

impl TransferQueue {
    pub(super) const fn new() -> Self {
        Self { all: Turns::new(MAX_RUNNING), writers: Turns::new(MAX_RUNNING_WRITERS) }
    }

    /// Fails with 503 if too many wait already, or the wait takes too long. Cancel safe.
    pub(super) async fn wait(&self, sender: Sender) -> Result<TransferTurn<'_>, Problem> {
        let writer_permit = match sender {
            Sender::Writer => Some(self.writers.wait().await?),
            Sender::Admin => None,
        };
        Ok(TransferTurn { _permit: self.all.wait().await?, _writer_permit: writer_permit })
    }
}

impl Turns {
    const fn new(max_running: usize) -> Self {
        Self {
            running: Semaphore::const_new(max_running),
            waiting: Semaphore::const_new(MAX_WAITING),
        }
    }

    async fn wait(&self) -> Result<SemaphorePermit<'_>, Problem> {
        if let Ok(_place) = self.waiting.try_acquire()
            && let Ok(Ok(permit)) = timeout(WAIT_TIMEOUT, self.running.acquire()).await
        {
            return Ok(permit);
        }
        Err(Problem::busy("too many imports and exports are running; try again later"))
    }
}

#[cfg(test)]
mod tests {
    use std::task::Poll;

    use futures_util::poll;
    use tokio::task::unconstrained;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_full_queue_of_writers_keeps_no_admin_out_and_ends_in_time() {
        let queue = TransferQueue::new();
        let mut running = Vec::new();
        for _ in 0..MAX_RUNNING_WRITERS {
            running.push(queue.wait(Sender::Writer).await.unwrap());
        }
        let wait = |sender| Box::pin(unconstrained(queue.wait(sender)));
        let mut waiting: Vec<_> = (0..MAX_WAITING).map(|_| wait(Sender::Writer)).collect();
        for writer in &mut waiting {
            assert!(poll!(writer).is_pending());
        }
        assert!(matches!(poll!(wait(Sender::Writer)), Poll::Ready(Err(_))));
        assert!(matches!(poll!(wait(Sender::Admin)), Poll::Ready(Ok(_))));

        running.pop();
        running.push(waiting.remove(0).await.unwrap());
        assert!(poll!(wait(Sender::Writer)).is_pending(), "its place is free again");
        assert!(waiting.remove(0).await.is_err());
    }
}
