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
pub(crate) struct UnaskedPart;

/// A leniently parsed `Content-Range` in bytes.
struct StatedRange {
    /// The stated range, which is never empty.
    bytes: Range<u64>,
    total: Option<u64>,
}

/// Whether a successful response holds less than the whole file. This can be true even for a 200, because earlier releases stored and
/// served partial responses with that status.
pub fn is_part(status: StatusCode, fields: &HeaderMap) -> bool {
    match StatedRange::from_headers(fields, false) {
        Some(stated) => status.is_success() && !stated.is_whole(length(fields)),
        None => status == StatusCode::PARTIAL_CONTENT,
    }
}

/// Corrects the status and `Content-Range` of a `GET` or `HEAD` response to match its body. `asked` holds the request headers. Returns the
/// expected body length if only `Content-Range` states it.
///
/// A 206 whose range contradicts its length is left unchanged, and is forwarded but never stored. Set `takes_any_part` to accept a 206 even
/// though the request has no `Range`. A client may have requested a range in another way, for example with a query.
pub(crate) fn normalize_range(
    asked: &HeaderMap,
    head: &mut response::Parts,
    takes_any_part: bool,
) -> Result<Option<u64>, UnaskedPart> {
    if !matches!(head.status.as_u16(), 200 | 203 | 206) {
        return Ok(None);
    }
    let fields = &mut head.headers;
    let says_part = head.status == StatusCode::PARTIAL_CONTENT;
    let has_range = asked
        .get(RANGE)
        .is_some_and(|value| strip_prefix_ignore_case(value.as_bytes(), "bytes").is_some());
    let may_be_part = has_range || says_part && takes_any_part;
    let Some(stated) = StatedRange::from_headers(fields, has_range) else {
        let is_multipart = |value: &HeaderValue| {
            strip_prefix_ignore_case(value.as_bytes(), "multipart/byteranges").is_some()
        };
        if has_range && fields.get(CONTENT_TYPE).is_some_and(is_multipart) {
            head.status = StatusCode::PARTIAL_CONTENT;
        }
        return if says_part && !may_be_part { Err(UnaskedPart) } else { Ok(None) };
    };
    let len = length(fields);
    let stated_len = stated.bytes.end - stated.bytes.start;
    let is_as_long = len.is_none_or(|len| len == stated_len);
    let is_from_start = !has_range && !says_part && stated.bytes.start == 0;
    let is_whole = stated.is_whole(len) || is_from_start && stated.total.is_none();
    // Tolerate a length mismatch in an encoded 200, because a proxy that compresses the body leaves `Content-Range` unchanged.
    let is_recoded = is_whole && !says_part && fields.contains_key(CONTENT_ENCODING);
    let is_whole = is_whole && (is_as_long || len == stated.total || is_recoded);
    if is_whole && !(says_part && is_as_long) {
        fields.remove(CONTENT_RANGE);
        head.status = if says_part { StatusCode::OK } else { head.status };
    } else if is_whole || may_be_part {
        head.status = StatusCode::PARTIAL_CONTENT;
        let is_single = fields.get_all(CONTENT_RANGE).iter().nth(1).is_none();
        if let Some(total) = stated.total.filter(|_| is_as_long && is_single) {
            fields.insert(CONTENT_RANGE, content_range(&stated.bytes, total));
        }
    } else {
        return Err(UnaskedPart);
    }
    Ok((len.is_none() && !is_recoded).then_some(stated_len))
}

/// Returns the `Content-Range` of a 206 that [`normalize_range`] has normalized. Returns `None` for any other status, or if the header
/// cannot be parsed or contradicts `Content-Length`.
pub(crate) fn content_range_of(status: StatusCode, fields: &HeaderMap) -> Option<ContentRange> {
    if status != StatusCode::PARTIAL_CONTENT {
        return None;
    }
    let part = ContentRange::parse(fields.get(CONTENT_RANGE)?.as_bytes())?;
    length(fields).is_none_or(|len| len == part.bytes().end - part.bytes().start).then_some(part)
}

/// Whether a 200 might really be a partial response, because its length fits the first range in the request's `Range` header (`asked`). The
/// only way to find out is to repeat the request without `Range`.
pub(crate) fn may_be_range(asked: &HeaderValue, status: StatusCode, fields: &HeaderMap) -> bool {
    let fits = || {
        let ranges = strip_prefix_ignore_case(asked.as_bytes(), "bytes=")?;
        let (first, last) = ranges.split(',').next()?.split_once('-')?;
        let len = length(fields)?;
        Some(match (parse_number(first), parse_number(last)) {
            (None, suffix) => suffix == Some(len),
            (Some(0), last) => last?.checked_add(1)? == len,
            // A shorter body fits too, because the file may end before the requested range does.
            (Some(first), last) => last.is_none_or(|last| first.saturating_add(len) - 1 <= last),
        })
    };
    status == StatusCode::OK && fits() == Some(true)
}

impl StatedRange {
    /// Parses a response's `Content-Range`. A value without the `bytes` unit is accepted only if `implies_bytes` is true, because it might
    /// count something else, such as table rows.
    fn from_headers(fields: &HeaderMap, implies_bytes: bool) -> Option<Self> {
        let value = fields.get(CONTENT_RANGE)?;
        let text = strip_prefix_ignore_case(value.as_bytes(), "bytes")
            .or_else(|| value.to_str().ok().filter(|_| implies_bytes))?;
        let text = text.trim_start_matches([' ', '=', ':']);
        let (range, total) = text.split_once('/').unwrap_or((text, "*"));
        let (first, last) = range.split_once('-')?;
        let total = parse_number(total);
        // Clamp the end to the file's length. Some servers echo the end of the requested range, which may be missing or beyond the file.
        let end =
            parse_number(last).map(|last| last.saturating_add(1)).into_iter().chain(total).min()?;
        Some(Self { bytes: parse_number(first)?..end, total })
            .filter(|range| !range.bytes.is_empty())
    }

    /// Whether the response holds the whole file. It does if this range spans the file, or if the body length `len` equals the file's
    /// length.
    fn is_whole(&self, len: Option<u64>) -> bool {
        self.total.is_some_and(|total| self.bytes == (0..total) || len == Some(total))
    }
}

/// Strips `prefix` from `text`, ignoring ASCII case.
fn strip_prefix_ignore_case<'a>(text: &'a [u8], prefix: &str) -> Option<&'a str> {
    let (start, rest) = text.split_at_checked(prefix.len())?;
    std::str::from_utf8(rest).ok().filter(|_| start.eq_ignore_ascii_case(prefix.as_bytes()))
}

fn length(fields: &HeaderMap) -> Option<u64> {
    parse_number(fields.get(CONTENT_LENGTH)?.to_str().ok()?)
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
