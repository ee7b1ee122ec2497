//! Writes an artifact's `maven-metadata.xml` and all of its checksum files from its records.
use jiff::Timestamp;
use quick_xml::escape::escape;

use super::packaging::is_standalone_pom;
use super::paths::{METADATA, coordinates, is_description, is_released, split_checksum};
use super::version::VersionKey;
use crate::checksum::ChecksumAlgorithm;
use crate::path::{file_name, parent, percent_decode};
use crate::preset::{IndexInputs, WrittenDocument, WrittenDocuments, WrittenIndex};
use crate::record::{ArtifactRecord, encoded_path};

/// Each file forms an index with its checksums, so that the stored checksums of a file without a record stay served.
pub(super) fn index_of(path: &str) -> Option<WrittenIndex> {
    let path = percent_decode(path);
    let checked_file = split_checksum(&path).map(|(main_file, _)| main_file);
    let main_file = checked_file.unwrap_or(&path);
    let folder = if file_name(main_file) == METADATA {
        parent(main_file)
    } else {
        parent(parent(checked_file?).strip_suffix('/')?)
    };
    let package = coordinates(folder.strip_suffix('/')?)?;
    Some(WrittenIndex { folder: encoded_path(main_file), package: Some(package) })
}

pub(super) fn write(index: &WrittenIndex, inputs: &IndexInputs<'_>) -> Option<WrittenDocuments> {
    let path = percent_decode(&index.folder);
    if file_name(&path) != METADATA {
        let mut recorded_paths = inputs
            .records
            .iter()
            .flat_map(|record| record.files.iter().map(|file| record.path_of(file)));
        let file_path = recorded_paths.find(|other| percent_decode(other) == path)?;
        return Some(checksum_files(&path, |algorithm| {
            WrittenDocument::Checksum(file_path.clone(), algorithm)
        }));
    }
    let (group, artifact) = index.package.as_deref()?.rsplit_once(':')?;
    let listed_records = inputs.records.iter().filter(|record| is_listed(record, parent(&path)));
    let mut versions: Vec<_> = listed_records.map(|record| record.version.as_str()).collect();
    versions.sort_by_cached_key(|version| (VersionKey::of(version), *version));
    versions.dedup();
    let body = metadata_xml(group, artifact, &versions, inputs.changed_ms)?.into_bytes();
    let mut documents = checksum_files(&path, |algorithm| WrittenDocument::Bytes {
        content_type: "text/plain",
        body: algorithm.hex_of(&body).into_bytes(),
    });
    documents.insert(path.into_owned(), WrittenDocument::Bytes { content_type: "text/xml", body });
    Some(documents)
}

fn checksum_files(
    path: &str,
    document_of: impl Fn(ChecksumAlgorithm) -> WrittenDocument,
) -> WrittenDocuments {
    let files = ChecksumAlgorithm::EXTENSIONS
        .map(|(algorithm, extension)| (format!("{path}.{extension}"), document_of(algorithm)));
    files.into()
}

/// Whether a range may choose this version of the artifact in `folder`. A build fetches only the POM of a version that loses a conflict.
fn is_listed(record: &ArtifactRecord, folder: &str) -> bool {
    record.files.iter().any(|file| {
        let path = record.path_of(file);
        // The folders `a.b/` and `a/b/` give the same name.
        percent_decode(&path).starts_with(folder)
            && is_released(&path)
            && (!is_description(&path) || is_standalone_pom(file))
    })
}

/// Lists `versions`, which are in ascending order. Returns `None` if there are none.
fn metadata_xml(group: &str, artifact: &str, versions: &[&str], changed_ms: u64) -> Option<String> {
    let highest = escape(*versions.last()?);
    let group = escape(group);
    let artifact = escape(artifact);
    let lines: Vec<_> = versions
        .iter()
        .map(|version| format!("      <version>{}</version>", escape(*version)))
        .collect();
    let lines = lines.join("\n");
    let time = i64::try_from(changed_ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok());
    let time = time.unwrap_or_default().strftime("%Y%m%d%H%M%S");
    Some(format!(
        r#"<?xml version="1.0" encoding="UTF-8"?>
<metadata>
  <groupId>{group}</groupId>
  <artifactId>{artifact}</artifactId>
  <versioning>
    <latest>{highest}</latest>
    <release>{highest}</release>
    <versions>
{lines}
    </versions>
    <lastUpdated>{time}</lastUpdated>
  </versioning>
</metadata>
"#
    ))
}
