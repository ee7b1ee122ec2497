//! The artifact record rules for Hugging Face repositories, and the API responses generated from those records.
use std::collections::BTreeSet;

use data_encoding::HEXLOWER;
use http::Response;
use serde_json::Value;

use super::api::{
    FileTable, HubQuery, HubRepository, HubRequest, ListEntry, ListedFile, ListingScanner,
    TableRow, has_linked_size,
};
use super::entries::add_entries;
use super::paths::{COMMIT_HEADER, is_commit, is_repository};
use super::preset::HuggingFace;
use crate::digest::{Algorithm, Digest, is_hex};
use crate::entry::fields_of;
use crate::preset::UpstreamLocation;
use crate::record::artifact::{ArtifactRecord, RecordedFile};
use crate::record::names::{encode_segment, encoded_path, is_lower_hex, is_safe_path};
use crate::record::rules::KindRules;
use crate::record::{PageRating, StoredPage};
use crate::sha256::Sha256;

/// Derives an own model's commit from the names and digests of its files, which must be sorted and have no line break in a name. Clients
/// pin commits, so the formula must never change.
pub fn own_commit<'a>(files: impl Iterator<Item = (&'a str, &'a Digest)>) -> String {
    let mut hasher = Sha256::new();
    for (name, digest) in files {
        hasher.update(format!("{}  {name}\n", digest.hex()));
    }
    HEXLOWER.encode(&hasher.finalize()[..20])
}

pub(crate) struct ModelRules;

impl KindRules for ModelRules {
    fn is_repository(&self, name: &str) -> bool {
        is_repository(name)
    }

    fn is_version(&self, version: &str) -> bool {
        is_commit(version) && is_lower_hex(version, version.len())
    }

    fn is_tag(&self, tag: &str) -> bool {
        is_safe_path(tag) && !is_commit(tag)
    }

    fn may_have(&self, _record: &ArtifactRecord, file: &RecordedFile) -> bool {
        let algorithm = file.digest.algorithm();
        self.algorithm(Some(algorithm)) == algorithm && file.path.is_none()
    }

    fn algorithm(&self, upstream_algorithm: Option<Algorithm>) -> Algorithm {
        upstream_algorithm
            .filter(|algorithm| algorithm.is_git() || *algorithm == Algorithm::Xet)
            .unwrap_or(Algorithm::Sha256)
    }

    fn path_of(&self, model: &ArtifactRecord, file: &RecordedFile) -> String {
        format!(
            "{}/resolve/{}/{}",
            model.repository,
            encode_segment(&model.version),
            encoded_path(&file.name)
        )
    }

    fn name_fields(
        &self,
        model: &ArtifactRecord,
        file: &RecordedFile,
    ) -> Option<Vec<(&'static str, String)>> {
        let mut headers = vec![
            (COMMIT_HEADER, model.version.clone()),
            ("x-linked-etag", format!("\"{}\"", file.digest.hex())),
        ];
        if has_linked_size(&file.digest) {
            headers.push(("x-linked-size", file.size.to_string()));
        }
        let entry = fields_of(file.entry.as_ref());
        let xet_hash = entry.get("xetHash").and_then(Value::as_str).filter(|hash| is_hex(hash, 64));
        headers.extend(xet_hash.map(|hash| ("x-xet-hash", hash.to_owned())));
        Some(headers)
    }

    fn describe(
        &self,
        mut model: ArtifactRecord,
        files: Vec<(String, RecordedFile)>,
        pages: &[(String, Vec<u8>)],
        earlier_records: &[ArtifactRecord],
    ) -> Vec<ArtifactRecord> {
        model.files = files.into_iter().map(|(_, file)| file).collect();
        // Ignore the hub's metadata for a model imported from a local folder. An unrelated repository on the hub may have the same name.
        if !model.is_own {
            add_entries(&mut model, pages);
        }
        for record in earlier_records {
            model.inherit_entries(record);
        }
        vec![model]
    }

    fn list_path(&self, model: &ArtifactRecord) -> Option<String> {
        Some(HubRepository::from_name(&model.repository).list_path(&model.version))
    }

    fn pointer_paths(&self, repository: &str, tag: &str) -> Vec<String> {
        let mut paths = HubRepository::from_name(repository).pointer_paths(&encode_segment(tag));
        paths.retain(|path| !path.ends_with("/refs"));
        // Leave `/revision/HEAD` out of the paths for `main`, because `HEAD` is recorded as a separate tag.
        paths.retain(|path| tag == HubRequest::HEAD || !path.ends_with("/revision/HEAD"));
        paths
    }

    fn rate_page(
        &self,
        page: &StoredPage,
        version: &str,
        _files: &[(String, RecordedFile)],
    ) -> Option<PageRating> {
        let place = UpstreamLocation::from_path(page.path_without_query(), None);
        match HubRequest::of(&HuggingFace, &place)?.question {
            // Always accept a public description, even of another commit, so that one fetched with credentials never replaces it. The model
            // can still be downloaded if this leaves it without a description.
            HubQuery::Info { .. } => {
                Some(PageRating::whole("description", page.is_anonymous || page.contains(version)))
            }
            HubQuery::Tree { .. } => {
                // The pages of the commit's standard listing do not overlap, so no file's entry combines several private responses.
                let is_standard = page.path.contains(version) && page.path.contains("expand=false");
                Some(PageRating {
                    topic: "list".to_owned(),
                    // The public listing of a gated model is unusable, because its digests are masked with asterisks.
                    describes_version: !page.contains("\"********"),
                    part: is_standard.then(|| page.path.clone()),
                })
            }
            _ => None,
        }
    }
}

/// Makes the table of a record's files and folders.
pub fn file_table(model: &ArtifactRecord) -> FileTable {
    let folders: BTreeSet<_> = model.files.iter().flat_map(RecordedFile::folders).collect();
    let folders = folders.into_iter().map(|path| TableRow {
        file: ListedFile { path: path.to_owned(), len: 0, digest: None },
        is_folder: true,
        source: 0,
    });
    let files = model.files.iter().enumerate().map(|(source, file)| TableRow {
        file: ListedFile {
            path: file.name.clone(),
            len: file.size,
            digest: Some(file.digest.clone()),
        },
        is_folder: false,
        source,
    });
    FileTable::new(files.chain(folders).collect())
}

/// Builds the hub API response to `request` from the recorded `model` and its [`file_table`], assuming that the requested revision points
/// to the model's commit. Files larger than `xet_threshold` bytes are offered over Xet, the hub's protocol for large files.
pub fn hub_response(
    model: &ArtifactRecord,
    table: &FileTable,
    request: &HubRequest,
    xet_threshold: Option<u64>,
) -> Response<String> {
    let mut search = ListingScanner::new(request, &model.version);
    search.set_description(model.description.as_ref());
    let mut rows = table.rows_for(&request.question);
    // The hub lists folders first.
    rows.sort_by_key(|row| (!row.is_folder, row.source));
    for row in rows {
        let path = &row.file.path;
        if row.is_folder {
            search.add(ListEntry::folder(path).with_recorded_fields(model.folders.get(path)));
        } else if let Some(file) = model.files.get(row.source) {
            let derived_entry =
                ListEntry::file(&model.version, &file.name, file.size, &file.digest);
            search.add(
                derived_entry
                    .with_recorded_fields(file.entry.as_ref())
                    .with_xet_above(xet_threshold),
            );
        }
    }
    search.finish()
}
