//! The one place that decides which bytes of a file a response holds, from its status, `Content-Range` and length.
//!
//! `normalize_range` corrects the head of every response from an origin or a member as it arrives. Afterwards a 200 states no byte range,
//! and `content_range_of` returns the range of a 206.
use std::ops::Range;

use http::header::{CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_RANGE, CONTENT_TYPE, RANGE};
use http::{HeaderMap, HeaderValue, StatusCode, response};
use straightway_caching::ContentRange;

use crate::ranges::content_range;

/// The error when a server sends only part of a file in response to a request without `Range`.
#[derive(Debug, thiserror::Error)]
#[error(
    "it has only a part of a file that was requested whole; check how the origin handles ranges"
)]
pub(crate) struct UnexpectedPartialContent;

/// A leniently parsed `Content-Range` in bytes.
struct LenientContentRange {
    /// The stated range, which is never empty.
    bytes: Range<u64>,
    total_len: Option<u64>,
}

/// Whether a successful response holds less than the whole file. This can be true even for a 200, because earlier releases stored and
/// served partial responses with that status.
pub fn is_partial(status: StatusCode, headers: &HeaderMap) -> bool {
    match LenientContentRange::from_headers(headers, false) {
        Some(stated_range) => status.is_success() && !stated_range.is_whole(length(headers)),
        None => status == StatusCode::PARTIAL_CONTENT,
    }
}

/// Corrects the status and `Content-Range` of a `GET` or `HEAD` response to match its body. `request_headers` holds the request headers.
/// Returns the expected body length if only `Content-Range` states it.
///
/// A 206 whose range contradicts its length is left unchanged, and is forwarded but never stored. Set `accepts_any_partial` to accept a 206
/// even though the request has no `Range`. A client may have requested a range in another way, for example with a query.
pub(crate) fn normalize_range(
    request_headers: &HeaderMap,
    head: &mut response::Parts,
    accepts_any_partial: bool,
) -> Result<Option<u64>, UnexpectedPartialContent> {
    if !matches!(head.status.as_u16(), 200 | 203 | 206) {
        return Ok(None);
    }
    let headers = &mut head.headers;
    let has_partial_status = head.status == StatusCode::PARTIAL_CONTENT;
    let has_range = request_headers
        .get(RANGE)
        .is_some_and(|value| strip_prefix_ignore_case(value.as_bytes(), "bytes").is_some());
    let may_be_partial = has_range || has_partial_status && accepts_any_partial;
    let Some(stated_range) = LenientContentRange::from_headers(headers, has_range) else {
        let is_multipart = |value: &HeaderValue| {
            strip_prefix_ignore_case(value.as_bytes(), "multipart/byteranges").is_some()
        };
        if has_range && headers.get(CONTENT_TYPE).is_some_and(is_multipart) {
            head.status = StatusCode::PARTIAL_CONTENT;
        }
        return if has_partial_status && !may_be_partial {
            Err(UnexpectedPartialContent)
        } else {
            Ok(None)
        };
    };
    let content_len = length(headers);
    let stated_len = stated_range.bytes.end - stated_range.bytes.start;
    let len_matches = content_len.is_none_or(|content_len| content_len == stated_len);
    let is_from_start = !has_range && !has_partial_status && stated_range.bytes.start == 0;
    let is_whole =
        stated_range.is_whole(content_len) || is_from_start && stated_range.total_len.is_none();
    // Tolerate a length mismatch in an encoded 200, because a proxy that compresses the body leaves `Content-Range` unchanged.
    let is_recoded = is_whole && !has_partial_status && headers.contains_key(CONTENT_ENCODING);
    let is_whole = is_whole && (len_matches || content_len == stated_range.total_len || is_recoded);
    if is_whole && !(has_partial_status && len_matches) {
        headers.remove(CONTENT_RANGE);
        head.status = if has_partial_status { StatusCode::OK } else { head.status };
    } else if is_whole || may_be_partial {
        head.status = StatusCode::PARTIAL_CONTENT;
        let is_single = headers.get_all(CONTENT_RANGE).iter().nth(1).is_none();
        if let Some(total_len) = stated_range.total_len.filter(|_| len_matches && is_single) {
            headers.insert(CONTENT_RANGE, content_range(&stated_range.bytes, total_len));
        }
    } else {
        return Err(UnexpectedPartialContent);
    }
    Ok((content_len.is_none() && !is_recoded).then_some(stated_len))
}

/// Returns the `Content-Range` of a 206 that [`normalize_range`] has normalized. Returns `None` for any other status, or if the header
/// cannot be parsed or contradicts `Content-Length`.
pub(crate) fn content_range_of(status: StatusCode, headers: &HeaderMap) -> Option<ContentRange> {
    if status != StatusCode::PARTIAL_CONTENT {
        return None;
    }
    let range = ContentRange::parse(headers.get(CONTENT_RANGE)?.as_bytes())?;
    length(headers)
        .is_none_or(|len| len == range.bytes().end - range.bytes().start)
        .then_some(range)
}

/// Whether a 200 might really be a partial response, because its length fits the first range in the request's `Range` header
/// (`range_header`). The only way to find out is to repeat the request without `Range`.
pub(crate) fn may_be_range(
    range_header: &HeaderValue,
    status: StatusCode,
    headers: &HeaderMap,
) -> bool {
    let len_fits_range = || {
        let ranges = strip_prefix_ignore_case(range_header.as_bytes(), "bytes=")?;
        let (first, last) = ranges.split(',').next()?.split_once('-')?;
        let len = length(headers)?;
        Some(match (parse_number(first), parse_number(last)) {
            (None, suffix) => suffix == Some(len),
            (Some(0), last) => last?.checked_add(1)? == len,
            // A shorter body fits too, because the file may end before the requested range does.
            (Some(first), last) => last.is_none_or(|last| first.saturating_add(len) - 1 <= last),
        })
    };
    status == StatusCode::OK && len_fits_range() == Some(true)
}

impl LenientContentRange {
    /// Parses a response's `Content-Range`. A value without the `bytes` unit is accepted only if `implies_bytes` is true, because it might
    /// count something else, such as table rows.
    fn from_headers(headers: &HeaderMap, implies_bytes: bool) -> Option<Self> {
        let value = headers.get(CONTENT_RANGE)?;
        let text = strip_prefix_ignore_case(value.as_bytes(), "bytes")
            .or_else(|| value.to_str().ok().filter(|_| implies_bytes))?;
        let text = text.trim_start_matches([' ', '=', ':']);
        let (range, total_len) = text.split_once('/').unwrap_or((text, "*"));
        let (first, last) = range.split_once('-')?;
        let total_len = parse_number(total_len);
        // Clamp the end to the file's length. Some servers echo the end of the requested range, which may be missing or beyond the file.
        let end = parse_number(last)
            .map(|last| last.saturating_add(1))
            .into_iter()
            .chain(total_len)
            .min()?;
        Some(Self { bytes: parse_number(first)?..end, total_len })
            .filter(|range| !range.bytes.is_empty())
    }

    /// Whether the response holds the whole file. It does if this range spans the file, or if the body length `len` equals the file's
    /// length.
    fn is_whole(&self, len: Option<u64>) -> bool {
        self.total_len
            .is_some_and(|total_len| self.bytes == (0..total_len) || len == Some(total_len))
    }
}

/// Strips `prefix` from `text`, ignoring ASCII case.
fn strip_prefix_ignore_case<'a>(text: &'a [u8], prefix: &str) -> Option<&'a str> {
    let (start, rest) = text.split_at_checked(prefix.len())?;
    std::str::from_utf8(rest).ok().filter(|_| start.eq_ignore_ascii_case(prefix.as_bytes()))
}

fn length(headers: &HeaderMap) -> Option<u64> {
    parse_number(headers.get(CONTENT_LENGTH)?.to_str().ok()?)
}

fn parse_number(text: &str) -> Option<u64> {
    text.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_settled_head_says_which_bytes_its_body_has() {
        // Whether the request has a range; the status, range and length; the settled status and bytes.
        for (has_range, (status, range, len), expected) in [
            (true, (200, "bytes 2-3/9", 2), Some((206, Some(2..4)))),
            (true, (203, "Bytes=2-3/9", 2), Some((206, Some(2..4)))),
            (true, (200, "2-99/9", 7), Some((206, Some(2..9)))),
            (true, (200, "bytes 0-3/*", 4), Some((206, None))),
            (true, (200, "bytes 0-8/9", 4), Some((206, None))),
            (true, (206, "bytes 2-3/9", 3), Some((206, None))),
            (true, (206, "bytes 2-3/9", 9), Some((200, None))),
            (true, (206, "bytes 0-8/9", 9), Some((206, Some(0..9)))),
            (false, (200, "bytes 0-8/9", 9), Some((200, None))),
            (false, (200, "0-3/9", 50), Some((200, None))),
            (false, (200, "items 0-3/9", 50), Some((200, None))),
            (false, (200, "bytes 0-3/9", 4), None),
            (false, (206, "bytes 0-3/9", 4), None),
        ] {
            let asked = has_range.then(|| (RANGE, HeaderValue::from_static("bytes=2-3")));
            let response = http::Response::builder().status(status).header(CONTENT_RANGE, range);
            let mut head = response.header(CONTENT_LENGTH, len).body(()).unwrap().into_parts().0;
            let found = normalize_range(&HeaderMap::from_iter(asked), &mut head, false).ok();
            let bytes = content_range_of(head.status, &head.headers).map(|part| part.bytes());
            assert_eq!(found.map(|_| (head.status.as_u16(), bytes)), expected, "{status} {range}");
        }
    }
}
