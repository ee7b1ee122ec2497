//! [`Delivery`]: the bytes of a response as a stream. Every body that is not sent straight from the cache passes here.
use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_core::Stream;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};

use super::reader::DeliveryReader;
use crate::body::origin_stream::OriginStream;
use crate::error::ProxyError;

/// A stream of response body bytes for one client. An incomplete body ends with an error.
pub struct Delivery {
    bytes: Pin<Box<dyn Stream<Item = Result<Bytes, ProxyError>> + Send>>,
    len: Option<u64>,
    /// If the bytes are all those of a [`SharedBody`](crate::shared::transfer::shared_body::SharedBody), its number.
    pub(crate) download_id: Option<u64>,
}

impl Delivery {
    pub(crate) fn new(reader: DeliveryReader, len: Option<u64>) -> Self {
        Self::from_stream(read(reader), len)
    }

    pub(crate) fn from_origin(origin: OriginStream, len: Option<u64>) -> Self {
        let bytes = stream::try_unfold(Box::new(origin), |mut origin| async move {
            Ok(origin.next().await?.map(|bytes| (bytes, origin)))
        });
        Self::from_stream(bytes, len)
    }

    pub(crate) fn from_bytes(bytes: Bytes) -> Self {
        let len = bytes.len() as u64;
        Self::from_stream(stream::iter([Ok(bytes)]), Some(len))
    }

    /// Wraps any stream of bytes. `len` is the total length, if known.
    pub(crate) fn from_stream(
        bytes: impl Stream<Item = Result<Bytes, ProxyError>> + Send + 'static,
        len: Option<u64>,
    ) -> Self {
        Self { bytes: Box::pin(bytes), len, download_id: None }
    }

    /// Wraps a stream that yields a body of `len` bytes in batches of chunks.
    pub(crate) fn from_batches(
        batches: impl Stream<Item = Result<Vec<Bytes>, ProxyError>> + Send + 'static,
        len: u64,
    ) -> Self {
        Self::from_stream(
            batches.map_ok(|chunks| stream::iter(chunks).map(Ok)).try_flatten(),
            Some(len),
        )
    }

    /// Builds a multipart body from `(part header, part body)` pairs and the closing boundary `closing_boundary`. `len` is the total
    /// length.
    pub(crate) fn multipart(parts: Vec<(Bytes, Self)>, closing_boundary: Bytes, len: u64) -> Self {
        let framing = |bytes| stream::iter([Ok(bytes)]);
        let parts = stream::iter(parts)
            .flat_map(move |(part_header, part)| framing(part_header).chain(part));
        Self::from_stream(parts.chain(framing(closing_boundary)), Some(len))
    }

    /// The total length in bytes, if it is known.
    pub fn content_length(&self) -> Option<u64> {
        self.len
    }
}

fn read(reader: DeliveryReader) -> impl Stream<Item = Result<Bytes, ProxyError>> + Send {
    // Box the reader, because `try_unfold` moves its state for each chunk.
    stream::try_unfold(Box::new(reader), |mut reader| async move {
        Ok(reader.next().await?.map(|bytes| (bytes, reader)))
    })
}

impl Stream for Delivery {
    type Item = Result<Bytes, ProxyError>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.bytes.as_mut().poll_next(cx)
    }
}

impl fmt::Debug for Delivery {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Delivery").field("len", &self.len).finish_non_exhaustive()
    }
}
