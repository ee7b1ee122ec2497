//! Writes an artifact's `maven-metadata.xml` and all of its checksum files from its records.
use jiff::Timestamp;
use quick_xml::escape::escape;

use super::packaging::is_standalone_pom;
use super::paths::{METADATA, coordinates, is_description, is_released, split_checksum};
use super::version::VersionKey;
use crate::checksum::ChecksumAlgorithm;
use crate::path::{file_name, parent, percent_decode};
use crate::preset::{IndexInputs, WrittenDocument, WrittenDocuments, WrittenIndex};
use crate::record::encoded_path;

/// The artifact whose documents include `path`.
pub(super) fn index_of(path: &str) -> Option<WrittenIndex> {
    let path = percent_decode(path);
    let main_file = split_checksum(&path).map(|(main_file, _)| main_file);
    let folder = if file_name(main_file.unwrap_or(&path)) == METADATA {
        parent(&path)
    } else {
        parent(parent(main_file?).strip_suffix('/')?)
    };
    let package = coordinates(folder.strip_suffix('/')?)?;
    Some(WrittenIndex { folder: encoded_path(folder), package: Some(package) })
}

pub(super) fn write(index: &WrittenIndex, inputs: &IndexInputs<'_>) -> Option<WrittenDocuments> {
    let (group, artifact) = index.package.as_deref()?.rsplit_once(':')?;
    let folder = percent_decode(&index.folder);
    let mut documents = WrittenDocuments::new();
    let mut versions = Vec::new();
    for record in inputs.records {
        for file in &record.files {
            let encoded_path = record.path_of(file);
            let path = percent_decode(&encoded_path);
            // The folders `a.b/` and `a/b/` give the same name.
            if !path.starts_with(&*folder) {
                continue;
            }
            for (algorithm, extension) in ChecksumAlgorithm::EXTENSIONS {
                let checksum = WrittenDocument::Checksum(encoded_path.clone(), algorithm);
                documents.insert(format!("{path}.{extension}"), checksum);
            }
            // A build fetches only the POM of a version that loses a conflict. A range must not choose such a version.
            if is_released(&encoded_path) && (!is_description(&path) || is_standalone_pom(file)) {
                versions.push(record.version.as_str());
            }
        }
    }
    versions.sort_by_cached_key(|version| (VersionKey::of(version), *version));
    versions.dedup();
    if let Some(xml) = metadata_xml(group, artifact, &versions, inputs.changed_ms) {
        for (algorithm, extension) in ChecksumAlgorithm::EXTENSIONS {
            let body = algorithm.hex_of(xml.as_bytes()).into_bytes();
            let checksum = WrittenDocument::Bytes { content_type: "text/plain", body };
            documents.insert(format!("{folder}{METADATA}.{extension}"), checksum);
        }
        let metadata = WrittenDocument::Bytes { content_type: "text/xml", body: xml.into_bytes() };
        documents.insert(format!("{folder}{METADATA}"), metadata);
    }
    (!documents.is_empty()).then_some(documents)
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
