//! One piece of a large response, from the origin to the cache.
use std::ops::Range;
use std::sync::Arc;

use http::Response;
use straightway_caching::{CacheStatus, ContentRange, Stored};
use tokio::sync::OwnedSemaphorePermit;

use crate::collapse::body::{BodyWriter, Resume as _, receive};
use crate::collapse::fetch::{Fetch, LeaderSender};
use crate::collapse::in_flight::{Collapse, FetchState, LeaderGuard};
use crate::request::{CacheResult, ProxyResponse};
use crate::served::Served;
use crate::store::stored_response::StoredResponse;
use crate::upstream::{OriginBody, OriginError};

impl Fetch {
    /// Stores the head of a large response, and the first piece that a client needs of it.
    pub(crate) async fn first_piece(
        &mut self,
        response: Response<OriginBody>,
        head: Stored,
        range: ContentRange,
        own: LeaderSender,
    ) {
        let limit = self.question.route.settings.max_object;
        let is_too_large = limit.is_some_and(|limit| range.complete_len() > limit);
        let entry = if self.place.fill.is_outdated() || is_too_large {
            None
        } else {
            self.store_head(&head).await
        };
        let Some(entry) = entry else { return self.pass(response, own).await };
        let status = CacheStatus::forwarded(self.why).status(response.status()).stored();
        let reply =
            ProxyResponse::Stored(entry.clone(), CacheResult { status, served: Served::Miss });
        let bytes = range.bytes();
        let place = self.place_of(&entry, &bytes);
        // Other clients that wait for the head need not wait for the piece.
        self.place.enter(FetchState::Stored(entry.clone(), status));
        let Some(place) = place else {
            let _ = own.send(Ok(reply));
            return;
        };
        self.place = place;
        self.part = None;
        // In this order: the client looks for the piece that is on its way.
        let len = bytes.end - bytes.start;
        let begun = match self.room_for_piece(len).await {
            Some(room) => self.begin_piece(entry.head, len, room).await,
            None => None,
        };
        let _ = own.send(Ok(reply));
        if let Some(begun) = begun {
            receive(&*self, &self.place, limit, begun, response.into_body(), bytes.start).await;
        }
    }

    async fn store_head(&self, head: &Stored) -> Option<StoredResponse> {
        let (key, headers) = (&self.place.key, &self.question.headers);
        let by_language = self.question.policy().match_language;
        let is_outdated = || self.place.fill.is_outdated();
        let store = &self.origins.store;
        let stored = store.store_head(key, headers, head, by_language, is_outdated).await;
        stored.unwrap_or_else(|error| {
            tracing::debug!(key, %error, "a response cannot be stored");
            None
        })
    }

    /// The place of the piece with these bytes, unless another client asks for it already.
    fn place_of(&self, entry: &StoredResponse, bytes: &Range<u64>) -> Option<LeaderGuard> {
        let pieces = entry.pieces?;
        let index = bytes.start / pieces.len;
        if pieces.range(index, entry.len()) != *bytes {
            return None;
        }
        let (headers, policy) = (&self.question.headers, self.question.policy());
        let fills = self.place.fills();
        match fills.enter(&pieces.key(entry, index), headers, policy, None, fills.purges()) {
            Collapse::Leader(place) => Some(place),
            _ => None,
        }
    }

    /// Fetches a piece of a response whose head is stored.
    pub(crate) async fn run_piece(self, head: Arc<Stored>, range: Range<u64>) {
        let len = range.end - range.start;
        // Before the origin is asked, because its answer would be useless without it.
        let Some(room) = self.room_for_piece(len).await else { return };
        let body = match self.rest(&head, range.clone()).await {
            Ok(Some(body)) => body,
            Ok(None) => {
                // The stored pieces of the other version are useless now.
                if let Err(error) =
                    self.origins.store.invalidate(&self.question.target.key, true).await
                {
                    tracing::warn!(key = self.place.key, %error, "an old response was not removed");
                }
                return self.place.enter(FetchState::Failed(Arc::new(OriginError::Replaced)));
            }
            Err(error) => return self.place.enter(FetchState::Failed(Arc::new(error))),
        };
        if let Some(begun) = self.begin_piece(head, len, room).await {
            let limit = self.question.route.settings.max_object;
            receive(&self, &self.place, limit, begun, body, range.start).await;
        }
    }

    async fn room_for_piece(&self, len: u64) -> Option<OwnedSemaphorePermit> {
        let room = self.place.fills().room().take_for_piece(len).await;
        if room.is_none() {
            tracing::debug!(
                key = self.place.key,
                "a piece is not fetched: too many responses are being stored"
            );
        }
        room
    }

    async fn begin_piece(
        &self,
        head: Arc<Stored>,
        len: u64,
        room: OwnedSemaphorePermit,
    ) -> Option<BodyWriter> {
        let (store, key) = (&self.origins.store, self.place.key.clone());
        let writer = match store.begin_piece(&key, &head, len).await {
            Ok(writer) => writer,
            Err(error) => {
                tracing::debug!(key, %error, "a piece cannot be stored");
                return None;
            }
        };
        Some(BodyWriter::new(&self.place, store, (head, Some(len)), (writer, key), room))
    }
}
