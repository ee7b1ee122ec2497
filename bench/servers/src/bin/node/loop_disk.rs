//! A disk of the benchmark's own: ext4 on a loop device. It can be throttled for all of the kernel without slowing other programs.
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use bench_servers::group::device_of;
use rustix::fs::{FallocateFlags, fallocate};
use straightway_testing::Undo;
use tempfile::TempDir;

/// A mounted loop device, which is unmounted and removed when dropped.
pub struct LoopDisk {
    /// The mount point.
    pub top: PathBuf,
    _mount: Undo,
    _device: Undo,
    _folder: TempDir,
}

impl LoopDisk {
    /// Makes a disk of `bytes` in the empty `folder`.
    pub fn new(folder: TempDir, bytes: u64) -> io::Result<Self> {
        let image = folder.path().join("image");
        let top = folder.path().join("top");
        fallocate(File::create(&image)?, FallocateFlags::empty(), 0, bytes)?;
        fs::create_dir(&top)?;
        // Direct I/O, because a page cache below the device would be memory beyond the limit. Its read-ahead outlasts the attachment.
        let device = Undo::new(
            r#"device=$(losetup --find --show --direct-io=on "$1") && former=$(blockdev --getra "$device") && echo "$device""#,
            r#"blockdev --setra "$former" "$device"; losetup --detach "$device""#,
            &[&image],
        )?;
        // It reads ahead as far as the real disk. It is not formatted lazily, because that would write during the first measurement.
        let mount = Undo::new(
            r#"blockdev --setra "$3" "$1" && mkfs.ext4 -q -m 0 -E nodiscard,lazy_itable_init=0,lazy_journal_init=0 "$1" && mount "$1" "$2""#,
            r#"umount --lazy "$2""#,
            &[&device.printed(), &top, &read_ahead_sectors(&image)?.to_string()],
        )?;
        Ok(Self { top, _mount: mount, _device: device, _folder: folder })
    }
}

fn read_ahead_sectors(file: &Path) -> io::Result<u64> {
    let device = device_of(file).map_err(io::Error::other)?;
    let kib = fs::read_to_string(format!("/sys/dev/block/{device}/queue/read_ahead_kb"))?;
    Ok(2 * kib.trim().parse::<u64>().map_err(io::Error::other)?)
}
