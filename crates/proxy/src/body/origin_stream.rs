//! [`OriginStream`]: the bytes that the node stores of one version of a body, from as many responses as it takes.
use std::future::{pending, poll_fn};
use std::sync::Arc;
use std::time::Duration;

use http::StatusCode;
use tokio::sync::Notify;
use tokio::time::timeout;

use crate::body::fallback::{Continuation, Fallback};
use crate::origin::response::OriginResponse;
use crate::origin::service::Via;
use crate::upstream::{BodyReader, OriginError};

/// How long a slow response is left unread while another one is asked for.
const REPLACEMENT_TIMEOUT: Duration = Duration::from_secs(3);

/// A body, or a range of it, as the origin sends it. It resumes if the response breaks off and has a safe validator.
pub(crate) struct OriginStream {
    pub(crate) fallback: Fallback,
    body: BodyReader,
    /// The member that sends `body`.
    owner: Option<u64>,
    /// The offset of the next byte in the whole body.
    at: u64,
    /// The offset behind the last byte, if that is known.
    end: Option<u64>,
    /// Bytes at the start of `body` that lie before `at`.
    skip: u64,
    /// Notified if the response is so slow that another one should take its place.
    repeat: Option<Arc<Notify>>,
}

impl OriginStream {
    /// The bytes from `at`, with which the response begins, up to `end`.
    pub(crate) fn new(
        fallback: Fallback,
        response: OriginResponse,
        at: u64,
        end: Option<u64>,
    ) -> Self {
        let (body, owner) = (BodyReader::new(response.body), response.owner);
        Self { fallback, body, owner, at, end, skip: 0, repeat: None }
    }

    /// Leaves out the bytes before this offset.
    pub(crate) fn skip_to(&mut self, offset: u64) {
        self.skip += offset.saturating_sub(self.at);
        self.at = self.at.max(offset);
    }

    pub(crate) fn repeat_on(&mut self, signal: Arc<Notify>) {
        self.repeat = Some(signal);
    }

    /// Whether it is known to have no more bytes. If not, it may still end without any.
    pub(crate) fn is_at_end(&self) -> bool {
        match self.end.or(self.fallback.complete_len()) {
            Some(end) => self.at >= end,
            None => self.skip == 0 && self.body.is_at_end(),
        }
    }

    /// Reads the next bytes into `room`, which must not be empty, and returns their number. Zero means that the body is complete.
    pub(crate) async fn read(&mut self, room: &mut [u8]) -> Result<usize, OriginError> {
        loop {
            let most = if self.skip > 0 { self.skip } else { u64::MAX };
            let most = usize::try_from(most).unwrap_or(usize::MAX).min(room.len());
            let Self { fallback, body, owner, repeat, .. } = self;
            let reading = poll_fn(|cx| body.poll_read(cx, &mut room[..most]));
            let is_slow = async {
                match repeat {
                    Some(signal) => signal.notified().await,
                    None => pending().await,
                }
            };
            let read = tokio::select! {
                biased;
                read = fallback.bodies.origins.while_owner(&fallback.request, *owner, reading) => Some(read),
                () = is_slow => None,
            };
            let is_short =
                self.end.or(self.fallback.complete_len()).is_some_and(|end| self.at < end);
            match read {
                None => Box::pin(self.replace_response()).await,
                Some(Ok(0)) if is_short || self.skip > 0 => {
                    let error =
                        OriginError::Broken("it sent a shorter range than it was asked for".into());
                    Box::pin(self.resume(error)).await?;
                }
                Some(Ok(read)) if self.skip > 0 => self.skip -= read as u64,
                Some(Ok(read)) => {
                    self.at += read as u64;
                    return Ok(read);
                }
                Some(Err(error)) => Box::pin(self.resume(error)).await?,
            }
        }
    }

    async fn resume(&mut self, error: OriginError) -> Result<(), OriginError> {
        tracing::debug!(key = self.fallback.request.key(), %error, at = self.at, "a response broke off");
        if error.is_final() || !self.fallback.head.has_safe_validator() {
            return Err(error);
        }
        let missing = self.at..self.end.unwrap_or(u64::MAX);
        let Continuation { body, start, is_shareable, .. } =
            self.fallback.resume(missing, self.at, true).await?;
        if !is_shareable {
            return Err(error);
        }
        (self.body, self.owner, self.skip) = (BodyReader::new(body), None, self.at - start);
        Ok(())
    }

    /// Asks once for the rest. The slow response stays unless the new one continues it.
    async fn replace_response(&mut self) {
        let (fallback, rest) = (&self.fallback, self.at..self.end.unwrap_or(u64::MAX));
        if let Ok(Ok(response)) =
            timeout(REPLACEMENT_TIMEOUT, fallback.ask_for(&rest, Via::Owner)).await
            && response.head.status == StatusCode::PARTIAL_CONTENT
            && fallback.bytes_in(&response).is_some_and(|bytes| bytes.start == self.at)
            && response.may_extend(&fallback.request, &fallback.head)
        {
            (self.body, self.owner, self.skip) =
                (BodyReader::new(response.body), response.owner, 0);
        }
    }
}
