//! The limit on open connections. It can change while connections are open.
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// A resizable semaphore that limits the number of open connections.
#[derive(Debug)]
pub(crate) struct ConnectionSlots {
    permits: Arc<Semaphore>,
    limit: Mutex<usize>,
}

impl ConnectionSlots {
    pub(crate) fn new(limit: usize) -> Self {
        let limit = clamp(limit);
        Self { permits: Arc::new(Semaphore::new(limit)), limit: Mutex::new(limit) }
    }

    /// Waits until the node is below its connection limit, and returns a permit for one connection.
    pub(crate) async fn acquire(&self) -> Option<OwnedSemaphorePermit> {
        self.permits.clone().acquire_owned().await.ok()
    }

    /// Changes the limit. Open connections stay: if there are more than the new limit, none is accepted until enough have ended.
    pub(crate) fn set_limit(&self, limit: usize) {
        let new_limit = clamp(limit);
        let mut limit = self.limit.lock();
        if new_limit > *limit {
            self.permits.add_permits(new_limit - *limit);
        } else {
            let surplus = *limit - new_limit;
            let in_use = surplus - self.permits.forget_permits(surplus);
            if in_use > 0 {
                let permits = self.permits.clone();
                let in_use = u32::try_from(in_use);
                // Retire the remaining surplus permits as connections close. The semaphore is fair, so this task gets them before later
                // connections do.
                tokio::spawn(async move {
                    if let Ok(released_permits) =
                        permits.acquire_many_owned(in_use.unwrap_or(u32::MAX)).await
                    {
                        released_permits.forget();
                    }
                });
            }
        }
        *limit = new_limit;
    }
}

/// Clamps a connection limit to `1..=u32::MAX`. Lowering the limit acquires the surplus permits in one call, which takes a `u32`.
fn clamp(limit: usize) -> usize {
    limit.clamp(1, u32::MAX as usize)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_lower_limit_waits_for_connections_to_end() {
        let slots = ConnectionSlots::new(3);
        let mut open = Vec::new();
        for _ in 0..3 {
            open.push(slots.acquire().await.expect("free"));
        }
        slots.set_limit(1);
        // The task that waits for the surplus stands in the queue first.
        tokio::task::yield_now().await;
        drop(open.pop());
        drop(open.pop());
        let waiting = slots.acquire();
        tokio::pin!(waiting);
        assert!(futures_util::poll!(&mut waiting).is_pending(), "one is open, and one is allowed");
        drop(open.pop());
        let last = waiting.await;
        slots.set_limit(2);
        assert!(slots.acquire().await.is_some() && last.is_some());
    }
}
