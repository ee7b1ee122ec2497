//! Compares the sizes of the cache files with the space on their file systems.
use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use rustix::fs::{StatVfsMountFlags, statvfs};

use super::disks::parse_disks;
use super::options::ServeOptions;
use super::units::{human_bytes, size};

/// Returns `(setting name, warning)` for each cache file that exceeds the free disk space. These are not errors, because the settings may
/// be meant for another machine. `default_path` is the cache path to use if `options` has no `cache`.
pub(crate) fn warnings(options: &ServeOptions, default_path: &Path) -> Vec<(&'static str, String)> {
    let default_size = options.size.as_deref().and_then(|text| size(text).ok());
    let cache_setting = options.cache.clone().unwrap_or_else(|| default_path.display().to_string());
    let mut free_by_device = BTreeMap::new();
    let mut warnings = Vec::new();
    for disk in parse_disks(&cache_setting).unwrap_or_default() {
        let Some(target_size) = disk.size.or(default_size) else { continue };
        let Ok(Some((device, free_bytes))) = free_space(&disk.path) else { continue };
        let free_bytes = free_by_device.entry(device).or_insert(free_bytes);
        let current_size = disk.path.metadata().map_or(0, |file| file.len());
        if let Some(remaining) = free_bytes.checked_sub(target_size.saturating_sub(current_size)) {
            *free_bytes = remaining;
        } else {
            let warning = format!(
                "a size of {} does not fit, because the disk has {} free for {}; choose a smaller size, or a share such as size = \"80%\"",
                human_bytes(target_size),
                human_bytes(free_bytes.saturating_add(current_size)),
                disk.path.display(),
            );
            warnings.push((if disk.size.is_some() { "cache" } else { "size" }, warning));
        }
    }
    warnings
}

/// Returns `(device ID, free bytes)` for the file system that holds `cache`. `None` if the cache is a block device or its file system is
/// read-only.
fn free_space(cache: &Path) -> io::Result<Option<(u64, u64)>> {
    let cache = std::path::absolute(cache)?;
    let existing_path = match cache.metadata() {
        Ok(metadata) if metadata.is_file() => cache.as_path(),
        Ok(_) => return Ok(None),
        Err(error) => cache.parent().ok_or(error)?,
    };
    let mount = statvfs(existing_path)?;
    if mount.f_flag.contains(StatVfsMountFlags::RDONLY) {
        return Ok(None);
    }
    Ok(Some((existing_path.metadata()?.dev(), mount.f_bavail.saturating_mul(mount.f_frsize))))
}
