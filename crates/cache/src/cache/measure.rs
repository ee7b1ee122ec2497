//! Tells what takes the space of a cache.
use crate::cache::RawDiskCache;
use crate::list::measure::measure;

impl RawDiskCache {
    /// Visits each object whose key begins with one of `prefixes`, of which none may begin with another. `visit` gets the key, the
    /// bytes that the object takes in the file, and its attributes, which may be left out unless it `needs_attributes`. Blocks.
    ///
    /// The size of a body without parts is rounded up by at most an eighth, as in [`crate::CacheStats::bytes`]. An expired or purged
    /// object is visited as long as the index has it. `false`: objects were missed, because the disk failed.
    #[doc(hidden)]
    pub fn measure(
        &self,
        prefixes: &[String],
        needs_attributes: impl Fn(&str) -> bool,
        visit: impl FnMut(&str, u64, &[u8]),
    ) -> bool {
        measure(&self.engine().listing, prefixes, needs_attributes, visit)
    }
}
