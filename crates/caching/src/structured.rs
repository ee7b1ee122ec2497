//! Field values that are lists or dictionaries: split leniently, as `Cache-Control` needs it (RFC 9110 §5.6.1), or parsed
//! strictly as structured fields (RFC 9651 §4.2).

/// The members of a comma-separated list, without the space around them. A comma inside a quoted string separates nothing.
///
/// An unclosed quote is treated as an ordinary character, so that it cannot hide the members that follow.
///
/// ```
/// use straightway_caching::structured::members;
///
/// let found: Vec<_> = members(br#"max-age=5, x="a, max-age=900""#).collect();
/// assert_eq!(found, [&b"max-age=5"[..], br#"x="a, max-age=900""#]);
/// ```
pub fn members(value: &[u8]) -> impl Iterator<Item = &[u8]> {
    split(value, b',').map(<[u8]>::trim_ascii)
}

/// Splits at each separator that does not stand inside a quoted string.
pub fn split(value: &[u8], separator: u8) -> impl Iterator<Item = &[u8]> {
    let mut rest = Some(value);
    // Stop searching for closing quotes after the first unclosed one, because no later quote can be closed either. This keeps the running
    // time linear.
    let mut quotes = true;
    std::iter::from_fn(move || {
        let text = rest?;
        let mut at = 0;
        let is_special = |byte: &u8| *byte == separator || *byte == b'"';
        while let Some(skipped) = text[at..].iter().position(is_special) {
            at += skipped;
            if text[at] == separator {
                rest = Some(&text[at + 1..]);
                return Some(&text[..at]);
            }
            let quoted = if quotes { quoted_len(&text[at..]) } else { None };
            quotes = quoted.is_some();
            at += quoted.unwrap_or(1);
        }
        rest = None;
        Some(text)
    })
}

/// Returns the length of the quoted string at the start of `text`, including the quotes, or `None` if the closing quote is missing.
pub(crate) fn quoted_len(text: &[u8]) -> Option<usize> {
    let mut escaped = false;
    let inside = text.get(1..)?;
    let end = inside.iter().position(|byte| {
        let closes = *byte == b'"' && !escaped;
        escaped = *byte == b'\\' && !escaped;
        closes
    })?;
    Some(end + 2)
}

/// The value of one member of a structured-field dictionary (RFC 9651), without its parameters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Value<'a> {
    /// A whole number of at most 15 digits.
    Integer(i64),
    /// A truth value. A member without a value is true.
    Boolean(bool),
    /// The text between the quotes of a string, with its escapes.
    String(&'a [u8]),
    /// Any other type, or an inner list.
    Other,
}

/// Parses a structured-field dictionary. Returns `None` if it is malformed, in which case the whole header must be ignored.
///
/// If a key is repeated, the last value wins. Join multiple header lines with commas before calling this (RFC 9651 §4.2).
///
/// ```
/// use straightway_caching::structured::{Value, dictionary};
///
/// let members = dictionary(b"max-age=60;x=1, public").unwrap_or_default();
/// assert_eq!(members, [(&b"max-age"[..], Value::Integer(60)), (b"public", Value::Boolean(true))]);
/// assert_eq!(dictionary(b"Max-Age=60"), None);
/// ```
pub fn dictionary(text: &[u8]) -> Option<Vec<(&[u8], Value<'_>)>> {
    let mut input = FieldParser(text);
    let mut members: Vec<(&[u8], Value<'_>)> = Vec::new();
    input.skip(b" ");
    while !input.0.is_empty() {
        let key = input.key()?;
        let value = if input.take(b'=') { input.member()? } else { Value::Boolean(true) };
        input.parameters()?;
        if let Some(member) = members.iter_mut().find(|(earlier, _)| *earlier == key) {
            member.1 = value;
        } else if members.len() < MAX_MEMBERS {
            members.push((key, value));
        } else {
            return None;
        }
        input.skip(b" \t");
        if input.0.is_empty() {
            break;
        }
        if !input.take(b',') {
            return None;
        }
        input.skip(b" \t");
        if input.0.is_empty() {
            return None;
        }
    }
    Some(members)
}

/// Maximum number of dictionary members, which bounds the search for duplicate keys. RFC 9651 §3.2 requires support for this many.
const MAX_MEMBERS: usize = 1024;

/// The text that is not parsed yet.
struct FieldParser<'a>(&'a [u8]);

impl<'a> FieldParser<'a> {
    fn skip(&mut self, any_of: &[u8]) {
        self.take_while(|byte| any_of.contains(&byte));
    }

    fn take(&mut self, wanted: u8) -> bool {
        let rest = self.0.strip_prefix(&[wanted]);
        self.0 = rest.unwrap_or(self.0);
        rest.is_some()
    }

    /// Consumes and returns the leading bytes for which `wanted` holds.
    fn take_while(&mut self, wanted: impl Fn(u8) -> bool) -> &'a [u8] {
        let end = self.0.iter().position(|byte| !wanted(*byte)).unwrap_or(self.0.len());
        let (taken, rest) = self.0.split_at(end);
        self.0 = rest;
        taken
    }

    fn key(&mut self) -> Option<&'a [u8]> {
        let first = *self.0.first()?;
        let key = self.take_while(|byte| {
            byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"_-.*".contains(&byte)
        });
        (first.is_ascii_lowercase() || first == b'*').then_some(key)
    }

    fn parameters(&mut self) -> Option<()> {
        while self.take(b';') {
            self.skip(b" ");
            self.key()?;
            if self.take(b'=') {
                self.item()?;
            }
        }
        Some(())
    }

    /// Parses an item or an inner list.
    fn member(&mut self) -> Option<Value<'a>> {
        if !self.take(b'(') {
            return self.item();
        }
        loop {
            self.skip(b" ");
            if self.take(b')') {
                return Some(Value::Other);
            }
            self.item()?;
            self.parameters()?;
            if !matches!(self.0.first(), Some(b' ' | b')')) {
                return None;
            }
        }
    }

    /// Parses an item without its parameters.
    fn item(&mut self) -> Option<Value<'a>> {
        let (first, rest) = self.0.split_first()?;
        match first {
            b'-' | b'0'..=b'9' => return self.number(),
            b'"' => return self.string(),
            b'?' => {
                self.0 = rest;
                let value = self.take(b'1');
                return (value || self.take(b'0')).then_some(Value::Boolean(value));
            }
            b':' => {
                self.0 = rest;
                self.take_while(|byte| byte.is_ascii_alphanumeric() || b"+/=".contains(&byte));
                if !self.take(b':') {
                    return None;
                }
            }
            b'@' => {
                self.0 = rest;
                if !matches!(self.number()?, Value::Integer(_)) {
                    return None;
                }
            }
            b'%' => {
                self.0 = rest;
                self.display_string()?;
            }
            b'*' | b'A'..=b'Z' | b'a'..=b'z' => {
                self.take_while(|byte| {
                    byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~:/".contains(&byte)
                });
            }
            _ => return None,
        }
        Some(Value::Other)
    }

    fn number(&mut self) -> Option<Value<'a>> {
        let negative = self.take(b'-');
        let whole = self.take_while(|byte| byte.is_ascii_digit());
        if self.take(b'.') {
            let fraction = self.take_while(|byte| byte.is_ascii_digit());
            let fits = (1..=12).contains(&whole.len()) && (1..=3).contains(&fraction.len());
            return fits.then_some(Value::Other);
        }
        if !(1..=15).contains(&whole.len()) {
            return None;
        }
        let value = whole.iter().fold(0, |sum, digit| sum * 10 + i64::from(digit - b'0'));
        Some(Value::Integer(if negative { -value } else { value }))
    }

    fn string(&mut self) -> Option<Value<'a>> {
        let inside = self.0.strip_prefix(b"\"")?;
        self.0 = inside;
        loop {
            self.take_while(|byte| matches!(byte, b' '..=b'~') && byte != b'"' && byte != b'\\');
            if self.take(b'"') {
                return Some(Value::String(&inside[..inside.len() - self.0.len() - 1]));
            }
            // The only valid escapes are `\"` and `\\`.
            self.0 = self.0.strip_prefix(b"\\\"").or_else(|| self.0.strip_prefix(b"\\\\"))?;
        }
    }

    /// Consumes a display string such as `%"f%c3%bc"`, whose leading `%` is already consumed.
    /// `None` if it is malformed.
    fn display_string(&mut self) -> Option<()> {
        if !self.take(b'"') {
            return None;
        }
        let mut decoded = Vec::new();
        loop {
            let plain = |byte| matches!(byte, b' '..=b'~') && byte != b'"' && byte != b'%';
            decoded.extend(self.take_while(plain));
            if self.take(b'"') {
                return std::str::from_utf8(&decoded).ok().map(drop);
            }
            if !self.take(b'%') {
                return None;
            }
            let (digits, rest) = self.0.split_first_chunk::<2>()?;
            let digit = |digit| match digit {
                b'0'..=b'9' => Some(digit - b'0'),
                b'a'..=b'f' => Some(digit - b'a' + 10),
                _ => None,
            };
            decoded.push(digit(digits[0])? * 16 + digit(digits[1])?);
            self.0 = rest;
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::tests::seeded;

    #[test]
    fn quoted_commas_separate_nothing() {
        for (text, expected) in [
            (r#"a, b="1, \",2" ,c"#, &["a", r#"b="1, \",2""#, "c"][..]),
            (r#"a="\\",b"#, &[r#"a="\\""#, "b"]),
            (r#"a="1, no-store, b="2""#, &[r#"a="1, no-store, b="2""#]),
            (r#"a="1, no-store"#, &[r#"a="1"#, "no-store"]),
            (r#"a="1\", no-store"#, &[r#"a="1\""#, "no-store"]),
            ("", &[""]),
            (",a,", &["", "a", ""]),
        ] {
            let found: Vec<_> = members(text.as_bytes()).map(String::from_utf8_lossy).collect();
            assert_eq!(found, expected, "{text}");
        }
    }

    #[test]
    fn dictionaries_are_parsed_strictly() {
        let value = |text: &'static str| {
            let members = dictionary(text.as_bytes())?;
            members.iter().find(|(key, _)| *key == b"a").map(|(_, value)| *value)
        };
        for (text, expected) in [
            ("a=60", Value::Integer(60)),
            ("  b ,\ta=-5;x=1;y", Value::Integer(-5)),
            ("a=1, b=2, a=3", Value::Integer(3)),
            ("a", Value::Boolean(true)),
            ("a=?0", Value::Boolean(false)),
            ("a=60.0", Value::Other),
            (r#"a="6\"0""#, Value::String(br#"6\"0"#)),
            (r#"a="", b"#, Value::String(b"")),
            (r#"a=(1 "x";q=1 t:/*), b=:aGk=:, c=@-5, d=%"f%c3%bc", e=*"#, Value::Other),
        ] {
            assert_eq!(value(text), Some(expected), "{text}");
        }
        assert_eq!(dictionary(b""), Some(vec![]));
        for bad in [
            "A=1",
            "a=1,",
            "a=1 b",
            "a = 1",
            "a=",
            ",a",
            "a=1,,b",
            "a=1234567890123456",
            "a=1.",
            "a='1'",
            "a=\"x",
            r#"a="\x""#,
            "a=(1",
            "a=(1,2)",
            "a=?2",
            "a=:!:",
            "a=@1.5",
            "a;",
            "1=a",
            "a=\u{e9}",
            r#"a=%"%C3%BC""#,
            r#"a=%"%c3""#,
            r#"a=%"x"#,
            "a=-",
        ] {
            assert_eq!(dictionary(bad.as_bytes()), None, "{bad}");
        }
    }

    proptest! {
        #![proptest_config(seeded())]

        #[test]
        fn members_keep_every_byte_but_separators_and_space(text in "[a-c =,\"\\\\]{0,40}") {
            let joined: usize = split(text.as_bytes(), b',').map(|member| member.len() + 1).sum();
            prop_assert_eq!(joined, text.len() + 1);
        }

        #[test]
        fn written_dictionaries_are_read_back(
            members in prop::collection::btree_map("[a-z*][a-z0-9_.*-]{0,8}", -999..999_i64, 0..6),
        ) {
            let text: Vec<_> = members.iter().map(|(key, value)| format!("{key}={value};p")).collect();
            let text = text.join(" , ");
            let expected: Vec<_> =
                members.iter().map(|(key, value)| (key.as_bytes(), Value::Integer(*value))).collect();
            prop_assert_eq!(dictionary(text.as_bytes()), Some(expected));
        }

        #[test]
        fn any_text_is_a_dictionary_or_none(text in "[a-c0-9=;,?()\"%:@. \\\\*-]{0,30}") {
            let _ = dictionary(text.as_bytes());
        }
    }
}
