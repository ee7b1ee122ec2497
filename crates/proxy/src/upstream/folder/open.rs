//! Maps a request path to a file, without ever leaving the origin's folder.
use std::fs::File;
use std::io;
use std::path::{Component, Path, PathBuf};

use percent_encoding::percent_decode_str;

use super::version::FileVersion;

/// The file for a path that ends with a slash.
const INDEX_FILE: &str = "index.html";

/// A file to be sent.
#[derive(Debug)]
pub(super) struct OpenedFile {
    pub(super) file: File,
    pub(super) version: FileVersion,
    /// The file's name, for the media type.
    pub(super) name: String,
}

/// Opens the file in `folder` for the request path `path`. Returns `None` if there is no such readable file, and an error if the folder
/// cannot be read.
pub(super) fn open(folder: &Path, path: &str) -> io::Result<Option<OpenedFile>> {
    // Resolve the folder first, so that an unmounted folder causes an error instead of a 404 for every file.
    let folder = folder.canonicalize()?;
    let Some(relative_path) = to_relative_path(path) else { return Ok(None) };
    let result = folder.join(&relative_path).canonicalize().and_then(|real_path| {
        let path_in_folder =
            real_path.strip_prefix(&folder).map_err(|_| io::ErrorKind::NotFound)?;
        let file = open_below(&folder, path_in_folder)?;
        let metadata = file.metadata()?;
        if !metadata.is_file() {
            return Err(io::ErrorKind::IsADirectory.into());
        }
        Ok(OpenedFile {
            version: FileVersion::from_metadata(&metadata)?,
            file,
            name: relative_path.to_string_lossy().into_owned(),
        })
    });
    match result {
        Ok(opened) => Ok(Some(opened)),
        Err(error) if means_missing(&error) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Converts a request path into a relative file path. Returns `None` if the path is invalid or could escape the folder.
fn to_relative_path(path: &str) -> Option<PathBuf> {
    // Decode the path before splitting it at slashes, because npm requests `/@scope%2fname`.
    let path = percent_decode_str(path).decode_utf8().ok()?;
    let path = path.strip_prefix('/')?;
    let mut relative_path = PathBuf::new();
    for name in path.strip_suffix('/').unwrap_or(path).split('/').filter(|_| !path.is_empty()) {
        // Each segment must be one plain file name. This rejects `.`, `..` and anything that starts a new root.
        let mut components = Path::new(name).components();
        match (components.next(), components.next()) {
            (Some(Component::Normal(component)), None) if component == name => {
                relative_path.push(component);
            }
            _ => return None,
        }
    }
    if path.is_empty() || path.ends_with('/') {
        relative_path.push(INDEX_FILE);
    }
    Some(relative_path)
}

/// Whether an error means that there is no such file, or none that may be read.
fn means_missing(error: &io::Error) -> bool {
    use io::ErrorKind as Kind;
    let is_symlink_loop = error.raw_os_error() == Some(rustix::io::Errno::LOOP.raw_os_error());
    is_symlink_loop
        || matches!(
            error.kind(),
            Kind::NotFound
                | Kind::NotADirectory
                | Kind::IsADirectory
                | Kind::PermissionDenied
                | Kind::InvalidInput
                | Kind::InvalidFilename
        )
}

/// Opens `relative_path`, which starts at `folder` and has no symlinks. If a symlink has since been inserted into the path, the file counts
/// as missing.
fn open_below(folder: &Path, relative_path: &Path) -> io::Result<File> {
    crate::sys::open_beneath(folder, relative_path)?
        .map_or_else(|| open_checked(folder, relative_path), Ok)
}

/// The fallback for [`open_below`] on systems that cannot check a path atomically. Opens the file, and then resolves the path again to
/// detect symlinks.
fn open_checked(folder: &Path, relative_path: &Path) -> io::Result<File> {
    let path = folder.join(relative_path);
    if !path.symlink_metadata()?.is_file() {
        return Err(io::ErrorKind::IsADirectory.into());
    }
    let file = File::open(&path)?;
    if path.canonicalize()? == path { Ok(file) } else { Err(io::ErrorKind::NotFound.into()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_names_a_file_below_the_folder_or_none() {
        for (path, expected) in [
            ("/a", Some("a")),
            ("/a/b.txt", Some("a/b.txt")),
            ("/a%20b/%C3%A9", Some("a b/\u{e9}")),
            ("/100%", Some("100%")),
            ("/", Some("index.html")),
            ("/a/", Some("a/index.html")),
            ("/...", Some("...")),
            ("", None),
            ("a", None),
            ("*", None),
            ("//a", None),
            ("/a//b", None),
            ("/a//", None),
            ("/.", None),
            ("/a/../b", None),
            ("/a/%2e%2E/b", None),
            ("/..", None),
            ("/a%2Fb", Some("a/b")),
            ("/a%2F", Some("a/index.html")),
            ("/a%2F..%2Fb", None),
            ("/%2Fetc", None),
            ("/%FF", None),
        ] {
            assert_eq!(to_relative_path(path), expected.map(PathBuf::from), "{path}");
        }
    }
}
