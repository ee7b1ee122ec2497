//! [`ListingScanner`]: reads the pages of a list of files, and answers one request as the hub would.
use std::collections::HashMap;

use http::header::{ACCEPT_RANGES, CONTENT_LENGTH, CONTENT_TYPE, ETAG};
use http::{HeaderName, HeaderValue, Response, StatusCode};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use thiserror::Error;

use super::raw::lfs_pointer;
use super::request::{ENTRY_NOT_FOUND, ERROR_CODE_HEADER, HubQuery, HubRequest};
use super::tag::has_linked_size;
use crate::digest::{Algorithm, Digest};
use crate::document::bounded::for_each_element;
use crate::entry::{JsonFields, ServiceEntry};
use crate::path::percent_decode;

/// The name to which [`HIDE_XET`](crate::HIDE_XET) renames the `xetHash` field, so that clients ignore it.
const HIDDEN_XET_HASH_FIELD: &str = "unusedHash";
/// Maximum size in bytes of a response that is generated from a listing's pages. It is enough for 200,000 files.
const MAX_LIST_BYTES: usize = 96 << 20;

/// The reason why a commit's file listing cannot be used to answer a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum ListError {
    /// The response would be too large.
    #[error("the list of files is too long")]
    TooLong,
    /// A page of the listing is not a JSON array of file and folder entries.
    #[error("the list of files is malformed")]
    Malformed,
}

/// Answers a hub request by scanning a commit's file listing page by page. Only the entries needed for the response are retained.
#[derive(Debug)]
pub struct ListingScanner<'a> {
    request: &'a HubRequest,
    commit: &'a str,
    /// The decoded path of the file or folder that is asked for.
    path: String,
    /// The matching entries as JSON, each preceded by a comma.
    matches_json: String,
    file: Option<ListedFile>,
    has_folder: bool,
    description: JsonFields,
    /// Extra per-file fields from the `siblings` array of the repository metadata, keyed by file name.
    siblings: HashMap<String, Value>,
}

#[derive(Debug, Default, Deserialize, Serialize)]
pub(crate) struct ListEntry {
    #[serde(rename = "type")]
    kind: String,
    #[serde(default)]
    oid: String,
    #[serde(default)]
    size: u64,
    pub(crate) path: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    lfs: Option<LfsMetadata>,
    /// The file's hash in Xet, the hub's protocol for large files. Clients see it only if the file is too large for a plain download,
    /// because Python's `HfFileSystem` cannot fetch such a file without the hash.
    #[serde(rename = "xetHash", skip_serializing_if = "Option::is_none")]
    xet_hash: Option<String>,
    #[serde(flatten)]
    others: JsonFields,
}

#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
struct LfsMetadata {
    oid: String,
    size: u64,
    pointer_size: u64,
    #[serde(flatten)]
    others: JsonFields,
}

/// A file in a commit's file listing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListedFile {
    /// The file's path in the repository.
    pub path: String,
    /// The file's length in bytes.
    pub len: u64,
    /// The file's digest, or `None` if the hub hides it, as in the public listing of a gated model.
    pub digest: Option<Digest>,
}

impl ListedFile {
    /// Parses one page of a file listing, skipping folders.
    ///
    /// # Errors
    /// Fails if `page` is not a JSON array of entries.
    pub fn parse_page(page: &[u8]) -> Result<Vec<Self>, ListError> {
        ListEntry::filter_page(page, |entry| entry.is_file().then(|| entry.into()))
    }

    fn head_response(&self) -> Response<String> {
        let mut response = Response::new(String::new());
        let headers = response.headers_mut();
        if let Some(digest) = &self.digest
            && let Ok(etag) = HeaderValue::try_from(format!("\"{}\"", digest.hex()))
        {
            headers
                .extend([(ETAG, etag.clone()), (HeaderName::from_static("x-linked-etag"), etag)]);
        }
        headers.insert(CONTENT_LENGTH, self.len.into());
        if self.digest.as_ref().is_none_or(has_linked_size) {
            headers.insert("x-linked-size", self.len.into());
        }
        headers.insert(ACCEPT_RANGES, HeaderValue::from_static("bytes"));
        response
    }
}

impl From<ListEntry> for ListedFile {
    fn from(entry: ListEntry) -> Self {
        Self { digest: entry.digest(), len: entry.size, path: entry.path }
    }
}

impl<'a> ListingScanner<'a> {
    /// Maximum size in bytes of one listing page. The hub sends 1,000 entries of about 300 bytes per page.
    pub const MAX_PAGE_BYTES: usize = 4 << 20;

    /// Starts a search that answers `request`. `commit` is the commit that the request's revision resolves to.
    pub fn new(request: &'a HubRequest, commit: &'a str) -> Self {
        let path = match &request.question {
            HubQuery::File(path) => percent_decode(path).into_owned(),
            HubQuery::Tree { folder, .. } => folder.clone(),
            _ => String::new(),
        };
        Self {
            request,
            commit,
            has_folder: path.is_empty(),
            path,
            matches_json: String::new(),
            file: None,
            description: JsonFields::new(),
            siblings: HashMap::new(),
        }
    }

    /// Supplies the repository metadata that cannot be derived from the file listing. Call this before feeding the first page.
    pub fn set_description(&mut self, description: Option<&ServiceEntry>) {
        let (HubQuery::Info { .. }, Some(description)) = (&self.request.question, description)
        else {
            return;
        };
        self.description = description.fields();
        if let Some(Value::Array(siblings)) = self.description.remove("siblings") {
            let with_file_name =
                |sibling: Value| Some((sibling.get("rfilename")?.as_str()?.to_owned(), sibling));
            self.siblings = siblings.into_iter().filter_map(with_file_name).collect();
        }
    }

    /// Supplies the requested file from a table, so that no page has to be fed.
    pub fn set_file(&mut self, file: Option<ListedFile>) {
        self.file = file;
    }

    /// Scans the next page of the file listing.
    ///
    /// # Errors
    /// Fails if the page is malformed, or if the response grows too large. Do not call [`Self::finish`] after an error, because files may
    /// have been missed.
    pub fn feed(&mut self, page: &[u8]) -> Result<(), ListError> {
        let parse_result = for_each_element(page, |entry| self.process_entry(entry));
        if self.matches_json.len() > MAX_LIST_BYTES {
            return Err(ListError::TooLong);
        }
        parse_result.map_err(|_| ListError::Malformed)
    }

    /// Processes one listing entry that comes from the node's stored record of a model instead of from a listing page.
    pub(crate) fn add(&mut self, entry: ListEntry) {
        drop(self.process_entry(entry));
    }

    fn process_entry(&mut self, entry: ListEntry) -> serde_json::Result<()> {
        let entry_json = match &self.request.question {
            HubQuery::File(_) if entry.is_file() && entry.path == self.path => {
                self.file = Some(entry.into());
                return Ok(());
            }
            HubQuery::Info { with_digests } if entry.is_file() => {
                entry.to_sibling_json(self.siblings.remove(&entry.path), *with_digests)
            }
            HubQuery::Paths(paths) if paths.contains(&entry.path) => serde_json::to_string(&entry)?,
            HubQuery::Tree { is_recursive, .. } => {
                let Some(relative_path) = strip_folder(&entry.path, &self.path) else {
                    return Ok(());
                };
                self.has_folder = true;
                if !is_recursive && relative_path.contains('/') {
                    return Ok(());
                }
                serde_json::to_string(&entry)?
            }
            _ => return Ok(()),
        };
        self.matches_json.extend([",", &entry_json]);
        Ok(())
    }

    /// Builds the response after the last page has been fed. If the request is for a file that exists, the response has only the file's
    /// headers, as for `HEAD`.
    pub fn finish(self) -> Response<String> {
        let commit = json!(self.commit);
        let matches_json = self.matches_json.get(1..).unwrap_or_default();
        let mut response = match (&self.request.question, &self.file) {
            (HubQuery::File(_), Some(file)) => file.head_response(),
            (HubQuery::File(_), None) => not_found_response(),
            (HubQuery::Tree { .. }, _) if !self.has_folder => not_found_response(),
            (HubQuery::Tree { .. } | HubQuery::Paths(_), _) => {
                json_response(format!("[{matches_json}]"))
            }
            (HubQuery::Info { .. }, _) => {
                let mut fields = self.description;
                fields.entry("id").or_insert(json!(self.request.repository.name));
                fields.insert("sha".into(), commit);
                let mut unclosed_json = Value::Object(fields).to_string();
                unclosed_json.pop();
                json_response(format!(r#"{unclosed_json},"siblings":[{matches_json}]}}"#))
            }
            (HubQuery::Refs, _) => {
                let name = HubRequest::MAIN;
                let main_branch = json!({ "name": name, "ref": format!("refs/heads/{name}"), "targetCommit": commit });
                let refs = json!({ "branches": [main_branch], "tags": [], "converts": [], "pullRequests": [] });
                json_response(refs.to_string())
            }
        };
        HubRequest::set_commit(response.headers_mut(), self.commit);
        response
    }
}

impl ListEntry {
    /// Returns what `convert` makes of the entries on `page`. They are parsed one at a time, because their unknown fields are trees.
    pub(crate) fn filter_page<T>(
        page: &[u8],
        mut convert: impl FnMut(Self) -> Option<T>,
    ) -> Result<Vec<T>, ListError> {
        let mut results = Vec::new();
        let parse_result = for_each_element(page, |entry| {
            results.extend(convert(entry));
            Ok(())
        });
        parse_result.map(|()| results).map_err(|_| ListError::Malformed)
    }

    /// Creates a folder entry with an all-zero object ID. Clients do not use folder IDs.
    pub(crate) fn folder(path: &str) -> Self {
        Self { kind: "directory".into(), oid: "0".repeat(40), path: path.into(), ..Self::default() }
    }

    /// Creates the entry of a file in `commit`, deriving the Git object ID and LFS fields from `digest`.
    pub(crate) fn file(commit: &str, path: &str, size: u64, digest: &Digest) -> Self {
        let oid = digest.hex();
        let mut entry = Self {
            kind: "file".into(),
            oid: oid.clone(),
            size,
            path: path.into(),
            ..Self::default()
        };
        if digest.algorithm() == Algorithm::Sha256 {
            let (pointer, pointer_oid) = lfs_pointer(&oid, size, commit);
            entry.oid = pointer_oid;
            entry.lfs = Some(LfsMetadata {
                oid,
                size,
                pointer_size: pointer.len() as u64,
                others: JsonFields::new(),
            });
        } else if digest.algorithm() == Algorithm::Xet {
            // Only the hub knows the pointer that Git stores.
            entry.oid = "0".repeat(commit.len());
            entry.xet_hash = Some(oid);
        }
        entry
    }

    /// Returns the JSON fields of this entry that are missing or different in `derived`, the entry that the node can generate by itself.
    /// Only these fields need to be recorded. Empty if the two entries describe different content.
    pub(crate) fn fields_differing_from(&self, derived: &Self) -> JsonFields {
        if !self.has_content_of(derived) {
            return JsonFields::new();
        }
        let derived_fields = derived.fields();
        let mut fields = self.fields();
        fields.retain(|name, value| derived_fields.get(name) != Some(&*value));
        if let Some(hash) = fields.remove(HIDDEN_XET_HASH_FIELD) {
            fields.insert("xetHash".into(), hash);
        }
        fields
    }

    /// Merges in `entry`, the extra JSON fields that were recorded from the hub's listing. Ignores them if they would change the type, the
    /// path, or a file's size or digest.
    pub(crate) fn with_recorded_fields(self, entry: Option<&ServiceEntry>) -> Self {
        let Some(entry) = entry else { return self };
        let mut fields = self.fields();
        fields.extend(entry.fields());
        serde_json::from_value::<Self>(fields.into())
            .ok()
            .filter(|merged| merged.has_content_of(&self))
            .unwrap_or(self)
    }

    /// Decides whether clients see `xetHash`, which lets them download with the hub's Xet protocol. A file larger than
    /// `size_threshold` bytes gets the hub's hash, or its own SHA-256 if the hub gave none. Any other file's hash is moved to a field that
    /// clients ignore. If `size_threshold` is `None`, no file gets `xetHash`.
    pub(crate) fn with_xet_above(mut self, size_threshold: Option<u64>) -> Self {
        let hub_hash = self.xet_hash.take();
        if size_threshold.is_some_and(|size_threshold| self.size > size_threshold) {
            self.xet_hash = hub_hash.or_else(|| Some(self.lfs.as_ref()?.oid.clone()));
        } else if let Some(hash) = hub_hash {
            self.others.insert(HIDDEN_XET_HASH_FIELD.into(), hash.into());
        }
        self
    }

    fn fields(&self) -> JsonFields {
        match serde_json::to_value(self) {
            Ok(Value::Object(fields)) => fields,
            _ => JsonFields::new(),
        }
    }

    fn has_content_of(&self, other: &Self) -> bool {
        (&self.kind, &self.path) == (&other.kind, &other.path)
            && (!self.is_file() || (self.size, self.digest()) == (other.size, other.digest()))
    }

    fn digest(&self) -> Option<Digest> {
        let hidden_hash = || self.others.get(HIDDEN_XET_HASH_FIELD)?.as_str();
        match (&self.lfs, self.xet_hash.as_deref().or_else(hidden_hash)) {
            (Some(lfs), _) => Digest::from_hex(Algorithm::Sha256, &lfs.oid),
            (None, Some(hash)) => Digest::from_hex(Algorithm::Xet, hash),
            (None, None) => Digest::from_git_id(&self.oid),
        }
    }

    pub(super) fn is_file(&self) -> bool {
        self.kind == "file"
    }

    /// Formats this file as an element of `siblings`, the file list in the repository metadata. `hub_sibling` is the hub's own element for
    /// the file, if known. `with_digests` adds the file's size and digests.
    fn to_sibling_json(&self, hub_sibling: Option<Value>, with_digests: bool) -> String {
        let mut sibling = hub_sibling.unwrap_or_else(|| json!({ "rfilename": self.path }));
        if with_digests {
            sibling["size"] = json!(self.size);
            sibling["blobId"] = json!(self.oid);
            if let Some(LfsMetadata { oid, size, pointer_size, .. }) = &self.lfs {
                sibling["lfs"] =
                    json!({ "sha256": oid, "size": size, "pointerSize": pointer_size });
            }
        }
        sibling.to_string()
    }
}

/// Returns a path relative to the given folder, or `None` if the path is outside the folder.
fn strip_folder<'a>(path: &'a str, folder: &str) -> Option<&'a str> {
    if folder.is_empty() { Some(path) } else { path.strip_prefix(folder)?.strip_prefix('/') }
}

fn json_response(json: String) -> Response<String> {
    let mut response = Response::new(json);
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}

fn not_found_response() -> Response<String> {
    let mut response = json_response(r#"{"error":"Entry not found"}"#.to_owned());
    *response.status_mut() = StatusCode::NOT_FOUND;
    response.headers_mut().insert(ERROR_CODE_HEADER, HeaderValue::from_static(ENTRY_NOT_FOUND));
    response.headers_mut().insert("x-error-message", HeaderValue::from_static("Entry not found"));
    response
}
