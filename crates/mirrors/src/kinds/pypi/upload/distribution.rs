//! Describes a wheel or a source archive by its file name and its core metadata.
use pep440_rs::Version;

use crate::digest::Algorithm;
use crate::kinds::pypi::metadata::fields;
use crate::kinds::pypi::names::{normalize_name, parse_archive_name};
use crate::preset::uploads::archive::{ExtractedFiles, SeekRead, digests_of};
use crate::preset::uploads::error::ArchiveFault;
use crate::record::{ArtifactRecord, RecordKind, RecordedFile};

/// Longer file names do not fit the file systems of installers.
const MAX_FILE_NAME_BYTES: usize = 255;
const MAX_REQUIRES_PYTHON_BYTES: usize = 1024;

/// Describes the archive `input`, whose files called `metadata_name` are `found`.
pub(super) fn describe(
    file_name: &str,
    metadata_name: &'static str,
    found: &ExtractedFiles,
    input: &mut dyn SeekRead,
) -> Result<ArtifactRecord, ArchiveFault> {
    let invalid = |reason| ArchiveFault::metadata(metadata_name, reason);
    let text = match &found[..] {
        [] => return Err(ArchiveFault::NoMetadata(metadata_name)),
        [(_, bytes)] => String::from_utf8_lossy(bytes),
        _ => return Err(invalid("there is more than one")),
    };
    let name = fields(&text, "Name").next().ok_or_else(|| invalid("it has no Name"))?;
    let version = fields(&text, "Version").next().ok_or_else(|| invalid("it has no Version"))?;
    let (project, named_version) = parse_file_name(file_name).ok_or(ArchiveFault::FileName)?;
    // The mirror finds a file's version in its name, so the record has that spelling.
    let mut release = ArtifactRecord::new(RecordKind::PyPi, project, named_version.to_owned());
    if normalize_name(&name).as_ref() != Some(&release.repository)
        || !is_same_version(&version, named_version)
    {
        return Err(ArchiveFault::other_package(
            &format!("pypi:{name}@{version}"),
            &release.name(),
        ));
    }
    let requires_python =
        fields(&text, "Requires-Python").next().filter(|value| value != "UNKNOWN");
    if requires_python.as_ref().is_some_and(|value| {
        value.len() > MAX_REQUIRES_PYTHON_BYTES || value.contains(char::is_control)
    }) {
        return Err(invalid("Requires-Python is no list of versions"));
    }
    let (len, [digest]) = digests_of(input, [Algorithm::Sha256])?;
    let blob = Some(digest.hex());
    let file = RecordedFile::new(file_name.to_owned(), len, digest);
    release.files.push(RecordedFile { requires_python, blob, ..file });
    Ok(release)
}

/// Whether both texts are valid, and spell the same version (PEP 440).
pub(super) fn is_same_version(one: &str, other: &str) -> bool {
    one.parse::<Version>().is_ok_and(|one| other.parse::<Version>().is_ok_and(|other| one == other))
}

/// Returns the project and the version, if installers accept `file_name`.
fn parse_file_name(file_name: &str) -> Option<(String, &str)> {
    let has_known_form = match file_name.strip_suffix(".whl") {
        Some(stem) => {
            matches!(stem.split('-').count(), 5 | 6) && !stem.split('-').any(str::is_empty)
        }
        None => [".tar.gz", ".tgz", ".zip"].iter().any(|end| file_name.ends_with(end)),
    };
    let is_plain = file_name.len() <= MAX_FILE_NAME_BYTES
        && file_name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && file_name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-+!".contains(&byte));
    parse_archive_name(file_name)
        .filter(|(_, version)| has_known_form && is_plain && version.parse::<Version>().is_ok())
}
