//! Decodes text files in the encodings that editors and shells write: UTF-8 and UTF-16.
use std::borrow::Cow;
use std::fmt;

/// The position of the first invalid character in a text file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TextDecodeError {
    /// The number of the line with the invalid character, counted from 1.
    pub line: usize,
    /// The invalid character's position in its line, counted from 1.
    pub column: usize,
}

impl fmt::Display for TextDecodeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the file is not UTF-8 from here on; save it in that encoding")
    }
}

/// Decodes UTF-8 or UTF-16 text, with or without a byte order mark.
pub fn text(bytes: &[u8]) -> Result<Cow<'_, str>, TextDecodeError> {
    match bytes {
        [0xff, 0xfe, rest @ ..] => decode_utf16(rest, u16::from_le_bytes).map(Cow::Owned),
        [0xfe, 0xff, rest @ ..] => decode_utf16(rest, u16::from_be_bytes).map(Cow::Owned),
        // Detect UTF-16 without a byte order mark by a NUL in the first two bytes, which UTF-8 text does not have.
        [first, 0, ..] if *first != 0 => decode_utf16(bytes, u16::from_le_bytes).map(Cow::Owned),
        [0, second, ..] if *second != 0 => decode_utf16(bytes, u16::from_be_bytes).map(Cow::Owned),
        _ => {
            let bytes = bytes.strip_prefix(b"\xef\xbb\xbf").unwrap_or(bytes);
            str::from_utf8(bytes).map(Cow::Borrowed).map_err(|error| {
                let valid_prefix = String::from_utf8_lossy(&bytes[..error.valid_up_to()]);
                decode_error(&valid_prefix)
            })
        }
    }
}

fn decode_utf16(
    bytes: &[u8],
    decode_unit: impl Fn([u8; 2]) -> u16,
) -> Result<String, TextDecodeError> {
    let (units, rest) = bytes.as_chunks();
    let mut text = String::with_capacity(units.len());
    for char in char::decode_utf16(units.iter().map(|bytes| decode_unit(*bytes))) {
        text.push(char.map_err(|_| decode_error(&text))?);
    }
    if rest.is_empty() { Ok(text) } else { Err(decode_error(&text)) }
}

fn decode_error(valid_prefix: &str) -> TextDecodeError {
    let line = valid_prefix.rsplit('\n').next().unwrap_or_default();
    TextDecodeError {
        line: valid_prefix.matches('\n').count() + 1,
        column: line.chars().count() + 1,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MARKED: &str = "\u{feff}a = \"ö😀\"\r\n";

    #[test]
    fn files_are_read_in_the_encodings_of_windows() {
        let utf16 = |text: &str, unit: fn(u16) -> [u8; 2]| -> Vec<u8> {
            text.encode_utf16().flat_map(unit).collect()
        };
        for bytes in [
            MARKED.as_bytes().to_vec(),
            utf16(MARKED, u16::to_le_bytes),
            utf16(MARKED, u16::to_be_bytes),
            utf16(&MARKED[3..], u16::to_le_bytes),
            utf16(&MARKED[3..], u16::to_be_bytes),
        ] {
            assert_eq!(text(&bytes).as_deref(), Ok("a = \"ö😀\"\r\n"));
        }
        assert_eq!(
            text(b"a = 1\n# gr\xf6\xdfe"),
            Err(TextDecodeError { line: 2, column: 5 }),
            "Latin-1"
        );
        assert!(text(b"\xff\xfea").is_err());
    }
}
