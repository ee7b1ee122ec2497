//! Edits the object members with a given name in streamed JSON. Text inside string values is never mistaken for a member name.

/// Maximum length in bytes of a JSON string to rewrite. Longer strings pass through unchanged.
const MAX_VALUE_BYTES: usize = 8 * 1024;

/// How the JSON members with the wanted name are changed.
#[derive(Debug, Clone, Copy)]
pub(super) enum MemberEdit {
    /// Replaces the member's string value with the result of the caller's mapping function.
    Value,
    /// Renames the member to this name.
    Name(&'static str),
}

/// Edits all object members with a given name in streamed JSON.
#[derive(Debug)]
pub(super) struct JsonScanner {
    member_name: &'static str,
    edit: MemberEdit,
    state: JsonScanState,
    /// The current JSON string, including quotes. It is buffered only while it may still need rewriting.
    buffer: Vec<u8>,
    /// Whether the last byte began an escape in a string.
    is_escaped: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum JsonScanState {
    BetweenStrings,
    /// Inside a string that is still short enough to be the wanted member name.
    InName,
    /// After a string that matches the wanted name. The string is a member name only if a colon follows.
    BeforeColon,
    BeforeValue,
    InValue,
    /// Inside a string that is copied to the output unchanged.
    InOther,
}

impl JsonScanner {
    pub(super) fn new(member_name: &'static str, edit: MemberEdit) -> Self {
        Self {
            member_name,
            edit,
            state: JsonScanState::BetweenStrings,
            buffer: Vec::new(),
            is_escaped: false,
        }
    }

    pub(super) fn push(
        &mut self,
        mut bytes: &[u8],
        map: &dyn Fn(&str) -> Option<String>,
        out: &mut Vec<u8>,
    ) {
        loop {
            let plain = match self.state {
                JsonScanState::BetweenStrings => memchr::memchr(b'"', bytes),
                JsonScanState::InOther if !self.is_escaped => memchr::memchr2(b'"', b'\\', bytes),
                _ => Some(0),
            };
            let (plain, rest) = bytes.split_at(plain.unwrap_or(bytes.len()));
            out.extend_from_slice(plain);
            let Some((byte, rest)) = rest.split_first() else { return };
            self.push_byte(*byte, map, out);
            bytes = rest;
        }
    }

    pub(super) fn into_buffered(self) -> Vec<u8> {
        self.buffer
    }

    fn push_byte(&mut self, byte: u8, map: &dyn Fn(&str) -> Option<String>, out: &mut Vec<u8>) {
        match (self.state, byte) {
            (JsonScanState::InName | JsonScanState::InValue | JsonScanState::InOther, _) => {
                self.push_string_byte(byte, map, out);
            }
            // Drop whitespace between the name and the colon. The name is still buffered, so preserving the whitespace would need an
            // unbounded buffer.
            (JsonScanState::BeforeColon, _) if byte.is_ascii_whitespace() => {}
            (JsonScanState::BeforeColon, b':') => {
                if let MemberEdit::Name(new_name) = self.edit {
                    self.buffer = format!("\"{new_name}\"").into_bytes();
                }
                out.append(&mut self.buffer);
                out.push(byte);
                self.state = match self.edit {
                    MemberEdit::Value => JsonScanState::BeforeValue,
                    MemberEdit::Name(_) => JsonScanState::BetweenStrings,
                };
            }
            (JsonScanState::BeforeValue, _) if byte.is_ascii_whitespace() => out.push(byte),
            (previous_state, b'"') => {
                out.append(&mut self.buffer);
                self.buffer.push(byte);
                self.state = if previous_state == JsonScanState::BeforeValue {
                    JsonScanState::InValue
                } else {
                    JsonScanState::InName
                };
            }
            _ => {
                out.append(&mut self.buffer);
                out.push(byte);
                self.state = JsonScanState::BetweenStrings;
            }
        }
    }

    fn push_string_byte(
        &mut self,
        byte: u8,
        map: &dyn Fn(&str) -> Option<String>,
        out: &mut Vec<u8>,
    ) {
        let ends_string = byte == b'"' && !self.is_escaped;
        self.is_escaped = byte == b'\\' && !self.is_escaped;
        self.buffer.push(byte);
        self.state = match self.state {
            JsonScanState::InName if ends_string && self.buffer_matches_name() => {
                JsonScanState::BeforeColon
            }
            JsonScanState::InValue if ends_string => {
                let link = serde_json::from_slice::<String>(&self.buffer).ok();
                if let Some(new_link) = link.and_then(|link| map(&link)) {
                    self.buffer = serde_json::Value::String(new_link).to_string().into_bytes();
                }
                JsonScanState::BetweenStrings
            }
            _ if ends_string => JsonScanState::BetweenStrings,
            JsonScanState::InName if self.buffer.len() <= self.member_name.len() + 1 => {
                JsonScanState::InName
            }
            JsonScanState::InValue if self.buffer.len() <= MAX_VALUE_BYTES => {
                JsonScanState::InValue
            }
            _ => JsonScanState::InOther,
        };
        if matches!(self.state, JsonScanState::BetweenStrings | JsonScanState::InOther) {
            out.append(&mut self.buffer);
        }
    }

    fn buffer_matches_name(&self) -> bool {
        self.buffer[1..self.buffer.len() - 1] == *self.member_name.as_bytes()
    }
}
