//! Builds a bundle from wheels, source archives and npm tarballs. It does blocking I/O.
use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};

use straightway_mirrors::bundle::MAX_BUNDLE_FILES;
use straightway_mirrors::package::{
    SIGNATURE_BYTES, bundle_of_packages, describe_package, has_package_ending, is_package_file,
};

use super::scan::{ScanReport, name_of};
use super::source::{BundleSource, SourceError, read_error_for, read_up_to};

/// The endings of the signatures and checksums that build tools leave beside an archive.
const COMPANION_ENDINGS: [&str; 7] =
    [".asc", ".sig", ".attestation", ".sigstore", ".sigstore.json", ".metadata", ".sha256"];

/// Whether `path` is meant as a package. A pipe never is, because a package is read more than once.
pub(super) fn is_package(path: &Path) -> Result<bool, SourceError> {
    if path.as_os_str() == "-" || !path.metadata().map_err(read_error_for(path))?.is_file() {
        return Ok(false);
    }
    let signature = File::open(path).and_then(|mut file| read_up_to(&mut file, SIGNATURE_BYTES));
    Ok(is_package_file(name_of(path), &signature.map_err(read_error_for(path))?))
}

/// Returns the files of a folder that has packages and nothing else, as `FOLDER/*` would. A model may come with a wheel, too.
pub(super) fn list_folder(folder: &Path) -> Option<Vec<PathBuf>> {
    let mut paths = Vec::new();
    for entry in folder.read_dir().ok()? {
        let path = entry.ok()?.path();
        let name = name_of(&path);
        if paths.len() == MAX_BUNDLE_FILES || !has_package_ending(name) && !is_companion(name) {
            return None;
        }
        if !name.starts_with('.') {
            paths.push(path);
        }
    }
    paths.sort();
    paths.iter().any(|path| has_package_ending(name_of(path))).then_some(paths)
}

/// Opens all of `paths` as one bundle. Hidden files and companions, which `dist/*` may match, are left out with a warning.
pub(super) fn open(paths: &[PathBuf]) -> Result<(BundleSource, ScanReport), SourceError> {
    let mut report = ScanReport::default();
    let mut packages = Vec::new();
    let mut blob_paths = BTreeMap::new();
    for path in paths {
        let name = name_of(path);
        if is_package(path)? {
            let mut file = File::open(path).map_err(read_error_for(path))?;
            let package = describe_package(name, &mut file)?;
            let blobs = package.files.iter().filter_map(|file| file.blob.clone());
            blob_paths.extend(blobs.map(|hex| (hex, path.clone())));
            packages.push(package);
        } else if is_companion(name) {
            report.warnings.push(format!("{} is no package, and is left out", path.display()));
        } else {
            return Err(SourceError::NoPackage(path.clone()));
        }
    }
    if let (None, Some(path)) = (packages.first(), paths.first()) {
        return Err(SourceError::NoPackage(path.clone()));
    }
    Ok((BundleSource::Folder(bundle_of_packages(packages)?, blob_paths, BTreeMap::new()), report))
}

fn is_companion(name: &str) -> bool {
    name.starts_with('.') || COMPANION_ENDINGS.iter().any(|end| name.ends_with(end))
}
