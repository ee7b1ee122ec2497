//! Compares the sizes of the cache files with the space on their file systems.
use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use rustix::fs::{StatVfsMountFlags, statvfs};

use super::disks::parse_disks;
use super::options::ServeOptions;
use super::units::{human_bytes, size};

/// Returns `(setting name, warning)` for each cache file that exceeds the free disk space. These are not errors, because the settings may
/// be meant for another machine. `first` is the cache path to use if `options` has no `cache`.
pub(crate) fn warnings(options: &ServeOptions, first: &Path) -> Vec<(&'static str, String)> {
    let common = options.size.as_deref().and_then(|text| size(text).ok());
    let names = options.cache.clone().unwrap_or_else(|| first.display().to_string());
    let mut left = BTreeMap::new();
    let mut warnings = Vec::new();
    for disk in parse_disks(&names).unwrap_or_default() {
        let Some(wanted) = disk.size.or(common) else { continue };
        let Some((device, free)) = free_space(&disk.path) else { continue };
        let free = left.entry(device).or_insert(free);
        let present = disk.path.metadata().map_or(0, |file| file.len());
        if let Some(rest) = free.checked_sub(wanted.saturating_sub(present)) {
            *free = rest;
        } else {
            let warning = format!(
                "a size of {} does not fit, because the disk has {} free for {}; choose a smaller size, or a share such as size = \"80%\"",
                human_bytes(wanted),
                human_bytes(free.saturating_add(present)),
                disk.path.display(),
            );
            warnings.push((if disk.size.is_some() { "cache" } else { "size" }, warning));
        }
    }
    warnings
}

/// Returns `(device ID, free bytes)` for the file system that holds `cache`. `None` if the cache is a block device or cannot be created on
/// this machine.
fn free_space(cache: &Path) -> Option<(u64, u64)> {
    let cache = std::path::absolute(cache).ok()?;
    let place = match cache.metadata() {
        Ok(file) if file.is_file() => cache.as_path(),
        Ok(_) => return None,
        Err(_) => cache.parent()?,
    };
    let mount = statvfs(place).ok()?;
    if mount.f_flag.contains(StatVfsMountFlags::RDONLY) {
        return None;
    }
    Some((place.metadata().ok()?.dev(), mount.f_bavail.saturating_mul(mount.f_frsize)))
}
