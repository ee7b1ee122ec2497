//! Drops a file's pages from memory, as Linux does when it is short of it.
use std::ffi::{c_int, c_void};
use std::fs::{self, File};
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::path::Path;

/// `MADV_DONTNEED` and `POSIX_FADV_DONTNEED`.
const DONT_NEED: c_int = 4;

// SAFETY: the signatures are those of madvise(2) and posix_fadvise(2) on 64-bit Linux.
unsafe extern "C" {
    fn madvise(address: *mut c_void, len: usize, advice: c_int) -> c_int;
    safe fn posix_fadvise(file: c_int, offset: i64, len: i64, advice: c_int) -> c_int;
}

/// Drops the pages of a file, also those that this process has mapped as shared.
pub fn drop_pages(path: &Path) {
    let path = path.canonicalize().expect("the file exists");
    let maps = fs::read_to_string("/proc/self/maps").expect("the mappings are listed");
    let name = path.to_str().expect("a path in UTF-8");
    for line in maps.lines().filter(|line| line.ends_with(name) && line.contains(" r--s ")) {
        let (start, end) =
            line.split(' ').next().and_then(|range| range.split_once('-')).expect("a range");
        let [start, end] =
            [start, end].map(|hex| usize::from_str_radix(hex, 16).expect("an address"));
        // SAFETY: madvise(2): a shared mapping of a file is filled from that file again, so no holder of a slice sees a change. The
        // caller does not unmap the file meanwhile.
        unsafe { madvise(std::ptr::without_provenance_mut(start), end - start, DONT_NEED) };
    }
    let file = File::open(&path).expect("opened");
    file.sync_data().expect("written, because dirty pages stay");
    assert_eq!(posix_fadvise(file.as_raw_fd(), 0, 0, DONT_NEED), 0);
}

/// Flips a bit of a file and drops its pages, as if the disk had damaged it. Keep the result open for that: closing it shows that
/// there was a writer.
#[must_use]
pub fn flip_on_disk(path: &Path, offset: u64) -> File {
    let file = File::options().read(true).write(true).open(path).expect("opened");
    let mut byte = [0];
    file.read_exact_at(&mut byte, offset).expect("read");
    file.write_all_at(&[byte[0] ^ 1], offset).expect("written");
    drop_pages(path);
    file
}

/// The offset of the first occurrence of these bytes in a file.
pub fn offset_of(path: &Path, bytes: &[u8]) -> u64 {
    offset_from(path, 0, bytes)
}

/// The offset of the first occurrence of these bytes in a file, at the offset `start` or later.
pub fn offset_from(path: &Path, start: u64, bytes: &[u8]) -> u64 {
    let content = fs::read(path).expect("read");
    let rest = &content[usize::try_from(start).expect("an offset in the file")..];
    let position =
        rest.windows(bytes.len()).position(|window| window[0] == bytes[0] && window == bytes);
    start + position.expect("the file has the bytes") as u64
}
