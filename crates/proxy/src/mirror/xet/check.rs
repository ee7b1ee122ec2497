//! [`FileCheck`]: proves that the terms which clients have got are together the file with the digest.
//!
//! Clients check no hash, and a term is only a range, which the mirror sends unverified. So one task reads the whole file beside them, as a
//! client that is cut off if the digest is wrong, and notes a checksum for each term. A term ends only if it has that checksum, and the
//! last one gets its checksum only after the end of the file. That holds wherever the bytes come from, and even if they are not stored.
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use straightway_mirrors::TermLayout;
use tokio::sync::{Mutex, watch};
use tokio::time::timeout;

use crate::body::delivery::stream::Delivery;
use crate::body::progress::new_checksum;
use crate::error::ProxyError;
use crate::upstream::OriginError;

/// Terms that are read before a client asks for them. More would leave the page cache before that client reads them.
const TERMS_AHEAD: u64 = 2;
/// How long the reading waits for a client to go on. Afterwards it has to begin again.
const IDLE_TIMEOUT: Duration = Duration::from_mins(5);

/// The checksums of one version of a file. Once they are right, they serve all later downloads without a second read.
#[derive(Debug)]
pub(super) struct FileCheck {
    /// Random. A client that has terms of one check must not finish with another one.
    pub(super) number: u64,
    layout: TermLayout,
    state: watch::Sender<CheckState>,
    /// Held while the reading is begun.
    beginning: Mutex<()>,
}

#[derive(Debug, Default)]
struct CheckState {
    phase: CheckPhase,
    sums: Vec<u64>,
    /// The highest term that a client has asked for.
    wanted: u64,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum CheckPhase {
    #[default]
    Idle,
    Reading,
    Right,
    Wrong,
}

/// Makes a check idle if its task is dropped or gives up.
struct ReadingGuard(Arc<FileCheck>);

impl FileCheck {
    pub(super) fn new(number: u64, layout: TermLayout) -> Self {
        Self { number, layout, state: watch::Sender::default(), beginning: Mutex::new(()) }
    }

    /// Whether clients may have got bytes that are not those of the file.
    pub(super) fn is_wrong(&self) -> bool {
        self.state.borrow().phase == CheckPhase::Wrong
    }

    /// Awaits `whole` if the file has to be read, and gives `spawn` the task that does so. `was_wrong` tells whether the body has broken off
    /// because of its digest.
    pub(super) async fn begin<E, W: FnOnce(&ProxyError) -> bool + Send + 'static>(
        self: Arc<Self>,
        whole: impl Future<Output = Result<Delivery, E>>,
        was_wrong: W,
        spawn: impl FnOnce(BoxFuture<'static, ()>),
    ) -> Result<(), E> {
        let _turn = self.beginning.lock().await;
        if self.state.borrow().phase != CheckPhase::Idle {
            return Ok(());
        }
        let body = whole.await?;
        self.state.send_modify(|state| state.phase = CheckPhase::Reading);
        let guard = ReadingGuard(self.clone());
        spawn(Box::pin(async move {
            if guard.0.read(body).await.is_err_and(|error| was_wrong(&error)) {
                guard.0.state.send_modify(|state| state.phase = CheckPhase::Wrong);
            }
            drop(guard);
        }));
        Ok(())
    }

    /// Lets the reading go on to this term.
    pub(super) fn want(&self, term: u64) {
        self.state.send_modify(|state| state.wanted = state.wanted.max(term));
    }

    /// The checksum of a term that is wanted. The timeouts of the origin limit the wait. `None`: the reading has failed.
    pub(super) async fn sum(&self, term: u64) -> Option<u64> {
        let (mut states, term) = (self.state.subscribe(), usize::try_from(term).ok()?);
        let is_known =
            |state: &CheckState| state.phase != CheckPhase::Reading || term < state.sums.len();
        let state = states.wait_for(is_known).await.ok()?;
        state.sums.get(term).copied().filter(|_| state.phase != CheckPhase::Wrong)
    }

    async fn read(&self, mut body: Delivery) -> Result<(), ProxyError> {
        let (mut states, mut unread) = (self.state.subscribe(), Bytes::new());
        for term in 0..self.layout.count() {
            let is_near = states.wait_for(|state| term <= state.wanted + TERMS_AHEAD);
            if timeout(IDLE_TIMEOUT, is_near).await.is_err() {
                return Ok(());
            }
            let (mut sum, mut rest) = (new_checksum(), self.layout.bytes(term));
            while !rest.is_empty() {
                let bytes = take(&mut body, &mut unread, rest.end - rest.start).await?;
                sum.update(&bytes);
                rest.start += bytes.len() as u64;
            }
            let is_last = term + 1 == self.layout.count();
            if is_last && (!unread.is_empty() || body.next().await.transpose()?.is_some()) {
                return Err(OriginError::WrongDigest.into());
            }
            self.note(term, sum.finalize(), is_last)?;
        }
        Ok(())
    }

    /// Fails if an earlier reading, which did not come to the digest, had other bytes.
    fn note(&self, term: u64, sum: u64, is_last: bool) -> Result<(), OriginError> {
        let earlier = usize::try_from(term).ok();
        match earlier.and_then(|term| self.state.borrow().sums.get(term).copied()) {
            Some(earlier) if earlier != sum => return Err(OriginError::WrongDigest),
            Some(_) => {}
            None => self.state.send_modify(|state| {
                state.sums.push(sum);
                state.phase = if is_last { CheckPhase::Right } else { CheckPhase::Reading };
            }),
        }
        Ok(())
    }
}

impl Drop for ReadingGuard {
    fn drop(&mut self) {
        self.0.state.send_modify(|state| {
            if state.phase == CheckPhase::Reading {
                state.phase = CheckPhase::Idle;
            }
        });
    }
}

/// At most `limit` of the next bytes of a body, which must have some. `unread` keeps the rest of its last piece.
pub(super) async fn take(
    body: &mut Delivery,
    unread: &mut Bytes,
    limit: u64,
) -> Result<Bytes, ProxyError> {
    while unread.is_empty() {
        tokio::task::coop::consume_budget().await;
        *unread = body.next().await.ok_or(OriginError::Replaced)??;
    }
    Ok(unread.split_to(unread.len().min(usize::try_from(limit).unwrap_or(usize::MAX))))
}

#[cfg(test)]
mod tests {
    use futures_util::stream;

    use super::*;

    const TERM: usize = 2 << 20;

    /// Reads a file of two terms whose first one consists of this byte. It breaks off before the second one unless `is_whole`.
    async fn read(check: &Arc<FileCheck>, byte: u8, is_whole: bool) {
        let end =
            if is_whole { Ok(Bytes::from_static(b"0")) } else { Err(OriginError::TimedOut.into()) };
        let body = Delivery::of_stream(stream::iter([Ok(vec![byte; TERM].into()), end]), None);
        let was_wrong = |error: &ProxyError| error.to_string().contains("digest");
        let mut task = None;
        let begun = check.clone().begin(async { Ok::<_, ()>(body) }, was_wrong, |own| {
            task = Some(own);
        });
        begun.await.expect("a body");
        task.expect("a task").await;
    }

    #[tokio::test]
    async fn a_second_reading_confirms_only_the_same_bytes() {
        for (byte, is_right) in [(1, true), (2, false)] {
            let layout = TermLayout::of(TERM as u64 + 1).expect("a layout");
            let check = Arc::new(FileCheck::new(0, layout));
            read(&check, 1, false).await;
            assert!(check.sum(0).await.is_some() && check.sum(1).await.is_none());
            read(&check, byte, true).await;
            assert_eq!((check.sum(1).await.is_some(), check.is_wrong()), (is_right, !is_right));
        }
    }
}
