//! Headers and multipart framing for range responses (RFC 9110 §14). Used both for cached responses and for the node's own objects.
use std::iter::successors;
use std::ops::Range;

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue};

/// The `Content-Range` for these bytes of a body of `len` bytes. The range must not be empty.
pub fn content_range(range: &Range<u64>, len: u64) -> HeaderValue {
    // Format the numbers manually, because `format!` would take about 5% of the time of a cache hit.
    let mut text = Vec::with_capacity(32);
    text.extend_from_slice(b"bytes");
    for (separator, number) in [(b' ', range.start), (b'-', range.end - 1), (b'/', len)] {
        text.push(separator);
        let start = text.len();
        let quotients =
            successors(Some(number), |quotient| (*quotient > 9).then_some(quotient / 10));
        text.extend(quotients.map(|quotient| b'0' + (quotient % 10) as u8));
        text[start..].reverse();
    }
    to_header_value(text)
}

/// Removes checksum headers such as `Content-MD5`, which clients would wrongly compare with a partial body.
pub(crate) fn remove_checksums(headers: &mut HeaderMap) {
    let is_checksum = |name: &&HeaderName| {
        let name = name.as_str();
        name.starts_with("x-amz-checksum-") || matches!(name, "content-md5" | "content-digest")
    };
    while let Some(name) = headers.keys().find(is_checksum).cloned() {
        headers.remove(name);
    }
}

/// The `Content-Range` of a 416 for a body of `len` bytes.
pub fn unsatisfied_range(len: u64) -> HeaderValue {
    to_header_value(format!("bytes */{len}"))
}

/// Formats a `Range` header for the non-empty `range`. An end of [`u64::MAX`] gives the open form `bytes=N-`.
pub fn range_header(range: &Range<u64>) -> HeaderValue {
    to_header_value(match range.end {
        u64::MAX => format!("bytes={}-", range.start),
        end => format!("bytes={}-{}", range.start, end - 1),
    })
}

/// The framing of a `multipart/byteranges` body.
#[derive(Debug)]
pub struct MultipartFraming<'a> {
    boundary: &'a str,
    content_type: HeaderValue,
    len: u64,
}

impl<'a> MultipartFraming<'a> {
    /// Creates the multipart framing for ranges of a body with the media type `content_type` and the total length `len`.
    pub fn new(boundary: &'a str, content_type: HeaderValue, len: u64) -> Self {
        Self { boundary, content_type, len }
    }

    /// The `Content-Type` of the whole response.
    pub fn content_type(boundary: &str) -> HeaderValue {
        to_header_value(format!("multipart/byteranges; boundary={boundary}"))
    }

    /// Returns the boundary and part headers that precede `range`.
    pub fn part_header(&self, range: &Range<u64>) -> Bytes {
        let mut framing = format!("\r\n--{}\r\ncontent-type: ", self.boundary).into_bytes();
        framing.extend(self.content_type.as_bytes());
        framing.extend(b"\r\ncontent-range: ");
        framing.extend(content_range(range, self.len).as_bytes());
        framing.extend(b"\r\n\r\n");
        framing.into()
    }

    /// Returns the closing boundary that follows the last range.
    pub fn closing_boundary(&self) -> Bytes {
        format!("\r\n--{}--\r\n", self.boundary).into()
    }
}

/// Converts `text` to a header value. Invalid text gives an empty value.
pub(crate) fn to_header_value(text: impl Into<Bytes>) -> HeaderValue {
    HeaderValue::from_maybe_shared(text.into()).unwrap_or(HeaderValue::from_static(""))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_content_range_has_all_digits() {
        assert_eq!(content_range(&(0..10), 10), "bytes 0-9/10");
        let last = u64::MAX - 1;
        assert_eq!(
            content_range(&(109..u64::MAX), u64::MAX),
            format!("bytes 109-{last}/{}", u64::MAX)
        );
    }
}
