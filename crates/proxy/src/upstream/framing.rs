//! How the body of a response is delimited (RFC 9112 §6.3).
use http::header::{CONNECTION, CONTENT_LENGTH, TRANSFER_ENCODING};
use http::{HeaderMap, Version};
use straightway_caching::structured::members;

use super::error::OriginError;

/// Transfer codings that compress the body. They are rejected, because the node never requests them and hyper does not decode them.
const COMPRESSING_CODINGS: [&str; 5] = ["gzip", "x-gzip", "deflate", "compress", "x-compress"];

/// Whether a response uses chunked transfer coding.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ChunkedCoding {
    /// The last chunk ends the body.
    Used,
    /// Another header or the end of the connection delimits the body.
    Unused,
}

/// Parses a response's `Transfer-Encoding`. Fails on a compressing coding, and removes unknown codings. Also removes any `Content-Length`,
/// which a transfer coding overrides.
pub(super) fn parse_transfer_encoding(
    headers: &mut HeaderMap,
) -> Result<ChunkedCoding, OriginError> {
    let mut chunked_count = 0;
    let mut other_count = 0;
    let mut ends_chunked = false;
    let lines = headers.get_all(TRANSFER_ENCODING).iter();
    for coding in lines.flat_map(|line| members(line.as_bytes())) {
        let is_coding = |name: &str| coding.eq_ignore_ascii_case(name.as_bytes());
        if let Some(name) = COMPRESSING_CODINGS.into_iter().find(|name| is_coding(name)) {
            return Err(framing_error(format!(
                "its bytes are coded with {name}, which was not asked for"
            )));
        }
        ends_chunked = is_coding("chunked");
        if ends_chunked { chunked_count += 1 } else { other_count += 1 }
    }
    // hyper decodes `chunked` only once, and only if it is the last coding. Reject any other use of it.
    if chunked_count > 1 || chunked_count == 1 && !ends_chunked {
        return Err(framing_error(
            "its bytes are coded after they were cut into chunks".to_owned(),
        ));
    }
    if chunked_count + other_count > 0 {
        headers.remove(CONTENT_LENGTH);
    }
    if other_count > 0 {
        headers.remove(TRANSFER_ENCODING);
    }
    Ok(if ends_chunked { ChunkedCoding::Used } else { ChunkedCoding::Unused })
}

/// Whether the server closes the connection after this response (RFC 9112 §9.3).
pub(super) fn closes_connection(version: Version, headers: &HeaderMap) -> bool {
    let has_option = |name: &[u8]| {
        let lines = headers.get_all(CONNECTION).iter();
        lines
            .flat_map(|line| members(line.as_bytes()))
            .any(|option| option.eq_ignore_ascii_case(name))
    };
    has_option(b"close") || version == Version::HTTP_10 && !has_option(b"keep-alive")
}

fn framing_error(reason: String) -> OriginError {
    OriginError::Broken(reason.into())
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    #[test]
    fn codings_that_change_the_bytes_are_errors() {
        // The lines, what they say of the end, and whether the field stays.
        for (lines, expected) in [
            (&[][..], Some((ChunkedCoding::Unused, false))),
            (&["chunked"], Some((ChunkedCoding::Used, true))),
            (&[" Chunked "], Some((ChunkedCoding::Used, true))),
            (&["gzip"], None),
            (&["X-GZip, chunked"], None),
            (&["deflate", "chunked"], None),
            (&["chunked, compress"], None),
            (&["chunked, chunked"], None),
            (&["chunked", "chunked"], None),
            (&["chunked, other"], None),
            (&["chunked,"], None),
            (&["other"], Some((ChunkedCoding::Unused, false))),
            (&["identity"], Some((ChunkedCoding::Unused, false))),
            (&["other, chunked"], Some((ChunkedCoding::Used, false))),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert(CONTENT_LENGTH, HeaderValue::from_static("5"));
            for line in lines {
                headers.append(TRANSFER_ENCODING, HeaderValue::from_static(line));
            }
            let found = parse_transfer_encoding(&mut headers).ok();
            let found = found.map(|chunks| (chunks, headers.contains_key(TRANSFER_ENCODING)));
            assert_eq!(found, expected, "{lines:?}");
            if found.is_some() {
                assert_eq!(headers.contains_key(CONTENT_LENGTH), lines.is_empty(), "{lines:?}");
            }
        }
    }
}
