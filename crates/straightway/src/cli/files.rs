//! Collects local files to upload, and assigns an object key to each.
use std::collections::HashMap;
use std::fs::{self, FileType};
use std::io;
use std::path::{Path, PathBuf};

/// A local file to upload to the node.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct LocalFile {
    pub(super) path: PathBuf,
    pub(super) key: String,
    pub(super) len: u64,
}

/// A local path that is not uploaded, with the reason.
#[derive(Debug)]
pub(super) struct SkippedPath {
    pub(super) path: PathBuf,
    pub(super) why: String,
    /// Whether the skipped path is reported as an error (such as an unreadable file) instead of a warning (such as an empty folder).
    pub(super) is_failure: bool,
}

/// The local files to upload, and the paths that were skipped.
#[derive(Debug, Default)]
pub(super) struct LocalFiles {
    pub(super) found: Vec<LocalFile>,
    pub(super) skipped: Vec<SkippedPath>,
}

/// Normalizes a key prefix to folder form: `"/a/b"` becomes `"a/b/"`. An empty prefix stays empty.
pub(super) fn folder_prefix(text: &str) -> String {
    let text = text.strip_prefix('/').unwrap_or(text);
    if text.is_empty() || text.ends_with('/') { text.to_owned() } else { format!("{text}/") }
}

impl LocalFiles {
    /// Adds a file or folder from the command line. Its key is `prefix` followed by the last component of `path`. A folder is recorded as
    /// an error unless `is_recursive` (`-r`) is set.
    pub(super) fn add(&mut self, path: &Path, prefix: &str, is_recursive: bool) {
        // Follow a symbolic link that is given on the command line, even if it points to a folder.
        let file_type = match fs::metadata(path) {
            Ok(metadata) => metadata.file_type(),
            Err(error) => return self.record_failure(path, unreadable_message(&error)),
        };
        if file_type.is_dir() && !is_recursive {
            return self.record_failure(path, "is a folder; give -r to store its files".to_owned());
        }
        // `.` and `/` have no file name, so the files inside them get keys directly under the prefix.
        let name = match path.file_name().map(|name| name.to_str().ok_or(())) {
            None => String::new(),
            Some(Ok(name)) => name.to_owned(),
            Some(Err(())) => return self.record_failure(path, NOT_UTF8_MESSAGE.to_owned()),
        };
        let key = format!("{prefix}{name}");
        if file_type.is_dir() {
            self.add_folder(path, &folder_prefix(&key));
        } else {
            self.add_file(path, key, file_type);
        }
    }

    /// Recursively adds the files in `folder`, with `prefix` before their keys. A folder's files are added in name order, before its
    /// subfolders.
    pub(super) fn add_folder(&mut self, folder: &Path, prefix: &str) {
        let mut pending_folders = vec![(folder.to_path_buf(), prefix.to_owned())];
        while let Some((folder, prefix)) = pending_folders.pop() {
            let entries: io::Result<Vec<_>> = fs::read_dir(&folder).and_then(Iterator::collect);
            let mut entries = match entries {
                Ok(entries) => entries,
                Err(error) => {
                    self.record_failure(&folder, unreadable_message(&error));
                    continue;
                }
            };
            if entries.is_empty() {
                self.record_skipped(&folder, "is empty; a node stores files only");
            }
            entries.sort_by_key(fs::DirEntry::file_name);
            let mut subfolders = Vec::new();
            for entry in entries {
                let path = entry.path();
                let Some(key) = entry.file_name().to_str().map(|name| format!("{prefix}{name}"))
                else {
                    self.record_failure(&path, NOT_UTF8_MESSAGE.to_owned());
                    continue;
                };
                match entry.file_type().and_then(|file_type| resolve_file_type(&path, file_type)) {
                    Ok(ResolvedFileType::Folder) => subfolders.push((path, key + "/")),
                    // Do not follow a link to a folder, because it may point to an ancestor and cause an endless loop.
                    Ok(ResolvedFileType::LinkedFolder) => {
                        self.record_skipped(&path, "is a link to a folder and was not followed");
                    }
                    Ok(ResolvedFileType::Other(file_type)) => self.add_file(&path, key, file_type),
                    Err(error) => self.record_failure(&path, unreadable_message(&error)),
                }
            }
            pending_folders.extend(subfolders.into_iter().rev());
        }
    }

    /// Keeps only the first file for each key. Later files with that key are recorded as errors, because they would overwrite the object.
    pub(super) fn refuse_duplicates(&mut self) {
        let mut path_by_key: HashMap<String, PathBuf> = HashMap::new();
        for file in std::mem::take(&mut self.found) {
            if let Some(first_path) = path_by_key.get(&file.key) {
                let reason =
                    format!("has the key {:?}, as {} does", file.key, first_path.display());
                self.record_failure(&file.path, reason);
            } else {
                path_by_key.insert(file.key.clone(), file.path.clone());
                self.found.push(file);
            }
        }
    }

    fn add_file(&mut self, path: &Path, key: String, file_type: FileType) {
        if !file_type.is_file() {
            return self
                .record_skipped(path, "is a device, pipe or socket; store it with put FILE KEY");
        }
        match fs::metadata(path) {
            Ok(metadata) => {
                self.found.push(LocalFile { path: path.to_path_buf(), key, len: metadata.len() });
            }
            Err(error) => self.record_failure(path, unreadable_message(&error)),
        }
    }

    fn record_failure(&mut self, path: &Path, reason: String) {
        self.skipped.push(SkippedPath { path: path.to_path_buf(), why: reason, is_failure: true });
    }

    fn record_skipped(&mut self, path: &Path, reason: &str) {
        self.skipped.push(SkippedPath {
            path: path.to_path_buf(),
            why: reason.to_owned(),
            is_failure: false,
        });
    }
}

const NOT_UTF8_MESSAGE: &str =
    "has a name that is not UTF-8, as keys are; rename it, or store it with put FILE KEY";

fn unreadable_message(error: &io::Error) -> String {
    format!("cannot be read: {error}")
}

enum ResolvedFileType {
    Folder,
    LinkedFolder,
    Other(FileType),
}

/// The type of the file at `path`. A symbolic link is followed, so that its target is stored under the link's name.
fn resolve_file_type(path: &Path, file_type: FileType) -> io::Result<ResolvedFileType> {
    if !file_type.is_symlink() {
        return Ok(if file_type.is_dir() {
            ResolvedFileType::Folder
        } else {
            ResolvedFileType::Other(file_type)
        });
    }
    let file_type = fs::metadata(path)?.file_type();
    Ok(if file_type.is_dir() {
        ResolvedFileType::LinkedFolder
    } else {
        ResolvedFileType::Other(file_type)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefixes_are_folders_of_keys() {
        for (typed, prefix) in
            [("", ""), ("/", ""), ("web", "web/"), ("/web/", "web/"), ("a/b", "a/b/")]
        {
            assert_eq!(folder_prefix(typed), prefix);
        }
    }

    #[cfg(unix)]
    #[test]
    fn a_folder_yields_its_files_and_reports_skipped_paths() {
        use std::os::unix::ffi::OsStrExt;
        let dir = tempfile::tempdir().expect("a folder");
        let at = |name: &str| dir.path().join(name);
        fs::create_dir_all(at("web/b/empty")).expect("made");
        for name in ["web/a b.txt", "web/b/ü", "web/.hidden", "web/z"] {
            fs::write(at(name), name).expect("written");
        }
        fs::write(at("web").join(std::ffi::OsStr::from_bytes(b"\xff")), "").expect("written");
        for (target, link) in [("z", "web/link"), ("..", "web/up"), ("nowhere", "web/broken")] {
            std::os::unix::fs::symlink(target, at(link)).expect("linked");
        }
        let mut files = LocalFiles::default();
        files.add(&at("web"), "to/", true);
        let keys: Vec<&str> = files.found.iter().map(|file| &*file.key).collect();
        let expected =
            ["to/web/.hidden", "to/web/a b.txt", "to/web/link", "to/web/z", "to/web/b/ü"];
        assert_eq!(keys, expected);
        let skipped = |is_failure: bool| -> Vec<PathBuf> {
            let of_kind = files.skipped.iter().filter(|skipped| skipped.is_failure == is_failure);
            of_kind.map(|skipped| skipped.path.clone()).collect()
        };
        assert_eq!(skipped(false), [at("web/up"), at("web/b/empty")]);
        assert_eq!(skipped(true).len(), 2, "the broken link and the name that is not UTF-8");
        files.add(&at("web/z"), "to/web/", false);
        files.add(&at("web"), "", false);
        files.refuse_duplicates();
        assert_eq!((files.found.len(), files.skipped.len()), (5, 6));
    }
}
