//! [`JsonSplitter`]: splits a streamed JSON object two levels deep, such as a package's page into its versions or files.
use std::mem::{swap, take};

use super::token::{JsonToken, decode_string, well_formed};

/// Maximum length of a value in bytes. Longer values are skipped.
const MAX_VALUE_BYTES: usize = 8 << 20;

/// A piece of the top-level object. Names are decoded. Values are raw JSON, whose content has not been validated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum JsonPiece<'a> {
    /// A member that is neither an object nor an array.
    Scalar { name: &'a str, value: &'a [u8] },
    /// The start of a member that is an object or an array.
    Open { name: &'a str, is_array: bool },
    /// A member of that object, or an element of that array.
    Item { parent: &'a str, name: Option<&'a str>, value: &'a [u8] },
    /// The end of that object or array.
    Close { name: &'a str },
}

impl<'a> JsonPiece<'a> {
    /// The name of the top-level member to which the piece belongs.
    pub(crate) fn field(self) -> &'a str {
        let (Self::Scalar { name, .. }
        | Self::Open { name, .. }
        | Self::Item { parent: name, .. }
        | Self::Close { name }) = self;
        name
    }
}

/// Splits a JSON object into pieces, which do not depend on how the input is split. No piece follows a syntax error.
#[derive(Debug, Default)]
pub(crate) struct JsonSplitter {
    expected: Expected,
    /// The closing bracket of the open member, which is named `parent`.
    parent_end: Option<u8>,
    parent: String,
    name: String,
    token: Option<JsonToken>,
    /// The bytes of `token`, if it began in an earlier chunk.
    buffer: Vec<u8>,
    /// The top-level members in which a value was skipped.
    skipped_fields: Vec<String>,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum Expected {
    #[default]
    Document,
    /// A member's name, an array's element, or the closing bracket.
    FirstEntry,
    NextEntry,
    Colon,
    Value,
    CommaOrBracket,
    End,
    /// After a syntax error.
    Nothing,
}

impl JsonSplitter {
    pub(crate) fn push(&mut self, mut bytes: &[u8], mut on_piece: impl FnMut(JsonPiece<'_>)) {
        while !bytes.is_empty() && self.expected != Expected::Nothing {
            let Some(token) = &mut self.token else {
                self.expected = self.on_byte(bytes[0], &mut on_piece);
                bytes = &bytes[usize::from(self.token.is_none())..];
                continue;
            };
            let end = token.find_end(bytes);
            let (part, rest) = bytes.split_at(end.unwrap_or(bytes.len()));
            if (end.is_none() || !self.buffer.is_empty()) && self.buffer.len() <= MAX_VALUE_BYTES {
                self.buffer.extend_from_slice(part);
            }
            if end.is_some() {
                let buffer = take(&mut self.buffer);
                let token = if buffer.is_empty() { part } else { &buffer };
                self.expected = self.on_token(token, &mut on_piece);
                self.token = None;
            }
            bytes = rest;
        }
    }

    /// Returns whether the input was one whole object, of which no value was skipped.
    pub(crate) fn finish(self) -> bool {
        self.finish_with(|_| true)
    }

    /// Like [`Self::finish`], but a skipped value counts only in a top-level member that `is_needed`.
    pub(crate) fn finish_with(self, is_needed: fn(&str) -> bool) -> bool {
        self.expected == Expected::End && !self.skipped_fields.iter().any(|name| is_needed(name))
    }

    /// Handles punctuation, or begins a token.
    fn on_byte(&mut self, byte: u8, on_piece: &mut dyn FnMut(JsonPiece<'_>)) -> Expected {
        let closes = byte == self.parent_end.unwrap_or(b'}');
        match (self.expected, byte) {
            // Clients accept a byte order mark.
            (_, b' ' | b'\t' | b'\r' | b'\n') | (Expected::Document, 0xef | 0xbb | 0xbf) => {
                self.expected
            }
            (Expected::Document, b'{') => Expected::FirstEntry,
            (Expected::Colon, b':') => Expected::Value,
            (Expected::CommaOrBracket, b',') => Expected::NextEntry,
            (Expected::FirstEntry | Expected::CommaOrBracket, _) if closes => {
                if self.parent_end.take().is_none() {
                    return Expected::End;
                }
                on_piece(JsonPiece::Close { name: &self.parent });
                Expected::CommaOrBracket
            }
            (Expected::Value, b'{' | b'[') if self.parent_end.is_none() => {
                let is_array = byte == b'[';
                self.parent_end = Some(if is_array { b']' } else { b'}' });
                swap(&mut self.parent, &mut self.name);
                on_piece(JsonPiece::Open { name: &self.parent, is_array });
                Expected::FirstEntry
            }
            (
                Expected::FirstEntry | Expected::NextEntry | Expected::Value,
                b'"' | b'{' | b'[' | b'-' | b'0'..=b'9' | b't' | b'f' | b'n',
            ) => {
                self.token = Some(JsonToken::new(byte));
                self.expected
            }
            _ => Expected::Nothing,
        }
    }

    fn on_token(&mut self, token: &[u8], on_piece: &mut dyn FnMut(JsonPiece<'_>)) -> Expected {
        let is_in_array = self.parent_end == Some(b']');
        let token = (token.len() <= MAX_VALUE_BYTES).then_some(token);
        if !is_in_array && self.expected != Expected::Value {
            let Some(token) = token else { return Expected::Nothing };
            let mended = || Some(decode_string(&well_formed(token))?.into_owned().into());
            let Some(name) = decode_string(token).or_else(mended) else { return Expected::Nothing };
            self.name.clear();
            self.name.push_str(&name);
            return Expected::Colon;
        }
        let name = self.name.as_str();
        match token {
            None if self.parent_end.is_none() => self.skipped_fields.push(name.to_owned()),
            None => self.skipped_fields.push(self.parent.clone()),
            Some(value) if self.parent_end.is_none() => on_piece(JsonPiece::Scalar { name, value }),
            Some(value) => {
                let name = (!is_in_array).then_some(name);
                on_piece(JsonPiece::Item { parent: &self.parent, name, value });
            }
        }
        Expected::CommaOrBracket
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::sample::select;
    use proptest::test_runner::RngSeed;
    use serde_json::{Value, json};

    use super::*;

    /// Puts the pieces together again. Also returns the result of `finish`.
    fn rebuild(text: &[u8], step: usize) -> (Value, bool) {
        let parse = |value: &[u8]| serde_json::from_slice(value).unwrap_or_else(|_| json!(value));
        let mut splitter = JsonSplitter::default();
        let mut document = json!({});
        let mut open = Value::Null;
        for chunk in text.chunks(step) {
            splitter.push(chunk, |piece| match piece {
                JsonPiece::Scalar { name, value } => document[name] = parse(value),
                JsonPiece::Open { name, is_array: true } => open = json!({ name: [] }),
                JsonPiece::Open { name, is_array: false } => open = json!({ name: {} }),
                JsonPiece::Item { parent, name: Some(name), value } => {
                    open[parent][name] = parse(value);
                }
                JsonPiece::Item { parent, name: None, value } => {
                    open[parent].as_array_mut().unwrap().push(parse(value));
                }
                JsonPiece::Close { name } => document[name] = open[name].take(),
            });
        }
        (document, splitter.finish())
    }

    fn words(words: &'static [&str], most: usize) -> impl Strategy<Value = String> {
        vec(select(words), 0..most).prop_map(|words| words.concat())
    }

    fn object() -> impl Strategy<Value = Value> {
        let text =
            || words(&["{", "}", "[", "]", "\"", "\\", ",", ":", "é\n", "some plain words"], 6);
        let literal = select(vec![json!(null), json!(true), json!(false), json!(-1.5), json!(0)]);
        let value = prop_oneof![literal, text().prop_map(Value::String)].prop_recursive(
            4,
            40,
            4,
            move |inner| {
                prop_oneof![
                    vec(inner.clone(), 0..4).prop_map(Value::Array),
                    vec((text(), inner), 0..4).prop_map(Value::from_iter),
                ]
            },
        );
        vec((text(), value), 0..4).prop_map(Value::from_iter)
    }

    #[test]
    fn only_one_well_formed_object_is_whole() {
        for text in [
            "",
            "[]",
            "{}{}",
            "{1:2}",
            r#"{"a"}"#,
            r#"{"a":}"#,
            r#"{"a":1,}"#,
            r#"{"a":[1}}"#,
            r#"{"a":[1 2]}"#,
            r#"{"a":[,]}"#,
        ] {
            assert!(!rebuild(text.as_bytes(), 1).1, "{text}");
        }
        assert!(rebuild("\u{feff} {}\n".as_bytes(), 1).1);
    }

    #[test]
    fn an_overlong_value_is_skipped() {
        let text = format!(r#"{{"a":[1,"{}",2]}}"#, "a".repeat(MAX_VALUE_BYTES + 10_000));
        for step in [4096, usize::MAX] {
            assert_eq!(rebuild(text.as_bytes(), step), (json!({ "a": [1, 2] }), false));
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 500, rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn the_pieces_make_up_the_document(document in object(), step in 2..80_usize, cut in 0..10_000_usize) {
            for text in [format!("{document}"), format!("{document:#}")] {
                for step in [1, step, usize::MAX] {
                    prop_assert_eq!(rebuild(text.as_bytes(), step), (document.clone(), true));
                }
                prop_assert!(!rebuild(&text.as_bytes()[..cut % text.len()], step).1);
            }
        }

        #[test]
        fn damage_has_the_same_effect_at_any_split(document in object(), at in 0..10_000_usize, byte in select(&b"{}[]\"\\,: 1"[..])) {
            let mut text = document.to_string().into_bytes();
            text.insert(at % text.len(), byte);
            prop_assert_eq!(rebuild(&text, 1), rebuild(&text, usize::MAX));
        }
    }
}
