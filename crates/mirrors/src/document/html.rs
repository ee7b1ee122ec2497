//! Finds the tags in a stream of HTML, and their attributes.
use std::borrow::Cow;
use std::ops::Range;

/// Maximum length of a tag in bytes. A longer one counts as text.
const MAX_TAG_BYTES: usize = 16 * 1024;

/// A piece of an HTML page: a tag, or the text between tags.
pub(crate) enum HtmlToken<'a> {
    /// A whole tag, with its angle brackets.
    Tag(&'a [u8]),
    Text(&'a [u8]),
}

/// Splits a stream of HTML into tags and text.
#[derive(Debug, Default)]
pub(crate) struct HtmlScanner {
    /// The buffered bytes of the current tag. Empty between tags.
    buffer: Vec<u8>,
    /// The quote character that will close the current attribute value, or `None` outside a quoted value.
    quote: Option<u8>,
    /// True after an `=`, where a quote starts an attribute value. Elsewhere, such as in a comment, a quote is an ordinary character.
    is_after_equals: bool,
}

impl HtmlScanner {
    pub(crate) fn push(&mut self, mut bytes: &[u8], mut on_piece: impl FnMut(HtmlToken<'_>)) {
        while !bytes.is_empty() {
            if self.buffer.is_empty() {
                let (text, rest) =
                    bytes.split_at(memchr::memchr(b'<', bytes).unwrap_or(bytes.len()));
                on_piece(HtmlToken::Text(text));
                bytes = rest;
            }
            let max_len = bytes.len().min(MAX_TAG_BYTES - self.buffer.len());
            let end = self.find_tag_end(&bytes[..max_len]);
            let (tag_bytes, rest) = bytes.split_at(end.map_or(max_len, |end| end + 1));
            self.buffer.extend_from_slice(tag_bytes);
            if end.is_some() || self.buffer.len() == MAX_TAG_BYTES {
                on_piece(if end.is_some() {
                    HtmlToken::Tag(&self.buffer)
                } else {
                    HtmlToken::Text(&self.buffer)
                });
                self.buffer.clear();
                self.quote = None;
                self.is_after_equals = false;
            }
            bytes = rest;
        }
    }

    pub(super) fn into_buffered(self) -> Vec<u8> {
        self.buffer
    }

    fn find_tag_end(&mut self, bytes: &[u8]) -> Option<usize> {
        let mut offset = 0;
        loop {
            if let Some(quote) = self.quote {
                offset += memchr::memchr(quote, &bytes[offset..])? + 1;
                self.quote = None;
            }
            if !self.is_after_equals {
                offset += memchr::memchr2(b'=', b'>', &bytes[offset..])?;
            }
            let byte = *bytes.get(offset)?;
            if byte == b'>' {
                return Some(offset);
            }
            self.quote = matches!(byte, b'"' | b'\'').then_some(byte);
            self.is_after_equals = byte == b'=' || byte.is_ascii_whitespace();
            offset += 1;
        }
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
    let replacement = find_value_range(tag, name).and_then(|range| {
        let old_value = value_of(&tag[range.clone()])?;
        Some((map(&old_value).filter(|new_value| *new_value != old_value)?, range))
    });
    let Some((new_value, range)) = replacement else { return out.extend_from_slice(tag) };
    let escaped = match memchr::memchr2(b'&', b'"', new_value.as_bytes()) {
        Some(_) => new_value.replace('&', "&amp;").replace('"', "&quot;"),
        None => new_value,
    };
    for part in [&tag[..range.start], b"\"", escaped.as_bytes(), b"\"", &tag[range.end..]] {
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
    attribute_ranges(tag).find_map(|(attribute_name, value)| {
        value.filter(|_| attribute_name.eq_ignore_ascii_case(name.as_bytes()))
    })
}

/// Returns each attribute's name and the byte range of its value, if any.
fn attribute_ranges(tag: &[u8]) -> impl Iterator<Item = (&[u8], Option<Range<usize>>)> {
    let find_from = move |from: usize, predicate: &dyn Fn(u8) -> bool| {
        tag[from..].iter().position(|byte| predicate(*byte)).map(|len| from + len)
    };
    let is_delimiter = |byte: u8| byte.is_ascii_whitespace() || byte == b'>';
    let skip_whitespace = move |from| find_from(from, &|byte| !byte.is_ascii_whitespace());
    let mut offset = find_from(0, &is_delimiter).unwrap_or(tag.len());
    std::iter::from_fn(move || {
        let name_start = skip_whitespace(offset).filter(|name_start| tag[*name_start] != b'>')?;
        let name_end = find_from(name_start + 1, &|byte| is_delimiter(byte) || byte == b'=')?;
        offset = skip_whitespace(name_end)?;
        if tag[offset] != b'=' {
            return Some((&tag[name_start..name_end], None));
        }
        let value_start = skip_whitespace(offset + 1)?;
        offset = match tag[value_start] {
            quote @ (b'"' | b'\'') => {
                value_start + memchr::memchr(quote, &tag[value_start + 1..])? + 2
            }
            _ => find_from(value_start, &is_delimiter)?,
        };
        Some((&tag[name_start..name_end], Some(value_start..offset)))
    })
}

fn value_of(raw_value: &[u8]) -> Option<Cow<'_, str>> {
    let ([b'"' | b'\'', unquoted @ .., _] | unquoted) = raw_value;
    let text = std::str::from_utf8(unquoted).ok()?;
    if !text.contains('&') {
        return Some(text.into());
    }
    let mut parts = text.split('&');
    let mut decoded = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let entity =
            part.split_once(';').and_then(|(name, rest)| Some((decode_entity(name)?, rest)));
        let (character, rest) = entity.unwrap_or(('&', part));
        decoded.push(character);
        decoded.push_str(rest);
    }
    Some(decoded.into())
}

/// The character that `&NAME;` stands for.
fn decode_entity(name: &str) -> Option<char> {
    let Some(number) = name.strip_prefix('#') else {
        let named_entities =
            [("amp", '&'), ("quot", '"'), ("apos", '\''), ("lt", '<'), ("gt", '>')];
        return named_entities
            .into_iter()
            .find(|(entity, _)| *entity == name)
            .map(|(_, character)| character);
    };
    let (digits, radix) = number.strip_prefix(['x', 'X']).map_or((number, 10), |hex| (hex, 16));
    char::from_u32(u32::from_str_radix(digits, radix).ok()?)
}

pub(crate) fn escape_html(text: &str) -> String {
    text.replace('&', "&amp;").replace('"', "&quot;").replace('<', "&lt;").replace('>', "&gt;")
}
