//! A disk of the benchmark's own: ext4 on a loop device. It can be throttled for all of the kernel without slowing other programs.
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;

use bench_servers::group::device_of;
use rustix::fs::{FallocateFlags, fallocate};
use tempfile::TempDir;

use crate::network::output;

/// Unmounted and removed when dropped.
pub struct LoopDisk {
    /// Where it is mounted.
    pub top: PathBuf,
    /// Commands that undo the steps so far, in the order of the steps.
    undo: Vec<Command>,
    _folder: TempDir,
}

impl LoopDisk {
    /// Makes a disk of `bytes` in the empty `folder`.
    pub fn new(folder: TempDir, bytes: u64) -> io::Result<Self> {
        let (image, top) = (folder.path().join("image"), folder.path().join("top"));
        fallocate(File::create(&image)?, FallocateFlags::empty(), 0, bytes)?;
        fs::create_dir(&top)?;
        let mut disk = Self { top, undo: Vec::new(), _folder: folder };
        // Direct I/O, because a page cache below the device would be memory beyond the limit.
        let device = output(command("losetup --find --show --direct-io=on").arg(&image))?;
        let device = device.trim();
        disk.undo.push(command(&format!("losetup --detach {device}")));
        // It reads ahead as far as the real disk. The setting outlasts the attachment.
        let former = output(command("blockdev --getra").arg(device))?;
        disk.undo.push(command(&format!("blockdev --setra {former} {device}")));
        output(&mut command(&format!(
            "blockdev --setra {} {device}",
            read_ahead_sectors(&image)?
        )))?;
        // Not lazily, because that would write during the first measurement.
        output(
            command("mkfs.ext4 -q -m 0 -E nodiscard,lazy_itable_init=0,lazy_journal_init=0")
                .arg(device),
        )?;
        output(Command::new("mount").arg(device).arg(&disk.top))?;
        disk.undo.push(command(&format!("umount --lazy {device}")));
        Ok(disk)
    }
}

impl Drop for LoopDisk {
    fn drop(&mut self) {
        for error in self.undo.iter_mut().rev().filter_map(|step| output(step).err()) {
            eprintln!("a loop device is left behind: {error}");
        }
    }
}

fn read_ahead_sectors(file: &Path) -> io::Result<u64> {
    let device = device_of(file).map_err(io::Error::other)?;
    let kib = fs::read_to_string(format!("/sys/dev/block/{device}/queue/read_ahead_kb"))?;
    Ok(2 * kib.trim().parse::<u64>().map_err(io::Error::other)?)
}

fn command(line: &str) -> Command {
    let mut words = line.split_whitespace();
    let mut command = Command::new(words.next().unwrap_or_default());
    command.args(words);
    command
}
