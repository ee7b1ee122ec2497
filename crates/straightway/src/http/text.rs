//! Escapes keys, which are untrusted text, for URLs, HTML and XML.
use std::borrow::Cow;
use std::fmt::Write as _;

use data_encoding::HEXLOWER;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, PercentEncode, utf8_percent_encode};

/// Characters that are percent-encoded in a path segment: all but the unreserved characters (RFC 3986 §2.3).
const SEGMENT_ENCODE_SET: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
const PATH_ENCODE_SET: &AsciiSet = &SEGMENT_ENCODE_SET.remove(b'/');

/// Percent-encodes `name` as one URL path segment.
pub(super) fn encode_segment(name: &str) -> PercentEncode<'_> {
    utf8_percent_encode(name, SEGMENT_ENCODE_SET)
}

/// Percent-encodes `key` as a URL path, leaving its slashes as they are. Adds no leading slash.
pub(super) fn encode_path(key: &str) -> PercentEncode<'_> {
    utf8_percent_encode(key, PATH_ENCODE_SET)
}

/// Escapes `text` for HTML or XML content and quoted attributes. Control characters become U+FFFD, because XML cannot express them and a
/// line break would split a listing's row.
pub(super) fn escape_markup(text: &str) -> Cow<'_, str> {
    let is_special = |char: char| char.is_control() || "&<>\"'\u{fffe}\u{ffff}".contains(char);
    if !text.contains(is_special) {
        return Cow::Borrowed(text);
    }
    let mut escaped = String::with_capacity(text.len() + 16);
    for char in text.chars() {
        match char {
            '&' | '<' | '>' | '"' | '\'' => {
                let _ = write!(escaped, "&#{};", u32::from(char));
            }
            char if is_special(char) => escaped.push(char::REPLACEMENT_CHARACTER),
            char => escaped.push(char),
        }
    }
    Cow::Owned(escaped)
}

/// Parses a SHA-256 from lower-case hex. Returns `None` for any other text.
pub(super) fn parse_sha256(text: &str) -> Option<[u8; 32]> {
    HEXLOWER.decode(text.as_bytes()).ok()?.try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_of_users_are_text_wherever_they_stand() {
        assert_eq!(encode_segment("a b/<é>:").to_string(), "a%20b%2F%3C%C3%A9%3E%3A");
        assert_eq!(encode_path("d/a?b").to_string(), "d/a%3Fb");
        let digest = "0123456789abcdef".repeat(4);
        assert_eq!(
            parse_sha256(&digest).map(|bytes| HEXLOWER.encode(&bytes)),
            Some(digest.clone())
        );
        assert_eq!(
            (parse_sha256(&digest.to_uppercase()), parse_sha256(&digest[1..])),
            (None, None)
        );
        assert_eq!(escape_markup("größe-1.0~x"), "größe-1.0~x");
        assert_eq!(escape_markup("<a href='\"&\n"), "&#60;a href=&#39;&#34;&#38;\u{fffd}");
    }
}
