//! [`Keeper`]: the way to the keeps of the node, over its admin listener or in process.
use std::str::FromStr;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue, Method, StatusCode};
use http_body_util::{BodyExt as _, Full};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use super::error::WarmError;
use crate::client::{Client, ClientError};
use crate::config::units::{clean, duration};
use crate::keep::Keeps;
use crate::keep::messages::{KeepError, KeepList, KeepRequest};

const KEEPS: &str = "/api/keeps";
/// Longest answer that is read.
const MAX_ANSWER_BYTES: usize = 128 << 20;

/// The value of `--keep`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum KeepTime {
    Release,
    Millis(u64),
    Forever,
}

type KeepAnswer<'a> = BoxFuture<'a, Result<KeepList, WarmError>>;

/// Makes, releases and lists the keeps of one node.
pub(crate) trait Keeper: Send + Sync {
    fn make(&self, request: KeepRequest) -> KeepAnswer<'_>;

    fn end<'a>(&'a self, name: &'a str) -> KeepAnswer<'a>;

    fn all(&self) -> KeepAnswer<'_>;
}

impl FromStr for KeepTime {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let text = clean(text);
        if text.eq_ignore_ascii_case("forever") {
            return Ok(Self::Forever);
        }
        // Other options read a bare number as seconds, but `--keep 30` is more likely to mean days.
        let has_unit = text.contains(char::is_alphabetic);
        match duration(text).map(|time| u64::try_from(time.as_millis())) {
            Ok(Ok(0)) => Ok(Self::Release),
            Ok(Ok(ms)) if has_unit => Ok(Self::Millis(ms)),
            _ => Err("write a time with its unit, such as 12h or 30d, or forever, or 0 to release"
                .to_owned()),
        }
    }
}

impl Keeper for Client {
    fn make(&self, request: KeepRequest) -> KeepAnswer<'_> {
        let body = serde_json::to_vec(&request).unwrap_or_default();
        Box::pin(ask(self, Method::POST, KEEPS.to_owned(), Some(body.into())))
    }

    fn end<'a>(&'a self, name: &'a str) -> KeepAnswer<'a> {
        let path = format!("{KEEPS}?name={}", utf8_percent_encode(name, NON_ALPHANUMERIC));
        Box::pin(ask(self, Method::DELETE, path, None))
    }

    fn all(&self) -> KeepAnswer<'_> {
        Box::pin(ask(self, Method::GET, KEEPS.to_owned(), None))
    }
}

async fn ask(
    admin: &Client,
    method: Method,
    path: String,
    body: Option<Bytes>,
) -> Result<KeepList, WarmError> {
    let json = HeaderValue::from_static("application/json");
    let headers: HeaderMap = body.iter().map(|_| (CONTENT_TYPE, json.clone())).collect();
    let body = body.map(|body| Full::new(body).map_err(|never| match never {}).boxed_unsync());
    let reply = admin.expect_success(method, KEEPS, &path, headers, body).await;
    let reply = reply.map_err(|error| match error {
        ClientError::Refused { status: StatusCode::INSUFFICIENT_STORAGE, detail, .. } => {
            WarmError::NoRoom(detail)
        }
        ClientError::Refused { status: StatusCode::BAD_REQUEST, detail, .. } => {
            WarmError::NotKeepable(detail)
        }
        ClientError::Refused { status, .. } if !matches!(status.as_u16(), 404 | 405) => {
            WarmError::Keeps(error.into())
        }
        ClientError::Refused { .. } | ClientError::Connect { .. } => {
            WarmError::NoAdmin(error.into())
        }
        error => WarmError::Keeps(error.into()),
    })?;
    let answer = serde_json::from_str(&reply.text(MAX_ANSWER_BYTES).await);
    answer.map_err(|error| WarmError::NoAdmin(error.into()))
}

impl Keeper for Arc<Keeps> {
    fn make(&self, request: KeepRequest) -> KeepAnswer<'_> {
        Box::pin(async move { Ok(self.keep(request).await?) })
    }

    fn end<'a>(&'a self, name: &'a str) -> KeepAnswer<'a> {
        Box::pin(async move { Ok(self.release(name).await?) })
    }

    fn all(&self) -> KeepAnswer<'_> {
        Box::pin(async move { Ok(self.list()) })
    }
}

impl From<KeepError> for WarmError {
    fn from(error: KeepError) -> Self {
        match error {
            KeepError::NoRoom(why) => Self::NoRoom(why),
            KeepError::Invalid(why) => Self::NotKeepable(why),
            KeepError::Failed(error) => Self::Keeps(error.into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_needs_its_unit() {
        let read = |text: &str| text.parse::<KeepTime>().ok();
        assert_eq!(read(" Forever"), Some(KeepTime::Forever));
        assert_eq!(read("1h"), Some(KeepTime::Millis(3_600_000)));
        assert_eq!([read("0"), read("0d")], [Some(KeepTime::Release); 2]);
        assert_eq!(["30", "-1d", "", "ever", "1M"].map(read), [None; 5]);
    }
}
