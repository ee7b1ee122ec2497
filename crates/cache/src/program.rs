//! Locks the program's code in memory, and disables transparent huge pages for its heap.
use std::io;
use std::ops::Range;

use crate::sys::residency::{lock, unlock};

/// Maximum program size to lock in memory. A larger program is a debug build, or is not mainly a cache.
const MAX_LOCKED_BYTES: usize = 64 << 20;

/// Loads the code and constants of the program and its libraries, and locks them in memory. Returns the number of bytes locked, which is 22
/// MiB for the Straightway server.
///
/// Under memory pressure, the OS would otherwise evict code pages like any other file pages. A thread that faults on such a page waits in
/// the disk queue with the reads of cold objects, which stalls all its connections.
///
/// # Errors
/// Nothing is locked if the system does not allow it. The limit of locked memory (`RLIMIT_MEMLOCK`) must be larger than
/// the program, or the process needs the capability `CAP_IPC_LOCK`. Programs above 64 MiB are not locked either.
pub fn lock_program() -> io::Result<usize> {
    let maps = std::fs::read_to_string("/proc/self/maps")?;
    let ranges: Vec<_> = parse_program_ranges(&maps).collect();
    let len = ranges.iter().map(Range::len).sum();
    if len > MAX_LOCKED_BYTES {
        return Err(io::ErrorKind::FileTooLarge.into());
    }
    for (count, range) in ranges.iter().enumerate() {
        if let Err(error) = lock(range) {
            // Undo the earlier locks. A partly locked program gains nothing, and uses up the limit of locked memory.
            ranges.iter().take(count).for_each(unlock);
            return Err(error);
        }
    }
    Ok(len)
}

/// Disables transparent huge pages for this process, except where the cache requests them: for large body buffers and for its file mapping.
///
/// # Errors
/// Nothing has changed if the system refuses.
#[doc(hidden)]
pub fn limit_huge_pages() -> io::Result<()> {
    crate::sys::huge_pages::only_where_advised()
}

/// Parses the text of `/proc/self/maps`, and yields the address ranges that hold code and constants of the program and its libraries.
fn parse_program_ranges(maps: &str) -> impl Iterator<Item = Range<usize>> + '_ {
    maps.lines().filter_map(|line| {
        let mut fields = line.split_ascii_whitespace();
        let addresses = fields.next()?;
        let permissions = fields.next()?;
        // Skip the offset, device and inode to reach the path. Accepting only private mappings excludes the cache file, which is mapped as
        // shared.
        let is_file_backed = fields.nth(3).is_some_and(|path| path.starts_with('/'));
        if !is_file_backed || !matches!(permissions, "r--p" | "r-xp") {
            return None;
        }
        let (start, end) = addresses.split_once('-')?;
        Some(usize::from_str_radix(start, 16).ok()?..usize::from_str_radix(end, 16).ok()?)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn code_and_constants_are_found_and_nothing_else() {
        let maps = "\
55d0c0000000-55d0c0100000 r--p 00000000 fe:00 1234                       /usr/bin/straight way
55d0c0100000-55d0c1000000 r-xp 00100000 fe:00 1234                       /usr/bin/straight way (deleted)
55d0c1000000-55d0c1010000 rw-p 01000000 fe:00 1234                       /usr/bin/straight way
55d0c2000000-55d0c2021000 rw-p 00000000 00:00 0                          [heap]
7f0000000000-7f0060000000 r--s 00000000 fe:00 99                         /var/cache/straightway.cache
7f0070000000-7f0070010000 r--p 00000000 00:00 0
7ffd6a5f0000-7ffd6a5f2000 r-xp 00000000 00:00 0                          [vdso]
";
        let found: Vec<_> = parse_program_ranges(maps).collect();
        assert_eq!(found, [0x55d0_c000_0000..0x55d0_c010_0000, 0x55d0_c010_0000..0x55d0_c100_0000]);
    }
}
