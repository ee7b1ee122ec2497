//! [`RangeClient`]: tells the clients apart whose ranges a mirror must treat differently, so that they complete no corrupt file.
use http::HeaderMap;
use http::header::{ACCEPT, ACCEPT_ENCODING, CONNECTION, RANGE, USER_AGENT};

/// How a client uses range requests.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum RangeClient {
    /// Resumes with an open-ended range, and starts again or fails if the answer is 200. Its other ranges may read only a part of a file.
    #[default]
    Ordinary,
    /// Sends ranges only to resume. If the answer is 200, it skips as many bytes as it has, and keeps its own.
    Wget,
    /// Always downloads the whole file, but with ranges that name their end.
    Aria2,
    /// A part of this program that verifies the bytes itself.
    Verifier,
}

impl RangeClient {
    /// Recognizes a client by its request headers, which must still include the hop-by-hop ones.
    pub fn from_headers(headers: &HeaderMap) -> Self {
        if !headers.contains_key(RANGE) {
            return Self::Ordinary;
        }
        let value = |name| headers.get(name).map_or(&b""[..], |value| value.as_bytes());
        // Users often give wget the name of a browser.
        let has_wget_headers = value(CONNECTION) == b"Keep-Alive"
            && value(ACCEPT) == b"*/*"
            && value(ACCEPT_ENCODING) == b"identity";
        match value(USER_AGENT) {
            agent if agent.starts_with(b"Wget") || has_wget_headers => Self::Wget,
            agent if agent.starts_with(b"aria2") => Self::Aria2,
            _ => Self::Ordinary,
        }
    }

    /// Like [`Self::from_headers`], for the S3 listener. SDKs leave their last range open too, and S3 cannot answer a range with the whole
    /// file. So only curl counts as resuming with such a range, and is refused like wget.
    pub fn from_s3_headers(headers: &HeaderMap) -> Self {
        let is_curl =
            headers.get(USER_AGENT).is_some_and(|agent| agent.as_bytes().starts_with(b"curl/"));
        let is_open_ended =
            headers.get(RANGE).is_some_and(|range| range.as_bytes().ends_with(b"-"));
        if is_curl && is_open_ended { Self::Wget } else { Self::from_headers(headers) }
    }
}
