//! Computes a cache's size as a percentage of the free space, and limits how far an existing file grows.
use std::io;
use std::path::Path;

use crate::device::file::block_device_len;
use crate::format::layout::FileLayout;
use crate::format::location::MAX_FILE_BYTES;
use crate::logged::LoggedResult as _;
use crate::sys::file::{allocated_bytes, free_bytes};

/// Computed sizes are rounded down to a multiple of this many bytes, which every block size divides.
const SIZE_STEP_BYTES: u64 = 1 << 20;

/// Computes `percent` of the block device at `path`, or of the free space on its file system, in bytes. Space that the cache file already
/// occupies counts as free, so the result is the same after a restart.
pub(crate) fn share_of_space(path: &Path, percent: u8) -> io::Result<u64> {
    let space =
        match block_device_len(path).ok_or_log("the cache file cannot be measured").flatten() {
            Some(len) => len,
            None => space_available_to(path)?,
        };
    Ok(round_down_to_step((space / 100).saturating_mul(u64::from(percent)).min(MAX_FILE_BYTES)))
}

/// Caps `desired_size`, in bytes, at the size to which the existing file can grow. Logs a warning if the cap applies.
pub(crate) fn clamp_to_max_size(desired_size: u64, layout: &FileLayout, path: &Path) -> u64 {
    let limit = round_down_to_step(layout.max_size());
    if desired_size > limit {
        let reason = too_large_message(path, desired_size, limit);
        tracing::warn!("the cache stays below its share of the free space: {reason}");
    }
    desired_size.min(limit)
}

/// Builds the error message for a requested `size` above `limit`, the size to which the file at `path` can grow.
pub(crate) fn too_large_message(path: &Path, size: u64, limit: u64) -> String {
    let limit_mib = limit >> 20;
    let path = path.display();
    let remaining_gib = (size - (limit_mib << 20)).div_ceil(1 << 30);
    format!(
        "this file can grow to at most {limit_mib}MiB. To keep its objects, put the rest into a second file: \
         --cache {path}={limit_mib}MiB --cache {path}.2={remaining_gib}GiB"
    )
}

/// Rounds `bytes` down to a multiple of [`SIZE_STEP_BYTES`], so that it is valid for every block size.
fn round_down_to_step(bytes: u64) -> u64 {
    bytes - bytes % SIZE_STEP_BYTES
}

fn space_available_to(path: &Path) -> io::Result<u64> {
    let (existing_path, allocated) = match std::fs::metadata(path) {
        Ok(metadata) => (path, allocated_bytes(&metadata)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty());
            (folder.unwrap_or(Path::new(".")), 0)
        }
        Err(error) => return Err(error),
    };
    Ok(free_bytes(existing_path)?.saturating_add(allocated))
}

#[cfg(test)]
#[cfg(not(miri))]
mod tests {
    use super::*;

    #[test]
    fn free_space_is_found_for_a_file_and_for_its_folder_alone() {
        let dir = tempfile::tempdir().expect("a folder");
        let path = dir.path().join("cache");
        assert!(space_available_to(&path).expect("measured") > 0);
        std::fs::write(&path, [1; 4096]).expect("written");
        assert!(space_available_to(&path).expect("measured") > 0);
        assert!(space_available_to(&dir.path().join("missing/cache")).is_err());
    }
}
