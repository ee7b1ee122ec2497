//! Extracts array elements, such as the files of a Python project page, from a streamed JSON object.

/// Maximum length of an array element in bytes. Longer elements are skipped.
const MAX_ELEMENT_BYTES: usize = 32 * 1024;
/// The JSON nesting depth inside an array element: 1 for the document, 2 for the array, 3 for the element.
const ELEMENT_DEPTH: usize = 3;

/// Finds the elements of arrays in a stream of JSON.
#[derive(Debug, Default)]
pub(crate) struct JsonElements {
    /// The buffered bytes of the current array element.
    held: Vec<u8>,
    depth: usize,
    is_in_string: bool,
    is_escaped: bool,
}

impl JsonElements {
    pub(crate) fn push(&mut self, bytes: &[u8], mut take: impl FnMut(&[u8])) {
        for &byte in bytes {
            let before = self.depth;
            match byte {
                _ if self.is_escaped => self.is_escaped = false,
                b'"' => self.is_in_string = !self.is_in_string,
                _ if self.is_in_string => self.is_escaped = byte == b'\\',
                b'{' | b'[' => self.depth += 1,
                b'}' | b']' => self.depth = self.depth.saturating_sub(1),
                _ => {}
            }
            if before.max(self.depth) >= ELEMENT_DEPTH && self.held.len() <= MAX_ELEMENT_BYTES {
                self.held.push(byte);
            }
            if before == ELEMENT_DEPTH && self.depth < ELEMENT_DEPTH {
                if self.held.len() <= MAX_ELEMENT_BYTES {
                    take(&self.held);
                }
                self.held.clear();
            }
        }
    }
}
