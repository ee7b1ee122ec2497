//! Rewrites a JSON file listing, leaving the entries of large files unchanged.
use serde::Deserialize;

use super::json::JsonScanner;

/// Maximum size in bytes of a buffered list entry. A larger entry is rewritten without checking its `size` field.
const MAX_ENTRY_BYTES: usize = 64 * 1024;

/// Rewrites a streamed JSON array of file entries, except for the entries whose `size` field exceeds a limit.
#[derive(Debug)]
pub(super) struct EntryScanner {
    pub(super) json_scanner: JsonScanner,
    /// Entries whose `size` field exceeds this limit are not rewritten.
    max_file_size: u64,
    depth: usize,
    is_in_string: bool,
    is_escaped: bool,
    /// The buffered bytes of the current array entry.
    buffer: Vec<u8>,
}

#[derive(Deserialize)]
struct SizedEntry {
    size: u64,
}

impl EntryScanner {
    pub(super) fn new(json_scanner: JsonScanner, max_file_size: u64) -> Self {
        Self {
            json_scanner,
            max_file_size,
            depth: 0,
            is_in_string: false,
            is_escaped: false,
            buffer: Vec::new(),
        }
    }

    pub(super) fn push(&mut self, bytes: &[u8], out: &mut Vec<u8>) {
        for byte in bytes {
            let starts_entry = !self.is_in_string && self.depth == 1 && *byte == b'{';
            self.track_nesting(*byte);
            if self.buffer.is_empty() && !starts_entry {
                self.json_scanner.push(&[*byte], &|_| None, out);
                continue;
            }
            self.buffer.push(*byte);
            if self.depth == 1 && self.is_large_file_entry() {
                out.append(&mut self.buffer);
            } else if self.depth == 1 || self.buffer.len() > MAX_ENTRY_BYTES {
                self.flush(out);
            }
        }
    }

    /// Rewrites the buffered bytes and appends them to the output.
    pub(super) fn flush(&mut self, out: &mut Vec<u8>) {
        self.json_scanner.push(&self.buffer, &|_| None, out);
        self.buffer.clear();
    }

    fn track_nesting(&mut self, byte: u8) {
        match (self.is_in_string, byte) {
            (_, b'"') if !self.is_escaped => self.is_in_string = !self.is_in_string,
            (false, b'{' | b'[') => self.depth += 1,
            (false, b'}' | b']') => self.depth = self.depth.saturating_sub(1),
            _ => {}
        }
        self.is_escaped = self.is_in_string && byte == b'\\' && !self.is_escaped;
    }

    fn is_large_file_entry(&self) -> bool {
        serde_json::from_slice(&self.buffer)
            .is_ok_and(|SizedEntry { size }| size > self.max_file_size)
    }
}
