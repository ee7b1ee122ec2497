//! The size of a cache as a share of the space that it could have.
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use crate::device::file::block_device_len;
use crate::format::location::MAX_FILE_BYTES;

/// A multiple of every block size.
const STEP: u64 = 1 << 20;

/// `percent` of a block device, or of the free space of the file system of `path`. The blocks that the file has already count as free,
/// so the result is the same at the next start.
pub(crate) fn share_of_space(path: &Path, percent: u8) -> io::Result<u64> {
    let space = match block_device_len(path) {
        Some(len) => len,
        None => free_space_with(path)?,
    };
    Ok(whole_steps((space / 100).saturating_mul(u64::from(percent)).min(MAX_FILE_BYTES)))
}

/// The largest size up to `bytes` that fits every block size.
pub(crate) fn whole_steps(bytes: u64) -> u64 {
    bytes - bytes % STEP
}

fn free_space_with(path: &Path) -> io::Result<u64> {
    let (place, own) = match std::fs::metadata(path) {
        // `blocks` counts in 512 bytes on every file system.
        Ok(file) => (path, file.blocks().saturating_mul(512).min(file.len())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty());
            (folder.unwrap_or(Path::new(".")), 0)
        }
        Err(error) => return Err(error),
    };
    let system = rustix::fs::statvfs(place)?;
    Ok(system.f_bavail.saturating_mul(system.f_frsize).saturating_add(own))
}
