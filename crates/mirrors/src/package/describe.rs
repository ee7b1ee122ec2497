//! Finds out which kind of package an archive holds, and joins packages into a bundle.
use std::collections::BTreeMap;

use crate::bundle::{BundleContents, LayoutWriter};
use crate::kinds::npm::upload::tarball as npm;
use crate::kinds::pypi::upload::distribution as python;
use crate::preset::uploads::archive::{SeekRead, extract_tar, extract_zip};
use crate::preset::uploads::error::{ArchiveFault, PackageError};
use crate::record::ArtifactRecord;

/// Describes a wheel, a Python source archive or an npm tarball as an own version with one file.
pub fn describe_package(
    file_name: &str,
    input: &mut dyn SeekRead,
) -> Result<ArtifactRecord, PackageError> {
    let version = describe(file_name, input).map_err(|fault| fault.of(file_name))?;
    Ok(ArtifactRecord { is_own: true, is_local: true, ..version })
}

/// Makes the metadata of a bundle from results of [`describe_package`], of which several may belong to one version.
pub fn bundle_of_packages(packages: Vec<ArtifactRecord>) -> Result<BundleContents, PackageError> {
    let mut versions = BTreeMap::new();
    for package in packages {
        let version = versions.entry(package.name()).or_insert_with(|| package.clone());
        for file in package.files {
            match version.files.iter().find(|other| other.name == file.name) {
                Some(other) if other.digest == file.digest => {}
                Some(_) => return Err(ArchiveFault::Twice.of(&file.name)),
                None => version.files.push(file),
            }
        }
    }
    let mut layout = LayoutWriter::default();
    versions.into_values().try_for_each(|version| layout.add_artifact(version))?;
    Ok(layout.finish()?)
}

fn describe(file_name: &str, input: &mut dyn SeekRead) -> Result<ArtifactRecord, ArchiveFault> {
    match file_name.rsplit('.').next() {
        Some("whl") => {
            let found = extract_zip(input, &python::is_wheel_metadata)?;
            python::describe(file_name, python::WHEEL_METADATA, &found, input)
        }
        Some("zip") => {
            let found = extract_zip(input, &python::is_source_metadata)?;
            python::describe(file_name, python::SOURCE_METADATA, &found, input)
        }
        _ => describe_tar(file_name, input),
    }
}

fn describe_tar(file_name: &str, input: &mut dyn SeekRead) -> Result<ArtifactRecord, ArchiveFault> {
    let found = extract_tar(input, &mut |path| {
        // Do not unpack the gigabytes of an image only to refuse it.
        if path.trim_start_matches("./").starts_with("blobs/sha256/") {
            return Err(ArchiveFault::NoPackage);
        }
        Ok(python::is_source_metadata(path) || npm::is_metadata(path))
    })?;
    let (python_files, npm_files): (Vec<_>, Vec<_>) =
        found.into_iter().partition(|(path, _)| python::is_source_metadata(path));
    // A project may have both files. Only npm's tools call the top folder `package`.
    if python_files.iter().any(|(path, _)| !path.starts_with("package/")) {
        python::describe(file_name, python::SOURCE_METADATA, &python_files, input)
    } else {
        npm::describe(&npm_files, input)
    }
}
