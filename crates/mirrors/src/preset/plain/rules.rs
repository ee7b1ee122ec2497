//! [`PlainRules`]: the records of all kinds with plain files.
use std::collections::BTreeMap;

use crate::digest::Algorithm;
use crate::path::percent_decode;
use crate::preset::{Preset, UpstreamLocation};
use crate::record::names::{encode_segment, is_safe_relative_path};
use crate::record::{ArtifactRecord, KindRules, RecordedFile, encoded_path, is_safe_path};
use crate::resource::StorageForm;

/// Derives all from what the preset says about paths.
pub(crate) struct PlainRules(pub(crate) &'static dyn Preset);

impl KindRules for PlainRules {
    fn is_repository(&self, name: &str) -> bool {
        self.0.repository_named(name).is_some_and(|normalized| normalized == name)
    }

    fn is_version(&self, version: &str) -> bool {
        is_safe_path(version) && self.0.is_version(version)
    }

    fn may_have(&self, record: &ArtifactRecord, file: &RecordedFile) -> bool {
        let path = self.path_of(record, file);
        let is_this_file = |path: &str| {
            let location = UpstreamLocation::from_path(path, None);
            let resource = self.0.classify(&location.path, "");
            resource.is_some_and(|resource| resource.form == StorageForm::File)
                && self.0.subject(&location).is_some_and(|subject| {
                    subject.repository == record.repository
                        && subject.version.as_ref() == Some(&record.version)
                        && subject.file.as_ref() == Some(&file.name)
                })
        };
        file.digest.algorithm() == Algorithm::Sha256
            && is_safe_relative_path(&path)
            && !percent_decode(&path).starts_with("-/")
            && is_this_file(&path)
            && file.path.as_deref().is_none_or(is_this_file)
    }

    fn path_of(&self, record: &ArtifactRecord, file: &RecordedFile) -> String {
        format!("{}{}", record.index.as_deref().unwrap_or_default(), encoded_path(&file.name))
    }

    fn list_path(&self, _record: &ArtifactRecord) -> Option<String> {
        None
    }

    fn describe(
        &self,
        record: ArtifactRecord,
        files: Vec<(String, RecordedFile)>,
        _pages: &[(String, Vec<u8>)],
        earlier_records: &[ArtifactRecord],
    ) -> Vec<ArtifactRecord> {
        let mut by_folder = BTreeMap::new();
        for (path, mut file) in files {
            let location = UpstreamLocation::from_path(&path, None);
            let folder = folder_of(&location.path, &file.name);
            let record = by_folder.entry(folder).or_insert_with_key(|folder| ArtifactRecord {
                index: Some(folder.clone()),
                ..record.clone()
            });
            // The other site may not allow that host, so the file's own place is at the origin.
            file.path = location.host.is_some().then(|| path.clone());
            if self.may_have(record, &file)
                && record.files.iter().all(|other| other.name != file.name)
            {
                record.files.push(file);
            }
        }
        let mut records: Vec<_> = by_folder.into_values().collect();
        records.retain(|record| !record.files.is_empty());
        for record in &mut records {
            if let Some(earlier) = earlier_records.iter().find(|other| other.index == record.index)
            {
                record.inherit_entries(earlier);
            }
        }
        records
    }
}

/// Strips the segments of the file `name` from `path`, and gives the rest one spelling.
pub(crate) fn folder_of(path: &str, name: &str) -> String {
    let mut segments: Vec<_> = path.split('/').collect();
    segments.truncate(segments.len().saturating_sub(name.split('/').count()));
    segments.into_iter().map(|segment| encode_segment(&percent_decode(segment)) + "/").collect()
}
