//! [`DiskFolders`]: tells an empty mount point from a folder whose cache file was deleted.
use std::collections::BTreeMap;
use std::path::{Path, PathBuf, absolute};

use crate::format::{FieldReader, FormatError, crc32c};
use crate::sys::file::folder_number;

/// As many as there can be disks. The superblock has no room for more.
const MAX_FOLDERS: u16 = 64;

/// The folder in which each cache file was last opened. Maps a checksum of the file's path to a checksum of the folder's number and mounts.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct DiskFolders(BTreeMap<u32, u32>);

impl DiskFolders {
    /// Whether `path` leads into another folder than the one that had the cache file.
    pub(super) fn has_changed(&self, path: &Path) -> bool {
        let folders = self.0.get(&key_of(path)).zip(folder_of(path));
        folders.is_some_and(|(recorded, present)| *recorded != present)
    }

    pub(super) fn record(&mut self, path: &Path) {
        self.0.extend(folder_of(path).map(|folder| (key_of(path), folder)));
    }

    /// Forgets the disks that are not in `paths`, and those whose folder is missing. Such a folder is not a mount point, so it comes back
    /// only with its disk, or because the operator creates it.
    pub(super) fn retain(&mut self, paths: &[PathBuf]) {
        let present_paths = paths.iter().filter(|path| folder_of(path).is_some());
        let keys: Vec<_> = present_paths.map(|path| key_of(path)).collect();
        self.0.retain(|key, _| keys.contains(key));
    }

    /// Takes each empty folder for a mount point. This stands in for the record that the disks of an earlier release lack.
    pub(super) fn suspecting_empty(paths: &[PathBuf]) -> Self {
        let mismatch = |path: &PathBuf| {
            let is_empty = path.parent()?.read_dir().ok()?.next().is_none();
            is_empty.then_some((key_of(path), !folder_of(path)?))
        };
        Self(paths.iter().filter_map(mismatch).collect())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn encode(&self, bytes: &mut Vec<u8>) {
        if self.is_empty() {
            return;
        }
        let count = u16::try_from(self.0.len()).unwrap_or(u16::MAX).min(MAX_FOLDERS);
        bytes.extend(count.to_le_bytes());
        for (key, folder) in self.0.iter().take(count.into()) {
            bytes.extend([key.to_le_bytes(), folder.to_le_bytes()].concat());
        }
    }

    pub(super) fn decode(reader: &mut FieldReader<'_>) -> Result<Self, FormatError> {
        let count = if reader.is_empty() { 0 } else { reader.u16()? };
        (0..count).map(|_| Ok((reader.u32()?, reader.u32()?))).collect::<Result<_, _>>().map(Self)
    }
}

/// Resolves the folder, so that all its spellings have one key.
fn key_of(path: &Path) -> u32 {
    let resolve =
        || Some(absolute(path).ok()?.parent()?.canonicalize().ok()?.join(path.file_name()?));
    crc32c(resolve().as_deref().unwrap_or(path).as_os_str().as_encoded_bytes())
}

/// Follows a symbolic link, also one whose target is missing, because the cache file would be created at that target.
fn folder_of(path: &Path) -> Option<u32> {
    let mut path = absolute(path).ok()?;
    if let Ok(target) = path.read_link() {
        path = path.parent()?.join(target);
    }
    let folder = path.parent()?;
    let numbers = [folder_number(&folder.metadata().ok()?), mounts_above(folder).unwrap_or(0)];
    Some(crc32c(&numbers.map(u64::to_le_bytes).concat()))
}

/// Counts the mounts at or above `folder`, on Linux. A disk and its mount point can have the same inode number, as all btrfs subvolumes do.
fn mounts_above(folder: &Path) -> Option<u64> {
    let folder = folder.canonicalize().ok()?;
    let table = std::fs::read("/proc/self/mounts").ok()?;
    let table = String::from_utf8_lossy(&table);
    let points = table.lines().filter_map(|line| line.split(' ').nth(1));
    Some(points.filter(|point| folder.starts_with(point.replace("\\040", " "))).count() as u64)
}
