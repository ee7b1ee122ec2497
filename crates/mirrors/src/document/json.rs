//! Edits the object members with a given name in streamed JSON. Text inside string values is never mistaken for a member name.
use memchr::memmem::Finder;

use super::token::{JsonToken, decode_string};

/// Maximum length in bytes of a JSON string to rewrite. Longer strings pass through unchanged.
const MAX_VALUE_BYTES: usize = 8 * 1024;

/// How the JSON members with the wanted name are changed.
#[derive(Debug, Clone, Copy)]
pub(crate) enum MemberEdit {
    /// Replaces the member's string value with the result of the caller's mapping function.
    Value,
    /// Renames the member to this name.
    Name(&'static str),
}

/// Edits all object members with a given name in streamed JSON.
///
/// It searches for the quoted name and does not track other strings. In valid JSON, no letter follows a closing quote, so the first quote
/// of a match either follows a backslash or opens a string.
#[derive(Debug)]
pub(crate) struct JsonScanner {
    quoted_name: Box<Finder<'static>>,
    edit: MemberEdit,
    state: JsonScanState,
    /// The current JSON string, including quotes. It is buffered only while it may still need rewriting.
    buffer: Vec<u8>,
    previous_byte: u8,
}

#[derive(Debug)]
enum JsonScanState {
    Searching,
    /// Inside a string that has matched the wanted name so far.
    InName,
    /// After a string that matches the wanted name. The string is a member name only if a colon follows.
    BeforeColon,
    BeforeValue,
    InValue {
        token: JsonToken,
        len: usize,
    },
}

impl JsonScanner {
    pub(crate) fn new(member_name: &'static str, edit: MemberEdit) -> Self {
        Self {
            quoted_name: Box::new(Finder::new(&format!("\"{member_name}\"")).into_owned()),
            edit,
            state: JsonScanState::Searching,
            buffer: Vec::new(),
            previous_byte: b' ',
        }
    }

    pub(crate) fn push(
        &mut self,
        mut bytes: &[u8],
        map: &dyn Fn(&str) -> Option<String>,
        out: &mut Vec<u8>,
    ) {
        while !bytes.is_empty() {
            let (consumed, rest) = bytes.split_at(self.step(bytes, map, out));
            self.previous_byte = consumed.last().copied().unwrap_or(self.previous_byte);
            bytes = rest;
        }
    }

    pub(crate) fn into_buffered(self) -> Vec<u8> {
        self.buffer
    }

    /// Returns the number of bytes consumed, which is zero only if the state has changed.
    fn step(
        &mut self,
        bytes: &[u8],
        map: &dyn Fn(&str) -> Option<String>,
        out: &mut Vec<u8>,
    ) -> usize {
        let name = self.quoted_name.needle();
        match (&mut self.state, bytes[0]) {
            (JsonScanState::Searching, b'"') if self.previous_byte != b'\\' => {
                self.buffer.push(b'"');
                self.state = JsonScanState::InName;
            }
            (JsonScanState::Searching, _) => {
                // A name that begins in the last bytes may end in the next chunk, so these are read one by one.
                let tail_start = bytes.len().saturating_sub(name.len());
                let len = self.quoted_name.find(bytes).unwrap_or(tail_start).max(1);
                out.extend_from_slice(&bytes[..len]);
                return len;
            }
            (JsonScanState::InName, byte) if byte == name[self.buffer.len()] => {
                self.buffer.push(byte);
                if self.buffer.len() == name.len() {
                    self.state = JsonScanState::BeforeColon;
                }
            }
            // Drop whitespace between the name and the colon. The name is still buffered, so preserving the whitespace would need an
            // unbounded buffer.
            (JsonScanState::BeforeColon, byte) if byte.is_ascii_whitespace() => {}
            (JsonScanState::BeforeColon, b':') => {
                self.state = JsonScanState::BeforeValue;
                if let MemberEdit::Name(new_name) = self.edit {
                    self.buffer = format!("\"{new_name}\"").into_bytes();
                    self.state = JsonScanState::Searching;
                }
                out.append(&mut self.buffer);
                out.push(b':');
            }
            (JsonScanState::BeforeValue, byte) if byte.is_ascii_whitespace() => out.push(byte),
            (JsonScanState::BeforeValue, b'"') => {
                self.state = JsonScanState::InValue { token: JsonToken::new(b'"'), len: 0 };
                return 0;
            }
            (JsonScanState::InValue { token, len }, _) => {
                let end = token.find_end(bytes);
                let part = &bytes[..end.unwrap_or(bytes.len())];
                self.buffer.extend_from_slice(part);
                *len += part.len();
                if *len > MAX_VALUE_BYTES {
                    out.append(&mut self.buffer);
                }
                if end.is_some() {
                    match decode_string(&self.buffer).and_then(|link| map(&link)) {
                        Some(new_link) => write_string(new_link, out),
                        None => out.extend_from_slice(&self.buffer),
                    }
                    self.buffer.clear();
                    self.state = JsonScanState::Searching;
                }
                return part.len();
            }
            _ => {
                out.append(&mut self.buffer);
                self.state = JsonScanState::Searching;
                return 0;
            }
        }
        1
    }
}

fn write_string(text: String, out: &mut Vec<u8>) {
    // Unlike `any`, a fold has no early exit, so it compiles to vector instructions.
    let needs_escape = |byte| matches!(byte, ..b' ' | b'"' | b'\\');
    if text.bytes().fold(false, |found, byte| found | needs_escape(byte)) {
        return out.extend(serde_json::Value::String(text).to_string().into_bytes());
    }
    out.push(b'"');
    out.extend_from_slice(text.as_bytes());
    out.push(b'"');
}
