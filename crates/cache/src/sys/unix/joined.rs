//! Maps separate file ranges at adjacent addresses, so that a multi-part body is one slice of memory.
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;

use crate::zero_copy::FileRange;

/// A read-only mapping that presents several file ranges as one contiguous slice. As with `Mapping`, accessing the bytes may read from
/// disk.
#[derive(Debug)]
pub(crate) struct JoinedMapping {
    start: *mut libc::c_void,
    len: usize,
    /// The start of each range: its offset in the slice, and in the file.
    ranges: Box<[(usize, u64)]>,
}

// SAFETY: the mapping is read-only memory that belongs to this value alone until it is dropped.
unsafe impl Send for JoinedMapping {}
// SAFETY: as above; no method changes anything.
unsafe impl Sync for JoinedMapping {}

impl JoinedMapping {
    /// Maps `ranges` contiguously. Each range must start at a page boundary, and all but the last must be a whole number of pages long.
    pub(crate) fn new(file: &File, ranges: &[FileRange]) -> io::Result<Self> {
        let total: u64 = ranges.iter().map(|range| range.len).sum();
        let len = usize::try_from(total).map_err(io::Error::other)?;
        // SAFETY: mmap(2): with a null address and neither MAP_FIXED nor a file this reserves addresses that nothing uses.
        let start = unsafe {
            libc::mmap(
                std::ptr::null_mut(),
                len,
                libc::PROT_NONE,
                libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_NORESERVE,
                -1,
                0,
            )
        };
        if start == libc::MAP_FAILED {
            return Err(io::Error::last_os_error());
        }
        // Construct the value now, so that its `Drop` unmaps everything if a later step fails.
        let mut joined = Self { start, len, ranges: Box::default() };
        let mut places = Vec::with_capacity(ranges.len());
        let mut at = 0;
        for range in ranges {
            let part = usize::try_from(range.len);
            let offset = libc::off_t::try_from(range.offset);
            let part = part.map_err(io::Error::other)?;
            let offset = offset.map_err(io::Error::other)?;
            let place = start.wrapping_byte_add(at);
            // SAFETY: mmap(2): MAP_FIXED replaces what is mapped at these addresses, and all of them lie in the range
            // that was reserved above. An offset that is no multiple of the page size gives EINVAL. This process
            // changes only ranges of the file that are not pinned, and the owner of this mapping also owns the pins.
            let mapped = unsafe {
                let flags = libc::MAP_SHARED | libc::MAP_FIXED;
                libc::mmap(place, part, libc::PROT_READ, flags, file.as_raw_fd(), offset)
            };
            if mapped == libc::MAP_FAILED {
                return Err(io::Error::last_os_error());
            }
            places.push((at, range.offset));
            at += part;
        }
        joined.ranges = places.into_boxed_slice();
        Ok(joined)
    }

    /// The address of the mapping's first byte.
    pub(crate) fn address(&self) -> usize {
        self.start as usize
    }

    /// How many ranges were joined.
    pub(crate) fn parts(&self) -> usize {
        self.ranges.len()
    }

    /// Returns the file range that backs this mapping from offset `at` onward, up to the end of the joined range that contains `at`.
    /// Returns `None` if `at` is out of bounds.
    pub(crate) fn place(&self, at: usize) -> Option<FileRange> {
        let next = self.ranges.partition_point(|(start, _)| *start <= at);
        let (start, offset) = *self.ranges.get(next.checked_sub(1)?)?;
        let end = self.ranges.get(next).map_or(self.len, |(start, _)| *start);
        let len = end.checked_sub(at).filter(|len| *len > 0)?;
        Some(FileRange { offset: offset + (at - start) as u64, len: len as u64 })
    }
}

impl AsRef<[u8]> for JoinedMapping {
    fn as_ref(&self) -> &[u8] {
        // SAFETY: all `len` bytes from `start` on are mapped readable as long as `self` lives; the operator must not
        // let other programs truncate the file, as documented.
        unsafe { std::slice::from_raw_parts(self.start.cast::<u8>(), self.len) }
    }
}

impl Drop for JoinedMapping {
    fn drop(&mut self) {
        // SAFETY: munmap(2): the range is the one that was reserved, and nothing borrows from it any more.
        let _unmapped = unsafe { libc::munmap(self.start, self.len) };
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    #[test]
    fn ranges_lie_side_by_side_and_are_found_again() {
        let mut file = tempfile::tempfile().expect("a file");
        let page = 65_536;
        let bytes: Vec<u8> =
            (0..8 * page).map(|n| u8::try_from(n / page).expect("small")).collect();
        file.write_all(&bytes).expect("written");
        let range = |page_no: u64, len| FileRange { offset: page_no * page as u64, len };
        let joined = JoinedMapping::new(
            &file,
            &[range(5, page as u64), range(1, page as u64), range(3, 10)],
        );
        let joined = joined.expect("mapped");
        let expected = [vec![5; page], vec![1; page], vec![3; 10]].concat();
        assert!(joined.as_ref() == expected);
        let place = |at| joined.place(at).map(|range| (range.offset, range.len));
        assert_eq!(place(page + 1), Some((page as u64 + 1, page as u64 - 1)));
        assert_eq!(place(2 * page + 9), Some((3 * page as u64 + 9, 1)));
        assert_eq!(place(2 * page + 10), None);
    }
}
