//! Reads what `sha256sum` and similar tools print for a local repository. Maven's trusted checksums have the same format.
use std::collections::{BTreeMap, BTreeSet};

use super::{Coordinates, FileHashes, hash_from_hex};
use crate::kinds::maven::paths::{is_snapshot, split_checksum};
use crate::path::parent;
use crate::preset::locks::hash::add_hash;
use crate::preset::locks::machine::TargetMachine;
use crate::preset::locks::package::{ParsedLockFile, check_count};
use crate::preset::locks::reader::LockReader;
use crate::preset::locks::text::content_lines;

const ADVICE: &str = "build with an empty local repository, and run `find . -type f -exec sha256sum {} +` in its root, such as ~/.m2/repository";
/// How the names of Maven's notes and unfinished downloads end.
const WORK_FILE_ENDINGS: [&str; 5] = [".lastUpdated", ".part", ".lock", ".tmp", "-in-progress"];
/// Marks the folder of an artifact of which `mvn install` has added a version.
const INSTALL_MARK: &str = "/maven-metadata-local.xml";
/// Maven writes this file into the folder of each version that it downloads.
const DOWNLOAD_MARK: &str = "/_remote.repositories";
/// A shorter word before a path is no hash, not even a damaged one.
const MIN_HASH_CHARS: usize = 24;

pub(super) const READER: LockReader = LockReader {
    name: "the checksums of a local Maven repository",
    has_marks: Some(has_sums),
    read: |file| file.parse_with(read),
};

/// What the list has of one version.
#[derive(Default)]
struct ListedVersion {
    files: FileHashes,
    /// Maven stores a checksum file beside a download, but not beside a file that it installs.
    has_checksum_file: bool,
}

fn has_sums(text: &str) -> bool {
    let mut sums = content_lines(text).filter_map(split_line);
    sums.any(|(hex, path)| path.contains('.') && hash_from_hex(hex).is_some())
}

fn read(text: &str, machines: &[TargetMachine]) -> Result<ParsedLockFile, String> {
    let mut versions = BTreeMap::<_, ListedVersion>::new();
    let mut installed_names = BTreeSet::new();
    let mut marked_folders = BTreeSet::new();
    for (line_number, line) in (1_usize..).zip(text.lines()) {
        let Some((hex, path)) = split_line(line.trim()) else { continue };
        // On Windows, `sha256sum` doubles the backslashes of a path.
        let path = path.replace("\\\\", "/").replace('\\', "/");
        let path = path.trim_start_matches("./");
        if let Some(folder) = path.strip_suffix(INSTALL_MARK) {
            installed_names.insert(folder.replace('/', "."));
        }
        marked_folders.extend(path.strip_suffix(DOWNLOAD_MARK).map(|it| it.replace('/', ".")));
        let Some((coordinates, name)) = split_path(path) else { continue };
        if !is_from_root(path) {
            let folder = parent(path).escape_debug().to_string();
            return Err(format!(
                "line {line_number}: `{folder:.200}` is not GROUP/ARTIFACT/VERSION/, so the list was made in another folder; {ADVICE}"
            ));
        }
        let version = versions.entry(coordinates).or_default();
        if split_checksum(name).is_some() {
            version.has_checksum_file = true;
        } else {
            let hash = hash_from_hex(hex).ok_or_else(|| {
                format!("line {line_number}: the hash is malformed; make the list again")
            })?;
            if !add_hash(version.files.entry(name.to_owned()).or_default(), hash) {
                return Err(format!(
                    "line {line_number}: an earlier line has another hash for this file; make the list again"
                ));
            }
        }
        check_count(versions.len())?;
    }
    versions.retain(|_, version| !version.files.is_empty());
    if versions.is_empty() {
        return Err(format!("it has checksums, but none of a Maven artifact; {ADVICE}"));
    }
    let mut lock = ParsedLockFile::default();
    for (coordinates, version) in versions {
        let name = format!("{}.{}", coordinates.group, coordinates.artifact);
        let is_unmarked = !marked_folders.is_empty()
            && !marked_folders.contains(&format!("{name}.{}", coordinates.version))
            && !is_snapshot(&coordinates.version);
        if installed_names.contains(&name) && !version.has_checksum_file {
            lock.warn_skipped(&coordinates.label(), "`mvn install`")?;
        } else if is_unmarked && !version.has_checksum_file {
            lock.warn_skipped(&coordinates.label(), "a plugin, and not from a repository")?;
        } else {
            coordinates.add_to(&mut lock, version.files, machines, false)?;
        }
    }
    Ok(lock)
}

/// Splits `HASH  PATH`, `HASH *PATH` or `ALGORITHM (PATH) = HASH` into the hash and the path.
fn split_line(line: &str) -> Option<(&str, &str)> {
    let line = line.strip_prefix('\\').unwrap_or(line);
    let (hex, path) = if line.starts_with("SHA") || line.starts_with("MD5") {
        let (path, rest) = line.split_once('(')?.1.rsplit_once(')')?;
        (rest.trim_start_matches([' ', '=']), path)
    } else {
        let (hex, rest) = line.split_once([' ', '\t'])?;
        (hex, rest.trim_start_matches([' ', '\t', '*']))
    };
    let is_hash =
        hex.len() >= MIN_HASH_CHARS && hex.bytes().all(|byte| byte.is_ascii_alphanumeric());
    is_hash.then_some((hex, path))
}

/// Splits `GROUP/ARTIFACT/VERSION/ARTIFACT-VERSION…` into the version and the file's name. Returns `None` for Maven's own files.
fn split_path(path: &str) -> Option<(Coordinates, &str)> {
    let mut segments = path.rsplitn(4, '/');
    let name = segments.next()?;
    let version = segments.next()?;
    let artifact = segments.next()?;
    let group = segments.next().unwrap_or_default();
    // The files of a snapshot may have a time in place of that word.
    let stem = format!("{artifact}-{}", version.trim_end_matches("SNAPSHOT"));
    if !name.starts_with(&stem)
        || WORK_FILE_ENDINGS.iter().any(|ending| name.ends_with(ending))
        || group.starts_with(".checksums/")
        || group.starts_with(".cache/")
    {
        return None;
    }
    let group = group.replace('/', ".");
    Some((Coordinates { group, artifact: artifact.to_owned(), version: version.to_owned() }, name))
}

/// Whether the `path` of an artifact's file may begin at the root of a repository. The folders of a group have no dots.
fn is_from_root(path: &str) -> bool {
    let is_group_folder = |folder: &str| !folder.is_empty() && !folder.contains(['.', ':']);
    path.rsplitn(4, '/').nth(3).is_some_and(|group| group.split('/').all(is_group_folder))
        && !path.starts_with("repository/")
}
