//! Moves a body from its upstream to the store and to its readers.
use std::future::Future;

use bytes::Bytes;

use crate::arrival::Publisher;

/// The source of a body. It delivers chunks of type `C`, which go to the [`Sink`] as they are and to the readers as [`Bytes`].
pub trait Upstream<C = Bytes>: Send {
    /// Why the rest of the body is not available.
    type Error;

    /// Whether the body's expected digest is known.
    ///
    /// If `true`, the last chunk is withheld until the digest is verified, so that no reader receives a corrupt body in full. A store error
    /// ends the download, because readers can get identical bytes from another source.
    ///
    /// If `false`, the download continues after a store error, at the pace of the slowest reader.
    const HAS_DIGEST: bool;

    /// Returns the next chunk, which starts at `offset`, or `None` if the body is complete. If a connection breaks, the implementation
    /// should resume on another one.
    fn next(&mut self, offset: u64) -> impl Future<Output = Result<Option<C>, Self::Error>> + Send;

    /// Whether the upstream has verified the digest of the complete body. If not, the store must
    /// verify it.
    fn is_verified(&self) -> bool {
        true
    }
}

/// The destination in which a body is stored. Dropping an unfinished sink discards the written bytes.
pub trait Sink<C = Bytes>: Send {
    /// Why the body is not stored.
    type Error;

    /// Appends a chunk to the body.
    fn write(&mut self, chunk: &C) -> impl Future<Output = Result<(), Self::Error>> + Send;

    /// Commits the body after its last chunk.
    fn finish(self) -> impl Future<Output = Result<(), Self::Error>> + Send;
}

/// Why a body is not stored.
#[derive(Debug)]
pub enum Unfilled<U, S> {
    /// The upstream failed before the body was complete.
    Upstream(U),
    /// The store refused the body. The readers may still have received all of it.
    Store(S),
}

/// Copies a body from `upstream` to `sink`, while streaming it to the readers of `publisher`.
///
/// After an error, readers wait until `publisher` is dropped or tells them to use another source. If no bytes have been published yet, the
/// caller can retry with the same publisher.
///
/// # Errors
/// [`Unfilled`].
pub async fn fill<C: Into<Bytes>, U: Upstream<C>, S: Sink<C>>(
    publisher: &Publisher,
    upstream: &mut U,
    sink: S,
) -> Result<(), Unfilled<U::Error, S::Error>> {
    let arrival = publisher.arrival();
    let mut sink_or_error = Ok(sink);
    let mut withheld_chunk = None;
    let mut received_bytes = 0;
    while let Some(chunk) = upstream.next(received_bytes).await.map_err(Unfilled::Upstream)? {
        if let Ok(sink) = &mut sink_or_error
            && let Err(error) = sink.write(&chunk).await
        {
            if U::HAS_DIGEST {
                return Err(Unfilled::Store(error));
            }
            // Mark the body as unstored before publishing this chunk. Readers can no longer catch up from the store, so publishing must not
            // drop chunks that they still need.
            arrival.give_up_storing();
            sink_or_error = Err(error);
        }
        let chunk: Bytes = chunk.into();
        received_bytes += chunk.len() as u64;
        let chunk_to_publish =
            if U::HAS_DIGEST { withheld_chunk.replace(chunk) } else { Some(chunk) };
        if let Some(chunk) = chunk_to_publish {
            arrival.publish(chunk);
        }
        if sink_or_error.is_err() && !arrival.wait_for_capacity().await {
            return sink_or_error.map(drop).map_err(Unfilled::Store);
        }
    }
    let is_verified = upstream.is_verified();
    if is_verified {
        arrival.finish(withheld_chunk.take());
    }
    let store_result = match sink_or_error {
        Ok(sink) => sink.finish().await,
        Err(error) => Err(error),
    };
    match store_result {
        Ok(()) => {
            arrival.finish(withheld_chunk);
            arrival.mark_stored();
            Ok(())
        }
        Err(error) => {
            if is_verified {
                arrival.give_up_storing();
            }
            Err(Unfilled::Store(error))
        }
    }
}
