//! How conda's packages are kept, and the indexes that an offline node writes for them.
use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::paths::{INDEX_FORMS, INDEX_NAME, PackageFileName};
use super::preset::Conda;
use super::rows::{FoundRows, describes};
use crate::path::{file_name, parent, percent_decode};
use crate::preset::{
    AddRows, IndexInputs, OpenStored, PlainFiles, WrittenDocument, WrittenDocuments, WrittenIndex,
};
use crate::record::{ArtifactRecord, encoded_path};

impl PlainFiles for Conda {
    fn has_rows(&self) -> bool {
        true
    }

    fn unlisted_note(&self) -> Option<&'static str> {
        Some(
            "That does not help if the channel's base_url puts its files in another folder than its index, so install those from the lock",
        )
    }

    fn is_shared_index(&self, path: &str) -> bool {
        INDEX_FORMS.contains(&file_name(path))
    }

    fn find_rows(
        &self,
        paths: &BTreeSet<String>,
        stored: &BTreeSet<String>,
        open: &mut OpenStored<'_>,
    ) -> AddRows {
        let found = FoundRows::search(paths, stored, open);
        Box::new(move |record| found.add_to(record))
    }

    /// It also answers for the forms that are not written, because a client would prefer stored shards or patches to the written index.
    fn written_index(&self, path: &str) -> Option<WrittenIndex> {
        let path = percent_decode(path);
        let name = file_name(&path);
        let is_index = name.trim_start_matches("current_").starts_with("repodata")
            && PackageFileName::parse(name).is_none()
            && path.contains('/');
        is_index.then(|| WrittenIndex { folder: encoded_path(parent(&path)), package: None })
    }

    /// Writes a subdir without packages too, because clients refuse a channel without `noarch`.
    fn write(&self, index: &WrittenIndex, inputs: &IndexInputs<'_>) -> Option<WrittenDocuments> {
        let folder = percent_decode(&index.folder);
        let subdir_path = folder.strip_suffix('/')?;
        let is_in_channel = |record: &&ArtifactRecord| {
            percent_decode(record.index.as_deref().unwrap_or_default()) == parent(subdir_path)
        };
        let records: Vec<_> = inputs.records.iter().filter(is_in_channel).collect();
        if records.is_empty() {
            return None;
        }
        let subdir = file_name(subdir_path);
        let text = repodata(&records, subdir, &format!("{}{INDEX_NAME}", index.folder));
        // This function states the length in the frame, without which Python's `zstandard.decompress` fails.
        let packed = zstd::bulk::compress(text.as_bytes(), zstd::DEFAULT_COMPRESSION_LEVEL).ok()?;
        let document = |content_type, body| WrittenDocument::Bytes { content_type, body };
        Some(BTreeMap::from([
            (format!("{folder}{INDEX_NAME}"), document("application/json", text.into_bytes())),
            (format!("{folder}{INDEX_NAME}.zst"), document("application/zstd", packed)),
        ]))
    }
}

/// Lists the files of `subdir` that have a valid row of the index at `index_path`.
fn repodata(records: &[&ArtifactRecord], subdir: &str, index_path: &str) -> String {
    let mut tarballs = BTreeMap::new();
    let mut archives = BTreeMap::new();
    for file in records.iter().flat_map(|record| &record.files) {
        if let Some((file_subdir, name)) = file.name.split_once('/')
            && file_subdir == subdir
            && let Some(parts) = PackageFileName::parse(name)
            && let Some(row) = file.rows.iter().find(|row| row.index == index_path)
            && describes(&row.text, file)
        {
            let section = if parts.is_tarball { &mut tarballs } else { &mut archives };
            section.insert(name, row.text.as_str());
        }
    }
    format!(
        r#"{{"info":{{"subdir":{}}},"packages":{{{}}},"packages.conda":{{{}}},"removed":[],"repodata_version":1}}"#,
        Value::from(subdir),
        members(&tarballs),
        members(&archives),
    )
}

fn members(rows: &BTreeMap<&str, &str>) -> String {
    let members = rows.iter().map(|(name, row)| format!("{}:{row}", Value::from(*name)));
    members.collect::<Vec<_>>().join(",")
}
