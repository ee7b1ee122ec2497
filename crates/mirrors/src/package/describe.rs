//! Finds out which kind of package an archive holds, and joins packages into a bundle.
use std::collections::BTreeMap;

use crate::bundle::{BundleContents, BundleError, LayoutWriter};
use crate::kinds::PRESETS;
use crate::preset::uploads::archive::{SeekRead, extract_tar, extract_zip, is_zip};
use crate::preset::uploads::error::{ArchiveFault, PackageError};
use crate::preset::uploads::reader::UploadReader;
use crate::preset::uploads::upload::Upload;
use crate::record::ArtifactRecord;

/// Describes a wheel, a Python source archive or an npm tarball as an own version with one file.
pub fn describe_package(
    file_name: &str,
    input: &mut dyn SeekRead,
) -> Result<ArtifactRecord, PackageError> {
    let version = describe(file_name, input).map_err(|fault| fault.of(file_name))?;
    Ok(ArtifactRecord { is_own: true, is_local: true, ..version })
}

/// Describes the `archive` of an upload as an own version, if it is what the client has stated.
pub fn describe_upload(
    upload: Upload,
    archive: &mut dyn SeekRead,
) -> Result<ArtifactRecord, PackageError> {
    let mut package = describe_package(&upload.file_name, archive)?;
    upload.check(&package, archive)?;
    if !upload.tags.is_empty() {
        package.tags = upload.tags;
    }
    Ok(package)
}

/// Returns the one file of metadata in the zip archive `input`, such as a wheel's `METADATA`. It reads only that and the directory.
pub fn read_metadata(
    reader: &dyn UploadReader,
    file_name: &str,
    input: &mut dyn SeekRead,
) -> Result<Vec<u8>, PackageError> {
    let found = extract_zip(input, &|path| reader.is_metadata(file_name, path));
    match <[_; 1]>::try_from(found.map_err(|fault| fault.of(file_name))?) {
        Ok([(_, metadata)]) => Ok(metadata),
        Err(_) => Err(ArchiveFault::NoMetadata("single file of metadata").of(file_name)),
    }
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

impl From<BundleError> for PackageError {
    fn from(error: BundleError) -> Self {
        Self::Bundle(error.into())
    }
}

/// Unpacks the archive once for all kinds. The first kind that finds its metadata describes it.
fn describe(file_name: &str, input: &mut dyn SeekRead) -> Result<ArtifactRecord, ArchiveFault> {
    let readers: Vec<_> = PRESETS.iter().filter_map(|preset| preset.family().uploads()).collect();
    let is_wanted = |path: &str| readers.iter().any(|reader| reader.is_metadata(file_name, path));
    let mut found = if is_zip(file_name) {
        extract_zip(input, &is_wanted)?
    } else {
        extract_tar(input, &mut |path| {
            // Do not unpack the gigabytes of an image only to refuse it.
            if path.trim_start_matches("./").starts_with("blobs/sha256/") {
                return Err(ArchiveFault::NoPackage);
            }
            Ok(is_wanted(path))
        })?
    };
    for reader in readers {
        let metadata = found.extract_if(.., |(path, _)| reader.is_metadata(file_name, path));
        if let Some(package) = reader.describe(file_name, &metadata.collect(), input)? {
            return Ok(package);
        }
    }
    Err(ArchiveFault::NoPackage)
}
