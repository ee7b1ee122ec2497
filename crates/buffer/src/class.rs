//! Size classes.
use crate::error::BufferError;

/// A pool's size classes: the buffer sizes that it keeps, smallest first. Also computes the allocation size for a buffer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SizeClasses {
    sizes: Box<[usize]>,
    align: usize,
}

const CACHE_LINE_BYTES: usize = 64;
/// The size in bytes of the bookkeeping header that common allocators place before each allocation.
const ALLOCATOR_HEADER_BYTES: usize = 16;
/// Blocks of at least this many cache lines are padded to an odd number of lines, to spread them over the CPU cache's sets.
const MIN_PADDED_LINES: usize = 8;

impl SizeClasses {
    pub(crate) fn new(mut sizes: Vec<usize>, align: usize) -> Result<Self, BufferError> {
        sizes.retain(|size| *size > 0);
        sizes.sort_unstable();
        sizes.dedup();
        if sizes.is_empty() {
            return Err(BufferError::NoClasses);
        }
        if !align.is_power_of_two() {
            return Err(BufferError::BadAlignment { align });
        }
        Ok(Self { sizes: sizes.into(), align })
    }

    /// Returns the index of the smallest size class with `size >= len`, or `None` if `len` exceeds all classes.
    pub(crate) fn for_len(&self, len: usize) -> Option<usize> {
        self.sizes.iter().position(|size| len <= *size)
    }

    pub(crate) fn size(&self, class: usize) -> usize {
        self.sizes.get(class).copied().unwrap_or(0)
    }

    pub(crate) fn sizes(&self) -> &[usize] {
        &self.sizes
    }

    pub(crate) fn align(&self) -> usize {
        self.align
    }

    /// Returns the allocation size for a buffer of `len` bytes, or `None` on overflow.
    ///
    /// The size is padded to an odd number of cache lines, unless the block is small or is aligned to more than a cache line. This prevents
    /// the headers of consecutive packets from competing for the same L1 cache sets. Accessing 64 headers was measured to be 40 times
    /// slower with a stride of 4096 bytes than with 4160.
    pub(crate) fn allocation_size(&self, len: usize) -> Option<usize> {
        if self.align > CACHE_LINE_BYTES {
            return len.checked_next_multiple_of(self.align);
        }
        let lines = len.checked_add(ALLOCATOR_HEADER_BYTES)?.div_ceil(CACHE_LINE_BYTES);
        let lines = if lines < MIN_PADDED_LINES { lines } else { lines | 1 };
        lines.checked_mul(CACHE_LINE_BYTES).map(|bytes| bytes - ALLOCATOR_HEADER_BYTES)
    }
}

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;

    #[test]
    fn a_length_finds_the_smallest_class_that_holds_it() {
        let classes = SizeClasses::new(vec![1500, 256, 512, 256, 0], 64).expect("classes");
        assert_eq!(classes.sizes(), [256, 512, 1500]);
        for (len, class) in [(0, Some(0)), (256, Some(0)), (257, Some(1)), (1500, Some(2))] {
            assert_eq!(classes.for_len(len), class, "{len}");
        }
        assert_eq!(classes.for_len(1501), None);
        assert_eq!(SizeClasses::new(vec![0], 64), Err(BufferError::NoClasses));
        assert_eq!(SizeClasses::new(vec![1], 48), Err(BufferError::BadAlignment { align: 48 }));
    }

    #[test]
    fn packets_lie_an_odd_number_of_lines_apart_small_ones_close_and_pages_on_pages() {
        let packets = SizeClasses::new(vec![1500], 64).expect("classes");
        assert_eq!(
            (packets.allocation_size(1), packets.allocation_size(240)),
            (Some(48), Some(240))
        );
        for len in [512, 1500, 2048, 4096, 9000, 65_536] {
            let bytes = packets.allocation_size(len).expect("some");
            assert!(
                bytes >= len && ((bytes + ALLOCATOR_HEADER_BYTES) / CACHE_LINE_BYTES) % 2 == 1,
                "{len}: {bytes}"
            );
        }
        let pages = SizeClasses::new(vec![4096], 4096).expect("classes");
        assert_eq!(pages.allocation_size(4096), Some(4096));
        assert_eq!(pages.allocation_size(4097), Some(8192));
        assert_eq!(pages.allocation_size(usize::MAX), None);
        assert_eq!(packets.allocation_size(usize::MAX), None);
    }
}
