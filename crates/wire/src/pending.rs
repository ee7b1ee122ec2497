//! The table of requests that wait for answers.
use std::collections::HashMap;
use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};

use tokio::sync::oneshot;

use crate::error::WireError;
use crate::header::RequestId;
use crate::rpc::RpcResponseView;

type Answer = Result<RpcResponseView, WireError>;

#[derive(Debug, Default)]
struct Table {
    waiting: HashMap<RequestId, (u64, oneshot::Sender<Answer>)>,
    /// A counter that numbers each registered request, so that dropping an old [`PendingReply`] cannot remove a newer request with the same
    /// id.
    serial: u64,
}

/// A bounded table of requests that wait for responses. Clones share the table.
#[derive(Debug, Clone)]
pub struct Pending {
    table: Arc<Mutex<Table>>,
    max_requests: usize,
}

impl Pending {
    /// Creates a table for at most `max_requests` requests.
    pub fn new(max_requests: usize) -> Self {
        Self { table: Arc::default(), max_requests }
    }

    /// Adds a request to the table. Call this before sending it.
    ///
    /// # Errors
    /// [`WireError::Full`]; [`WireError::Invalid`] if a request with this id is already waiting.
    pub fn register(&self, id: RequestId) -> Result<PendingReply, WireError> {
        let mut table = self.lock();
        if table.waiting.len() >= self.max_requests {
            return Err(WireError::Full { what: "the table of requests under way" });
        }
        if table.waiting.contains_key(&id) {
            let reason = "another request waits under it".to_owned();
            return Err(WireError::Invalid { what: "a request's id", reason });
        }
        let (sender, answer) = oneshot::channel();
        table.serial += 1;
        let serial = table.serial;
        table.waiting.insert(id, (serial, sender));
        Ok(PendingReply { id, serial, answer, pending: self.clone() })
    }

    /// Completes a request with its response. Returns `false` if no such request is waiting.
    pub fn complete(&self, id: RequestId, answer: Answer) -> bool {
        let waiting = self.lock().waiting.remove(&id);
        waiting.is_some_and(|(_, waiting)| waiting.send(answer).is_ok())
    }

    /// Fails all waiting requests, because no response will arrive.
    pub fn fail_all(&self, reason: &'static str) {
        let all = std::mem::take(&mut self.lock().waiting);
        for (_, waiting) in all.into_values() {
            // The receiver may have been dropped, which is fine.
            drop(waiting.send(Err(WireError::GivenUp { reason })));
        }
    }

    /// Number of requests that wait for a response.
    pub fn len(&self) -> usize {
        self.lock().waiting.len()
    }

    /// Whether no request is waiting.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    fn lock(&self) -> MutexGuard<'_, Table> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A future for the response to a request. Dropping the future removes the request from the pending table, so a later response matches no
/// request.
#[derive(Debug)]
#[must_use = "the answer is lost"]
pub struct PendingReply {
    id: RequestId,
    serial: u64,
    answer: oneshot::Receiver<Answer>,
    pending: Pending,
}

impl Future for PendingReply {
    type Output = Answer;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Answer> {
        let answer = Pin::new(&mut self.answer).poll(context);
        answer.map(|answer| {
            answer
                .unwrap_or(Err(WireError::GivenUp { reason: "no connection is left to answer it" }))
        })
    }
}

impl Drop for PendingReply {
    fn drop(&mut self) {
        let mut table = self.pending.lock();
        if table.waiting.get(&self.id).is_some_and(|(serial, _)| *serial == self.serial) {
            table.waiting.remove(&self.id);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;

    fn answer() -> Answer {
        RpcResponseView::decode(Bytes::from_static(&[1, 0, 0, 0]))
    }

    #[tokio::test]
    async fn answers_find_their_requests() {
        let pending = Pending::new(2);
        let first = pending.register([1; 16]).expect("room");
        let second = pending.register([2; 16]).expect("room");
        assert!(matches!(pending.register([3; 16]), Err(WireError::Full { .. })));
        assert!(pending.complete([2; 16], answer()));
        assert!(!pending.complete([2; 16], answer()), "answered already");
        assert!(second.await.expect("answered").success());
        assert!(matches!(pending.register([1; 16]), Err(WireError::Invalid { .. })));
        drop(first);
        assert!(pending.is_empty(), "forgotten");
        assert!(!pending.complete([1; 16], answer()));
    }

    #[tokio::test]
    async fn a_request_that_is_over_takes_no_other_with_it() {
        let pending = Pending::new(2);
        let first = pending.register([1; 16]).expect("room");
        assert!(pending.complete([1; 16], answer()));
        let second = pending.register([1; 16]).expect("the id is free again");
        drop(first);
        assert!(pending.complete([1; 16], answer()), "it still waits");
        assert!(second.await.expect("answered").success());
    }

    #[tokio::test]
    async fn closing_the_table_fails_all_waiting_requests() {
        let pending = Pending::new(2);
        let reply = pending.register([1; 16]).expect("room");
        pending.fail_all("the connection was lost");
        let error = reply.await.expect_err("given up");
        assert!(error.to_string().contains("the connection was lost"));
    }
}
