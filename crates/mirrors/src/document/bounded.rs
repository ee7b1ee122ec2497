//! Parses foreign JSON into trees, which can take a hundred times the length of their text, only if that memory is in proportion.
use std::fmt;
use std::mem::take;

use serde::de::{DeserializeOwned, Error, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer as _};
use serde_json::value::RawValue;

/// A tree may take this many times the length of its document, plus [`BASE_TREE_BYTES`].
const MAX_TREE_RATIO: usize = 4;
/// Enough for about 15,000 small objects, which is several times as many as the largest manifests have.
const BASE_TREE_BYTES: usize = 16 << 20;

// What the parts of a `serde_json::Value` take beside their text, with the allocator's overhead and their containers' spare capacity.
const OBJECT_BYTES: usize = 640;
const ARRAY_BYTES: usize = 144;
const ELEMENT_BYTES: usize = 64;
const NAME_BYTES: usize = 48;
const STRING_BYTES: usize = 32;
pub(crate) const MEMBER_BYTES: usize = STRING_BYTES + NAME_BYTES + ELEMENT_BYTES;

/// Parses `json` into a type that holds a [`serde_json::Value`] or has flattened fields.
///
/// # Errors
/// `json` is malformed, or consists of so many tiny values that a tree would be out of proportion.
pub fn parse_bounded<'a, T: Deserialize<'a>>(json: &'a [u8]) -> serde_json::Result<T> {
    if json.len() > BASE_TREE_BYTES / OBJECT_BYTES && tree_bytes(json) > max_tree_bytes(json.len())
    {
        return Err(Error::custom("it has too many values for its length"));
    }
    serde_json::from_slice(json)
}

/// Passes each element of the array `json` to `visit`, so that only one is in memory at a time. Fails like [`parse_bounded`].
pub(crate) fn for_each_element<T: DeserializeOwned>(
    json: &[u8],
    mut visit: impl FnMut(T) -> serde_json::Result<()>,
) -> serde_json::Result<()> {
    let mut parser = serde_json::Deserializer::from_slice(json);
    parser.deserialize_seq(ElementVisitor(&mut |element| visit(parse_bounded(element)?)))?;
    parser.end()
}

/// The memory that the trees of a document of `len` bytes may take.
pub(crate) fn max_tree_bytes(len: usize) -> usize {
    BASE_TREE_BYTES.saturating_add(len.saturating_mul(MAX_TREE_RATIO))
}

/// Estimates the memory that `json` takes as a tree, beside its text.
pub(crate) fn tree_bytes(json: &[u8]) -> usize {
    let mut is_in_string = false;
    let mut is_escaped = false;
    let mut total_bytes = 0;
    for byte in json {
        match byte {
            _ if take(&mut is_escaped) => {}
            b'\\' => is_escaped = true,
            b'"' => {
                is_in_string = !is_in_string;
                total_bytes += STRING_BYTES / 2;
            }
            _ if is_in_string => {}
            b'{' => total_bytes += OBJECT_BYTES,
            b'[' => total_bytes += ARRAY_BYTES,
            b',' => total_bytes += ELEMENT_BYTES,
            b':' => total_bytes += NAME_BYTES,
            _ => {}
        }
    }
    total_bytes
}

struct ElementVisitor<'a>(&'a mut dyn FnMut(&[u8]) -> serde_json::Result<()>);

impl<'de> Visitor<'de> for ElementVisitor<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an array")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<(), A::Error> {
        while let Some(element) = elements.next_element::<&RawValue>()? {
            self.0(element.get().as_bytes()).map_err(Error::custom)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    proptest! {
        #[test]
        fn the_text_of_a_string_hides_no_value_and_counts_as_none(text in r#"[{}\[\],:"\\a]*"#) {
            let [plain, odd] = ["", &text].map(|text| json!([text, { text: [] }]).to_string());
            prop_assert_eq!(tree_bytes(odd.as_bytes()), tree_bytes(plain.as_bytes()));
        }
    }
}
