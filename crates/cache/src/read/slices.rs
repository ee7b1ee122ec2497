//! Zero-copy slices of a body in the memory-mapped cache file.
use std::ops::Range;

use bytes::Bytes;

use super::object::Object;

/// Provides zero-copy slices of an object's body from the memory-mapped cache file. Each slice keeps the object pinned.
#[derive(Clone)]
pub struct Slices {
    pub(super) object: Object,
    /// The mapping of the whole cache file. Only ranges within the object's body are handed out.
    pub(super) file_mapping: Bytes,
}

impl std::fmt::Debug for Slices {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        // The bytes are not printed, because that would read the file.
        f.debug_struct("Slices").field("object", &self.object).finish_non_exhaustive()
    }
}

impl Slices {
    /// Returns `range` of the body without allocating. Returns `None` if the range is out of bounds or not contiguous in the file; a range
    /// within one [`Object::window_at`] is contiguous. The caveats of [`Object::bytes`] apply.
    pub fn slice(&self, range: Range<u64>) -> Option<Bytes> {
        if range.is_empty() || range.end > self.object.len() {
            return range.is_empty().then(Bytes::new);
        }
        let file_range = match self.object.part_layout() {
            Some(layout) => self.object.file_range_in_part(layout, &range)?,
            None => self.object.0.to_file_range(&range),
        };
        let start = usize::try_from(file_range.offset).ok()?;
        let end = start.checked_add(usize::try_from(file_range.len).ok()?)?;
        (end <= self.file_mapping.len()).then(|| self.file_mapping.slice(start..end))
    }
}
