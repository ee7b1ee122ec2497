//! Where an archive has its indexes.
//!
//! ```text
//!   ROOT/dists/SUITE/Release    ROOT/dists/SUITE/COMPONENT/binary-ARCHITECTURE/Packages
//!   ROOT/FOLDER/Release         ROOT/FOLDER/Packages                                        a flat repository
//! ```
//! The `Filename` of a package is relative to `ROOT`. A suite and a component may contain slashes, and `FOLDER` may be empty.
use crate::path::{file_name, parent};

pub(super) const RELEASE: &str = "Release";
pub(super) const SIGNED_RELEASE: &str = "InRelease";
pub(super) const LIST: &str = "Packages";
/// The names of a list that the node can read, in the order in which it tries them.
pub(super) const LIST_FORMS: [&str; 5] =
    ["Packages.xz", "Packages.gz", "Packages.zst", "Packages.bz2", LIST];

pub(super) fn is_release(name: &str) -> bool {
    matches!(name, SIGNED_RELEASE | RELEASE)
}

/// Whether `name` is that of a list of packages, in any compression.
pub(super) fn is_list(name: &str) -> bool {
    LIST_FORMS.contains(&name) || matches!(name, "Packages.lzma" | "Packages.lz4")
}

/// Splits a folder below `dists/` into the archive's root and the part after `dists/`.
pub(super) fn split_at_dists(folder: &str) -> Option<(&str, &str)> {
    let mut splits = folder
        .rmatch_indices("dists/")
        .map(|(start, dists)| (&folder[..start], &folder[start + dists.len()..]));
    splits.find(|(root, rest)| (root.is_empty() || root.ends_with('/')) && !rest.is_empty())
}

/// The architecture of the list in `folder`. `None` for a suite's own folder, and for a flat repository.
pub(super) fn architecture_of(folder: &str) -> Option<&str> {
    let (_, rest) = split_at_dists(folder)?;
    rest.strip_suffix('/')?.rsplit_once('/')?.1.strip_prefix("binary-")
}

/// The folder of the suite whose header is at `path`. The folder of a list may have a `Release` too, which apt does not read.
pub(super) fn suite_folder(path: &str) -> Option<&str> {
    let folder = parent(path);
    (is_release(file_name(path)) && architecture_of(folder).is_none()).then_some(folder)
}

/// The folder of the list at `path`, if that may be one which the node can read.
pub(super) fn list_folder(path: &str) -> Option<&str> {
    match path.rsplit_once("by-hash/") {
        Some((folder, _)) if folder == parent(folder) => (architecture_of(folder).is_some()
            || split_at_dists(folder).is_none())
        .then_some(folder),
        _ => LIST_FORMS.contains(&file_name(path)).then(|| parent(path)),
    }
}

/// The folders to which a `Filename` of the list in `folder` may be relative. Only a client's sources tell that of a flat repository.
pub(super) fn roots_of(folder: &str) -> Vec<&str> {
    match (architecture_of(folder), split_at_dists(folder)) {
        (Some(_), Some((root, _))) => vec![root],
        _ => std::iter::successors(Some(folder), |folder| folder.strip_suffix('/').map(parent))
            .collect(),
    }
}

/// The paths that `filename` may stand for in the list in `folder`.
pub(super) fn resolve(folder: &str, filename: &str) -> impl Iterator<Item = String> {
    let filename = without_dot_segments(filename);
    roots_of(folder).into_iter().map(move |root| format!("{root}{filename}"))
}

/// Removes the empty and `.` segments of a file's path, which flat repositories have.
pub(super) fn without_dot_segments(path: &str) -> String {
    path.split('/').filter(|segment| !matches!(*segment, "" | ".")).collect::<Vec<_>>().join("/")
}
