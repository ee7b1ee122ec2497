//! The body of a response, in one type for all kinds of responses.
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use http_body::{Frame, SizeHint};

use super::arriving::ArrivingBody;
pub use super::object_body::{BodyError, ObjectBody};

/// An HTTP response body. This is an enum instead of a boxed trait object, which saves an allocation on a cache hit.
#[derive(Debug, Default)]
pub enum Body {
    /// An empty body.
    #[default]
    Empty,
    /// A body that consists of a single buffer.
    Once(Bytes),
    /// A cached object that is streamed in chunks.
    Object(Box<ObjectBody>),
    /// A body streamed from an origin or another cluster member, or a cached body that can fall back to its origin.
    Arriving(Box<ArrivingBody>),
}

impl From<Bytes> for Body {
    fn from(bytes: Bytes) -> Self {
        if bytes.is_empty() { Self::Empty } else { Self::Once(bytes) }
    }
}

impl http_body::Body for Body {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let this = self.get_mut();
        match this {
            Self::Empty => Poll::Ready(None),
            Self::Once(bytes) => {
                let bytes = std::mem::take(bytes);
                *this = Self::Empty;
                Poll::Ready(Some(Ok(Frame::data(bytes))))
            }
            Self::Object(object) => {
                object.poll_piece(cx).map(|piece| piece.map(|result| result.map(Frame::data)))
            }
            Self::Arriving(body) => {
                body.poll_chunk(cx).map(|chunk| chunk.map(|result| result.map(Frame::data)))
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Empty => true,
            Self::Once(_) => false,
            Self::Object(object) => object.remaining == 0,
            Self::Arriving(body) => body.remaining() == Some(0),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Empty => SizeHint::with_exact(0),
            Self::Once(bytes) => SizeHint::with_exact(bytes.len() as u64),
            Self::Object(object) => SizeHint::with_exact(object.remaining),
            Self::Arriving(body) => {
                body.remaining().map_or_else(SizeHint::default, SizeHint::with_exact)
            }
        }
    }
}
