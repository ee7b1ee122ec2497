//! A response on its way from the origin, as its readers see it.
use std::ops::Range;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use http::header::ETAG;
use straightway_arrival::{Arrival as Body, Next as Step, Reader as Place};
use straightway_buffer::LargeBufferPool;
use straightway_cache::Object;
use straightway_caching::Stored;

use crate::store::responses::ResponseStore;
use crate::store::stored_response::StoredResponse;
use crate::{Finding, Next, ObjectError, Rest, Source};

/// Bytes that arrive sooner than the response to another request.
const FAR_BYTES: u64 = 16 << 20;

/// A response on its way from the origin.
#[derive(Debug)]
pub struct SharedBody {
    /// Its head, as it is stored.
    pub head: Arc<Stored>,
    /// The length that the origin announced.
    pub len: Option<u64>,
    body: Arc<Body>,
    store: ResponseStore,
    own_key: String,
}

impl SharedBody {
    pub(crate) fn new(
        head: Arc<Stored>,
        len: Option<u64>,
        body: Arc<Body>,
        store: ResponseStore,
        own_key: String,
    ) -> Self {
        Self { head, len, body, store, own_key }
    }

    /// The buffers that the body is to be read into.
    pub(crate) fn buffers(&self) -> &LargeBufferPool {
        self.store.buffers()
    }

    /// Whether it is known if the body is in the cache. Later requests look there.
    pub(crate) fn is_settled(&self) -> bool {
        self.body.outcome().is_some()
    }

    /// Waits until it is known whether the body is in the cache.
    pub(crate) async fn settled(&self) {
        self.is_stored().await;
    }

    async fn is_stored(&self) -> bool {
        self.store.hurry();
        self.body.is_stored().await
    }

    /// Whether this byte is so far from those that are here that a request of its own brings it sooner.
    pub fn is_far(&self, at: u64) -> bool {
        at > self.body.arrived().saturating_add(FAR_BYTES)
    }

    /// Whether all bytes are here, or the body broke off.
    pub(crate) fn has_ended(&self) -> bool {
        self.body.has_ended()
    }

    /// The body in the cache, once it is there.
    async fn object(&self) -> Result<Object, ObjectError> {
        if !self.is_stored().await {
            return Err(ObjectError::BrokeOff);
        }
        // Another response may have taken the place of this one since, or a 304 may have given it a newer head.
        let entry = self.store.reopen(&self.own_key).await?;
        let is_this = |entry: &StoredResponse| {
            let (found, own) = (&entry.head, &self.head);
            found.times().received == own.times().received
                && found.headers().get(ETAG) == own.headers().get(ETAG)
                && entry.object.len() == self.body.arrived()
        };
        entry.filter(is_this).map(|entry| entry.object).ok_or(ObjectError::BrokeOff)
    }

    /// A reader of this range of the body; the end is left out if it is not known yet.
    pub fn reader(self: &Arc<Self>, start: u64, end: Option<u64>) -> Reader {
        Reader { arrival: self.clone(), place: self.body.reader(start, end) }
    }
}

/// One client's place in the body.
pub struct Reader {
    arrival: Arc<SharedBody>,
    place: Place,
}

impl Reader {
    /// The response that it reads.
    pub fn arrival(&self) -> &Arc<SharedBody> {
        &self.arrival
    }

    /// Whether the response is not stored, and its first bytes are gone already.
    pub(crate) fn is_too_late(&self) -> bool {
        self.place.is_too_late()
    }
}

impl Source for Reader {
    fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Result<Next, ObjectError>> {
        Poll::Ready(match ready!(self.place.poll_next(cx)) {
            Step::Bytes(bytes) => Ok(Next::Bytes(bytes)),
            Step::Elsewhere => Ok(Next::Elsewhere),
            Step::End => Ok(Next::End),
            Step::Broken => Err(ObjectError::BrokeOff),
        })
    }

    fn rest(mut self: Box<Self>, _range: Range<u64>) -> Finding {
        Box::pin(async move {
            match self.arrival.object().await {
                // It was purged or replaced, but this client may finish.
                Err(_) if self.place.stay() => Ok(Rest::Arriving(self)),
                found => found.map(Rest::Here),
            }
        })
    }
}
