//! Extracts array elements, such as the files of a Python project page, from a streamed JSON object.

/// Maximum length of an array element in bytes. Longer elements are skipped.
const MAX_ELEMENT_BYTES: usize = 32 * 1024;
/// The JSON nesting depth inside an array element: 1 for the document, 2 for the array, 3 for the element.
const ELEMENT_DEPTH: usize = 3;

/// Finds the elements of arrays in a stream of JSON.
#[derive(Debug, Default)]
pub(crate) struct JsonElements {
    /// The buffered bytes of the current array element.
    buffer: Vec<u8>,
    depth: usize,
    is_in_string: bool,
    is_escaped: bool,
}

impl JsonElements {
    pub(crate) fn push(&mut self, bytes: &[u8], mut on_element: impl FnMut(&[u8])) {
        for &byte in bytes {
            let previous_depth = self.depth;
            match byte {
                _ if self.is_escaped => self.is_escaped = false,
                b'"' => self.is_in_string = !self.is_in_string,
                _ if self.is_in_string => self.is_escaped = byte == b'\\',
                b'{' | b'[' => self.depth += 1,
                b'}' | b']' => self.depth = self.depth.saturating_sub(1),
                _ => {}
            }
            if previous_depth.max(self.depth) >= ELEMENT_DEPTH
                && self.buffer.len() <= MAX_ELEMENT_BYTES
            {
                self.buffer.push(byte);
            }
            if previous_depth == ELEMENT_DEPTH && self.depth < ELEMENT_DEPTH {
                if self.buffer.len() <= MAX_ELEMENT_BYTES {
                    on_element(&self.buffer);
                }
                self.buffer.clear();
            }
        }
    }
}
