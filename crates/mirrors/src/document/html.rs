//! Finds the tags in a stream of HTML, and their attributes.
use std::borrow::Cow;
use std::ops::Range;

/// Maximum length of a tag in bytes. A longer one counts as text.
const MAX_TAG_BYTES: usize = 16 * 1024;

/// A piece of an HTML page: a tag, or the text between tags.
pub(crate) enum HtmlPiece<'a> {
    /// A whole tag, with its angle brackets.
    Tag(&'a [u8]),
    Text(&'a [u8]),
}

/// Splits a stream of HTML into tags and text.
#[derive(Debug, Default)]
pub(crate) struct HtmlScanner {
    /// The buffered bytes of the current tag. Empty between tags.
    held: Vec<u8>,
    /// The quote character that will close the current attribute value, or `None` outside a quoted value.
    quote: Option<u8>,
    /// True after an `=`, where a quote starts an attribute value. Elsewhere, such as in a comment, a quote is an ordinary character.
    is_after_equals: bool,
}

impl HtmlScanner {
    pub(crate) fn push(&mut self, mut bytes: &[u8], mut take: impl FnMut(HtmlPiece<'_>)) {
        while !bytes.is_empty() {
            if self.held.is_empty() {
                let (text, rest) =
                    bytes.split_at(memchr::memchr(b'<', bytes).unwrap_or(bytes.len()));
                take(HtmlPiece::Text(text));
                bytes = rest;
            }
            let max_len = bytes.len().min(MAX_TAG_BYTES - self.held.len());
            let end = bytes[..max_len].iter().position(|byte| self.ends_tag(*byte));
            let (of_tag, rest) = bytes.split_at(end.map_or(max_len, |end| end + 1));
            self.held.extend_from_slice(of_tag);
            if end.is_some() || self.held.len() == MAX_TAG_BYTES {
                take(if end.is_some() {
                    HtmlPiece::Tag(&self.held)
                } else {
                    HtmlPiece::Text(&self.held)
                });
                self.held.clear();
                self.quote = None;
                self.is_after_equals = false;
            }
            bytes = rest;
        }
    }

    pub(super) fn into_buffered(self) -> Vec<u8> {
        self.held
    }

    fn ends_tag(&mut self, byte: u8) -> bool {
        if let Some(quote) = self.quote {
            self.quote = (byte != quote).then_some(quote);
            return false;
        }
        if self.is_after_equals && matches!(byte, b'"' | b'\'') {
            self.quote = Some(byte);
        }
        self.is_after_equals = byte == b'=' || self.is_after_equals && byte.is_ascii_whitespace();
        byte == b'>'
    }
}

/// Returns the value of the attribute `name` in `tag`, with HTML entities decoded.
pub(crate) fn attribute<'a>(tag: &'a [u8], name: &str) -> Option<Cow<'a, str>> {
    value_of(&tag[find_value_range(tag, name)?])
}

/// Appends `tag` to `out`, replacing the value of the attribute `name` if `map` returns a new value.
pub(super) fn map_attribute(
    tag: &[u8],
    name: &str,
    map: &dyn Fn(&str) -> Option<String>,
    out: &mut Vec<u8>,
) {
    let mapped = find_value_range(tag, name).and_then(|at| {
        let old = value_of(&tag[at.clone()])?;
        Some((map(&old).filter(|new| *new != old)?, at))
    });
    let Some((new, at)) = mapped else { return out.extend_from_slice(tag) };
    let escaped = new.replace('&', "&amp;").replace('"', "&quot;");
    for part in [&tag[..at.start], b"\"", escaped.as_bytes(), b"\"", &tag[at.end..]] {
        out.extend_from_slice(part);
    }
}

/// Returns the tag's attributes as `(lowercase name, value)` pairs. A missing value is returned as an empty string.
pub(crate) fn attributes(tag: &[u8]) -> impl Iterator<Item = (String, Cow<'_, str>)> {
    attribute_ranges(tag).filter_map(|(name, value)| {
        Some((
            str::from_utf8(name).ok()?.to_ascii_lowercase(),
            value_of(&tag[value.unwrap_or_default()])?,
        ))
    })
}

/// Returns the byte range of the attribute's value within `tag`, including quotes.
fn find_value_range(tag: &[u8], name: &str) -> Option<Range<usize>> {
    attribute_ranges(tag)
        .find_map(|(found, value)| value.filter(|_| found.eq_ignore_ascii_case(name.as_bytes())))
}

/// Returns each attribute's name and the byte range of its value, if any.
fn attribute_ranges(tag: &[u8]) -> impl Iterator<Item = (&[u8], Option<Range<usize>>)> {
    let until = move |from: usize, ends: &dyn Fn(u8) -> bool| {
        tag[from..].iter().position(|byte| ends(*byte)).map(|len| from + len)
    };
    let is_gap = |byte: u8| byte.is_ascii_whitespace() || byte == b'>';
    let after_space = move |from| until(from, &|byte| !byte.is_ascii_whitespace());
    let mut at = until(0, &is_gap).unwrap_or(tag.len());
    std::iter::from_fn(move || {
        let start = after_space(at).filter(|start| tag[*start] != b'>')?;
        let end = until(start + 1, &|byte| is_gap(byte) || byte == b'=')?;
        at = after_space(end)?;
        if tag[at] != b'=' {
            return Some((&tag[start..end], None));
        }
        let value = after_space(at + 1)?;
        at = match tag[value] {
            quote @ (b'"' | b'\'') => until(value + 1, &|byte| byte == quote)? + 1,
            _ => until(value, &is_gap)?,
        };
        Some((&tag[start..end], Some(value..at)))
    })
}

fn value_of(typed: &[u8]) -> Option<Cow<'_, str>> {
    let ([b'"' | b'\'', bare @ .., _] | bare) = typed;
    let text = std::str::from_utf8(bare).ok()?;
    if !text.contains('&') {
        return Some(text.into());
    }
    let mut parts = text.split('&');
    let mut plain = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let escape =
            part.split_once(';').and_then(|(name, rest)| Some((decode_entity(name)?, rest)));
        let (first, rest) = escape.unwrap_or(('&', part));
        plain.push(first);
        plain.push_str(rest);
    }
    Some(plain.into())
}

/// The character that `&NAME;` stands for.
fn decode_entity(name: &str) -> Option<char> {
    let Some(number) = name.strip_prefix('#') else {
        let named = [("amp", '&'), ("quot", '"'), ("apos", '\''), ("lt", '<'), ("gt", '>')];
        return named
            .into_iter()
            .find(|(entity, _)| *entity == name)
            .map(|(_, character)| character);
    };
    let (digits, radix) = number.strip_prefix(['x', 'X']).map_or((number, 10), |hex| (hex, 16));
    char::from_u32(u32::from_str_radix(digits, radix).ok()?)
}
