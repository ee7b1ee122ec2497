//! Normalizes paths and queries for a mirror's cache keys (RFC 3986 §6.2.2).
use std::borrow::Cow;

use percent_encoding::{percent_decode_str, percent_encode_byte};

/// Normalizes a path by removing `.` segments and unnecessary percent-encoding. An encoded slash, backslash or semicolon stays encoded,
/// because servers distinguish it from the literal character.
pub fn path(raw_path: &str) -> Cow<'_, str> {
    if is_simple(raw_path) {
        return raw_path.into();
    }
    let mut segments: Vec<_> = raw_path
        .split('/')
        .map(|segment| normalize_encoding(segment, is_plain_in_path, b";\\"))
        .collect();
    // Keep a final `.` segment. If the path is a prefix, that dot may be the start of a name such as `.config`.
    let last = segments.pop();
    segments.retain(|segment| segment != ".");
    segments.extend(last);
    let path = segments.join("/");
    if path == raw_path { raw_path.into() } else { path.into() }
}

/// Like [`path`], for a path that may have a query. That stays as it is.
pub(crate) fn path_before_query(target: &str) -> Cow<'_, str> {
    match target.split_once('?') {
        Some((raw_path, query)) => format!("{}?{query}", path(raw_path)).into(),
        None => path(target),
    }
}

/// Normalizes a query's percent-encoding, and sorts its parameters by name. Returns `None` if there are no parameters.
pub(super) fn normalize_query(raw_query: &str) -> Option<String> {
    let is_plain = |byte: u8| is_unreserved(byte) || b":@/,".contains(&byte);
    let parameters = raw_query.split('&').filter(|parameter| !parameter.is_empty());
    let mut parameters: Vec<_> =
        parameters.map(|parameter| normalize_encoding(parameter, is_plain, b"=+;")).collect();
    // The sort must be stable, because repeated parameters form a list whose order matters.
    parameters.sort_by(|a, b| a.split('=').next().cmp(&b.split('=').next()));
    (!parameters.is_empty()).then(|| parameters.join("&"))
}

/// Whether `path` has no `.` or `..` segments, even after percent-decoding. A server could resolve such segments to a different resource
/// than the mirror expects.
pub(super) fn has_no_dot_segments(path: &str) -> bool {
    let decoded = percent_decode_str(path).decode_utf8_lossy();
    decoded.split(['/', '\\', ';']).all(|segment| !matches!(segment, "." | ".."))
}

/// Whether `path` needs no normalization: it has only characters that need no percent-encoding, and no segment starts with a dot. This is
/// the common case.
pub(super) fn is_simple(path: &str) -> bool {
    let mut rest = path.as_bytes();
    let mut previous_byte = b'/';
    while let [byte, tail @ ..] = rest {
        match *byte {
            b'.' if previous_byte == b'/' => return false,
            b'a'..=b'z' | b'0'..=b'9' | b'/' => {}
            other if is_plain_in_path(other) => {}
            _ => return false,
        }
        rest = tail;
        previous_byte = *byte;
    }
    true
}

/// Whether `path` percent-encodes a letter, a digit, `-`, `.` or `_`, such as `%61` for `a`. These characters never need encoding.
pub(super) fn has_needless_escape(path: &str) -> bool {
    path.split('%').skip(1).any(|rest| {
        let byte = rest.get(..2).and_then(|digits| u8::from_str_radix(digits, 16).ok());
        byte.is_some_and(|byte| byte != b'~' && is_unreserved(byte))
    })
}

fn is_unreserved(byte: u8) -> bool {
    matches!(byte, b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'-' | b'.' | b'_' | b'~')
}

fn is_plain_in_path(byte: u8) -> bool {
    is_unreserved(byte) || b"!$&'()*+,=:@".contains(&byte)
}

/// Normalizes percent-encoding: bytes accepted by `is_plain` are decoded, and all others are encoded with uppercase hex digits. Bytes in
/// `delimiters` stay encoded or literal, as in the input.
fn normalize_encoding(text: &str, is_plain: impl Fn(u8) -> bool, delimiters: &[u8]) -> String {
    let mut out = String::with_capacity(text.len());
    let mut rest = text.as_bytes();
    let digit =
        |byte: &u8| char::from(*byte).to_digit(16).and_then(|digit| u8::try_from(digit).ok());
    while let [first, tail @ ..] = rest {
        let hex_digits = match tail {
            [high, low, ..] if *first == b'%' => digit(high).zip(digit(low)),
            _ => None,
        };
        let byte = hex_digits.map_or(*first, |(high, low)| high << 4 | low);
        if is_plain(byte) || hex_digits.is_none() && delimiters.contains(&byte) {
            out.push(byte.into());
        } else {
            out.push_str(percent_encode_byte(byte));
        }
        rest = &rest[if hex_digits.is_some() { 3 } else { 1 }..];
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spellings_of_one_path_become_the_same() {
        for (typed, expected) in [
            ("a/b+c~1:2.deb", "a/b+c~1:2.deb"),
            ("./a/%2e/b%2bc%7E1%3a2.deb", "a/b+c~1:2.deb"),
            ("%40a%2fb/.", "@a%2Fb/."),
            ("a//.b/../c", "a//.b/../c"),
            ("a;b%3bc%20[é]", "a;b%3Bc%20%5B%C3%A9%5D"),
            ("%2%46%", "%252F%25"),
        ] {
            assert_eq!(path(typed), expected);
        }
        assert_eq!(normalize_query("z=%61%2b+&&b=2%2f&b=1").as_deref(), Some("b=2/&b=1&z=a%2B+"));
        assert_eq!(normalize_query("&"), None);
    }

    #[test]
    fn a_respelled_path_means_the_same_and_stays() {
        let parts = ["a", "%", "2", "F", "%2f", "%2B", "+", "/", ";", "%3b", "%25", "é"];
        for number in 0..parts.len().pow(4) {
            let part = |place: u32| parts[number / parts.len().pow(place) % parts.len()];
            let typed: String = (0..4).map(part).collect();
            let canonical = path(&typed);
            assert!(percent_decode_str(&canonical).eq(percent_decode_str(&typed)), "{typed}");
            assert_eq!(canonical.matches('/').count(), typed.matches('/').count(), "{typed}");
            assert_eq!(path(&canonical), canonical);
        }
    }
}
