//! Formats text for display: counts, timestamps, and escaped or redacted forms of untrusted text such as keys.
use std::fmt::Write as _;

use jiff::Timestamp;
use straightway_proxy::redacted;

/// Whether a character controls a terminal, ends a line, or changes the direction of the text around it.
fn is_control(char: char) -> bool {
    char.is_control()
        || matches!(char, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// A number with its noun, such as `1 miss` or `2 misses`.
pub(crate) fn count_with_noun(count: impl std::fmt::Display, noun: &str) -> String {
    let count = count.to_string();
    let plural_suffix = match noun {
        _ if count == "1" => "",
        _ if noun.ends_with('s') => "es",
        _ => "s",
    };
    format!("{count} {noun}{plural_suffix}")
}

/// Formats a Unix timestamp in milliseconds as a UTC time, such as `2026-12-03 14:20:51`.
pub(crate) fn utc_time(time_ms: u64) -> String {
    let Ok(time) = Timestamp::from_millisecond(time_ms.cast_signed()) else {
        return "-".to_owned();
    };
    time.strftime("%F %T").to_string()
}

/// Escapes control characters and Unicode bidirectional controls, so that untrusted `text` is safe to print.
pub(crate) fn escape_controls(text: &str) -> String {
    text.chars().fold(String::with_capacity(text.len()), |mut escaped, char| {
        if is_control(char) {
            escaped.extend(char.escape_default());
        } else {
            escaped.push(char);
        }
        escaped
    })
}

/// Makes serialized JSON safe to print, by escaping the remaining control characters and Unicode bidirectional controls as `\uXXXX`. The
/// result parses to the same value.
pub(crate) fn escape_json_controls(json: &str) -> String {
    json.chars().fold(String::with_capacity(json.len()), |mut escaped, char| {
        if char > ' ' && is_control(char) {
            // Writing to a `String` cannot fail.
            let _ = write!(escaped, "\\u{:04x}", u32::from(char));
        } else {
            escaped.push(char);
        }
        escaped
    })
}

/// Redacts the secrets in a cache key for display. In a key such as `http://app:3000@blog.example/x`, `app:3000` looks like credentials but
/// is the origin's address. It stays visible, because users need it to purge the key.
pub(crate) fn redacted_key(key: &str) -> String {
    match key.split_once("://").filter(|(scheme, _)| matches!(*scheme, "http" | "https")) {
        Some((scheme, rest)) => format!("{scheme}://{}", redacted(rest)),
        None => redacted(key).into_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_and_direction_characters_are_escaped_and_json_keeps_its_value() {
        let text = "ä\n\u{7f}\u{9b}\u{200f}\u{202e}\u{2066}";
        assert_eq!(escape_controls(text), r"ä\n\u{7f}\u{9b}\u{200f}\u{202e}\u{2066}");
        let json = escape_json_controls(&serde_json::Value::from(text).to_string());
        assert!(!json.contains(is_control), "{json}");
        assert_eq!(serde_json::from_str::<String>(&json).expect("JSON"), text);
    }
}
