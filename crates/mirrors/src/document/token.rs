//! Finds the end of one value in streamed JSON, without parsing it.
use std::borrow::Cow;
use std::mem::take;

use memchr::{memchr, memchr_iter, memchr3};

/// A JSON value whose end has not been seen yet.
#[derive(Debug)]
pub(super) struct JsonToken {
    first_byte: u8,
    /// The number of open brackets of the same kind as `first_byte`. The other kind cannot end the value.
    depth: usize,
    is_in_string: bool,
    is_escaped: bool,
}

impl JsonToken {
    pub(super) fn new(first_byte: u8) -> Self {
        Self { first_byte, depth: 0, is_in_string: false, is_escaped: false }
    }

    /// Returns the offset behind the value, if it ends in `bytes`. The first call includes the value's first byte.
    pub(super) fn find_end(&mut self, bytes: &[u8]) -> Option<usize> {
        let last_byte = match self.first_byte {
            b'{' => b'}',
            b'[' => b']',
            b'"' => b'"',
            _ => return bytes.iter().position(|byte| b",]} \t\r\n".contains(byte)),
        };
        let mut offset = 0;
        while offset < bytes.len() {
            offset += usize::from(take(&mut self.is_escaped));
            let rest = &bytes[offset..];
            let stop = memchr3(self.first_byte, last_byte, b'\\', rest);
            if last_byte != b'"' {
                // Quotes are too frequent to stop at each. None of these is escaped, so their number tells whether a string is open.
                self.is_in_string ^=
                    memchr_iter(b'"', &rest[..stop.unwrap_or(rest.len())]).count() % 2 == 1;
            }
            offset += stop? + 1;
            match bytes[offset - 1] {
                b'\\' => self.is_escaped = true,
                b'"' => self.is_in_string = !self.is_in_string,
                _ if self.is_in_string => {}
                b'{' | b'[' => self.depth += 1,
                _ => self.depth = self.depth.saturating_sub(1),
            }
            if self.depth == 0 && !self.is_in_string {
                return Some(offset);
            }
        }
        None
    }
}

/// Takes the value at the start of `json` off it. Another byte must follow the value.
pub(crate) fn take_value<'a>(json: &mut &'a [u8]) -> Option<&'a [u8]> {
    let len = JsonToken::new(*json.first()?).find_end(json)?;
    json.split_off(..len)
}

/// Decodes a JSON string, which includes its quotes.
pub(crate) fn decode_string(string: &[u8]) -> Option<Cow<'_, str>> {
    match string {
        [b'"', text @ .., b'"'] if memchr(b'\\', text).is_none() => {
            str::from_utf8(text).ok().map(Cow::Borrowed)
        }
        _ => serde_json::from_slice(string).ok(),
    }
}

/// Puts U+FFFD in place of each lone surrogate and each invalid byte in `json`. Text that was cut inside a character has them, and clients
/// read it, but `serde_json` does not.
pub(crate) fn well_formed(json: &[u8]) -> Cow<'_, [u8]> {
    const ESCAPE_BYTES: usize = r"\ufffd".len();
    let mut json = match String::from_utf8_lossy(json) {
        Cow::Borrowed(_) => Cow::Borrowed(json),
        Cow::Owned(text) => Cow::Owned(text.into_bytes()),
    };
    let code_unit = |json: &[u8], offset: usize| {
        let digits = json.get(offset..offset + ESCAPE_BYTES)?.strip_prefix(br"\u")?;
        u16::from_str_radix(str::from_utf8(digits).ok()?, 16).ok()
    };
    let mut offset = 0;
    while let Some(distance) = json.get(offset..).and_then(|rest| memchr(b'\\', rest)) {
        offset += distance;
        offset += match (code_unit(&json, offset), code_unit(&json, offset + ESCAPE_BYTES)) {
            (Some(0xd800..=0xdbff), Some(0xdc00..=0xdfff)) => 2 * ESCAPE_BYTES,
            (Some(0xd800..=0xdfff), _) => {
                json.to_mut()[offset..offset + ESCAPE_BYTES].copy_from_slice(br"\ufffd");
                ESCAPE_BYTES
            }
            _ => 2,
        };
    }
    json
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn a_string_is_read_as_javascript_would_make_it_well_formed(
            parts in prop::collection::vec(prop::sample::select(&[r"\ud83d", r"\uDE00", r"\\", "ud83d", r"\u0041"][..]), 0..8),
        ) {
            let units = parts.iter().flat_map(|part| match part.strip_prefix(r"\u") {
                Some(digits) => vec![u16::from_str_radix(digits, 16).unwrap()],
                None => part.replace(r"\\", r"\").encode_utf16().collect(),
            });
            let expected = String::from_utf16_lossy(&units.collect::<Vec<_>>());
            let json = format!("\"{}\"", parts.concat());
            let json = well_formed(json.as_bytes());
            prop_assert_eq!(decode_string(&json), Some(expected.into()));
        }
    }
}
