//! Reads the body of a client's `POST` into memory, and makes one from bytes.
use bytes::Bytes;
use futures_util::TryFutureExt as _;
use futures_util::future::BoxFuture;
use http_body::Body;
use http_body_util::{BodyExt as _, Collected, Full, Limited};

use crate::upstream::RequestBody;

pub(crate) type Cause = Box<dyn std::error::Error + Send + Sync>;

/// Reads a body of at most `limit` bytes. Returns a boxed future because, with the boxed error type, the compiler cannot prove that an
/// `async fn` would be `Send`.
pub(crate) fn read_all<B>(body: B, limit: usize) -> BoxFuture<'static, Result<Bytes, Cause>>
where
    B: Body<Data = Bytes, Error: Into<Cause>> + Send + 'static,
{
    Box::pin(Limited::new(body, limit).collect().map_ok(Collected::to_bytes))
}

pub(crate) fn to_request_body(bytes: Bytes) -> RequestBody {
    Full::new(bytes).map_err(|never| match never {}).boxed_unsync()
}
