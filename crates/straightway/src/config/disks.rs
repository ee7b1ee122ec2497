//! Parses the values of `--cache`, each of which names a cache file or block device.
use std::path::{Path, PathBuf};

use super::settings::DiskSettings;
use super::units::size;
use super::values::parse_path;

/// Separates the disks when the `cache` setting is held as a single string. It is not a comma, because paths may contain commas.
pub(super) const SEPARATOR: &str = "\n";

/// Reads lines of `FILE` or `FILE=SIZE`. Returns at least one disk.
pub(super) fn parse_disks(text: &str) -> Result<Vec<DiskSettings>, String> {
    let mut disks: Vec<DiskSettings> = Vec::new();
    for disk in text.split(SEPARATOR).filter(|line| !line.trim().is_empty()).map(parse_disk) {
        if disks.iter().any(|other| is_same_path(&other.path, &disk.path)) {
            return Err(format!("{} is named twice; name each disk once", disk.path.display()));
        }
        disks.push(disk);
    }
    if disks.is_empty() || Path::new(text).exists() {
        disks = vec![DiskSettings { path: parse_path(text), size: None }];
    }
    Ok(disks)
}

/// Parses `FILE` or `FILE=SIZE`. A path may itself contain `=`. So if `SIZE` has no unit, or if the whole line names an existing file, the
/// whole line is taken as the path.
fn parse_disk(line: &str) -> DiskSettings {
    let line_as_path = parse_path(line);
    let path_and_size = line.rsplit_once('=').filter(|(file, size_text)| {
        !file.is_empty() && size_text.contains(char::is_alphabetic) && !line_as_path.exists()
    });
    match path_and_size
        .and_then(|(file, size_text)| Some((parse_path(file), size(size_text).ok()?)))
    {
        Some((path, size)) => DiskSettings { path, size: Some(size) },
        None => DiskSettings { path: line_as_path, size: None },
    }
}

/// Returns the default data directory, which is beside the first of `disks` whose folder exists. Creating it in a missing folder would
/// make the next start create a cache file there, in place of a disk that may only be unmounted.
///
/// A member always uses the first disk, because another directory would give it another identity, or an outdated Raft log.
pub(crate) fn default_data_dir(disks: &[DiskSettings], is_member: bool) -> Option<PathBuf> {
    let disk = disks.iter().find(|disk| is_member || missing_folder(disk).is_none())?;
    Some(disk.path.with_extension("data"))
}

/// Returns the folder of `disk` if it does not exist.
pub(crate) fn missing_folder(disk: &DiskSettings) -> Option<&Path> {
    // The parent of a bare file name is empty, and stands for the working directory.
    disk.path.parent().filter(|folder| !folder.as_os_str().is_empty() && !folder.exists())
}

fn is_same_path(first: &Path, other: &Path) -> bool {
    let [first, other] = [first, other].map(|path| {
        let resolved = path.canonicalize().or_else(|_| std::path::absolute(path));
        resolved.unwrap_or_else(|_| path.to_owned())
    });
    first == other
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_line_is_a_disk_with_or_without_a_size() {
        let read = parse_disks("a,b\nc=2MiB\r\nd=1\ne=f\n").expect("disks");
        let read: Vec<_> = read.iter().map(|disk| (disk.path.to_str(), disk.size)).collect();
        let expected = [("a,b", None), ("c", Some(2 << 20)), ("d=1", None), ("e=f", None)];
        assert_eq!(read, expected.map(|(path, size)| (Some(path), size)));
        assert!(parse_disks("a\n./a=1GiB").is_err_and(|why| why.contains("twice")));
    }

    #[test]
    fn only_a_single_node_moves_its_data_directory_off_a_missing_disk() {
        let disks = parse_disks("unmounted/a\nb").expect("disks");
        assert_eq!(default_data_dir(&disks, false), Some(PathBuf::from("b.data")));
        assert_eq!(default_data_dir(&disks, true), Some(PathBuf::from("unmounted/a.data")));
    }
}
