//! Answers with the indexes that the node writes from the records of [plain files](PlainFiles).
//!
//! | state of the service | index of one package | index of many packages |
//! |---|---|---|
//! | working | the service's | the service's |
//! | failing | the stored one, or else the written one | the stored one |
//! | not contacted (`--offline`) | the written one, or else the stored one | the stored one, until an import brings a row for it |
//!
//! Which files are stored is looked up again whenever the cache changes. The documents are written again only if that or a record has
//! changed.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt as _;
use http::header::{CACHE_CONTROL, CONTENT_TYPE, ETAG, IF_NONE_MATCH};
use http::{HeaderValue, Response, StatusCode};
use percent_encoding::percent_decode_str;
use straightway_mirrors::record::{
    ArtifactRecord, Audience, RecordReason, RecordedFile, StoredRecord,
};
use straightway_mirrors::{
    ArtifactName, Checksum, ChecksumAlgorithm, IndexInputs, PlainFiles, Preset, WrittenDocument,
    WrittenIndex,
};
use tokio::task::spawn_blocking;

use super::made_pages::PageSource;
use crate::cache::response::ProxyResponse;
use crate::clock::now_ms;
use crate::logged::LoggedResult as _;
use crate::mirror::entries::fields::set_content_location;
use crate::mirror::entries::{CacheableResult, RecordReader, ResultCache, TableCache};
use crate::mirror::lookup::ResourceLookup;
use crate::mirror::responses::{local_response, to_stale_response};
use crate::reason::Reason;
use crate::request::mirrored::{MirrorStep, set_header};
use crate::route::Route;

/// The rows of 10,000 packages take about 15 MB.
const MAX_DOCUMENT_BYTES: usize = 128 << 20;
const MAX_CHECKSUM_BYTES: usize = 8 << 20;
/// How many files are looked up in the cache at a time.
const FILES_PER_LOOKUP: usize = 8192;

/// A file, by the positions of its record and of itself in that.
type FilePosition = (usize, usize);

/// What the node remembers about the indexes that it has written.
#[derive(Debug, Default)]
pub(crate) struct WrittenCaches {
    surveys: ResultCache<Survey>,
    indexes: TableCache<Option<BTreeMap<String, Answer>>, MAX_DOCUMENT_BYTES>,
    checksums: TableCache<Answer, MAX_CHECKSUM_BYTES>,
}

/// The written index of one client's request.
pub(crate) struct WrittenIndexes<'a> {
    pub(crate) lookup: &'a ResourceLookup<'a>,
    pub(crate) caches: &'a WrittenCaches,
}

/// What the cache has of the files of one index.
#[derive(Debug, Clone)]
struct Survey {
    absent_files: Arc<BTreeSet<FilePosition>>,
    replaces_stored: bool,
}

#[derive(Debug)]
enum Answer {
    Bytes { content_type: &'static str, etag: String, body: Bytes },
    File(String),
    Checksum(String, ChecksumAlgorithm),
}

impl WrittenIndexes<'_> {
    /// Returns `None` if the records have no answer. If the client `may_get_stored` documents instead, those may have precedence.
    pub(crate) async fn answer(&self, may_get_stored: bool) -> Option<ProxyResponse> {
        let request = self.lookup.client_request;
        let preset = request.preset()?;
        let kind = preset.family().plain_files()?;
        let path = &self.lookup.mirror_request.located.place.path;
        let index = kind.written_index(path)?;
        let is_offline = request.is_offline();
        if !is_offline && (may_get_stored || index.package.is_none()) {
            return None;
        }
        let mut name = ArtifactName::all(preset);
        if let Some(package) = &index.package {
            name = ArtifactName { repository: package.clone(), is_beginning: false, ..name };
        }
        let records = RecordReader::load_named(self.lookup.reader(), name).await?;
        let key = (records.result_cache_key(), &index);
        let reuse_policy = self.lookup.entries.reuse_policy(is_offline);
        let look_up = survey(&records, &index).map(Some).boxed();
        let survey = self.caches.surveys.get_or_compute(key, reuse_policy, look_up).await?;
        if may_get_stored && !survey.replaces_stored {
            return None;
        }
        let source = (request.route.key_path(), &index);
        let make = write(kind, &records, &index, &survey).boxed();
        let version = (key, &survey.absent_files, request.route.signing_key());
        let answers = self.caches.indexes.find_or_make(source, version, make).await?;
        match (*answers).as_ref()?.get(&*percent_decode_str(path).decode_utf8_lossy()) {
            Some(answer) => self.respond(&records, answer).await,
            None if is_offline && kind.is_absent_offline(path) => {
                Some(self.not_found(preset, path))
            }
            None => None,
        }
    }

    async fn respond(&self, records: &RecordReader<'_>, answer: &Answer) -> Option<ProxyResponse> {
        let request = self.lookup.client_request;
        match answer {
            Answer::Bytes { .. } => self.send_bytes(answer),
            Answer::File(path) => {
                let headers = self.lookup.range_and_conditions(&MirrorStep::Whole);
                let file = records.locate(path)?;
                let mut response =
                    records.public_file(&file, request.method.clone(), headers).await?;
                let requested_path = self.lookup.mirror_request.path();
                set_content_location(response.head.headers_mut(), requested_path, path);
                Some(self.lookup.mark_as_substitute(response))
            }
            Answer::Checksum(path, algorithm) => {
                let hash = async {
                    let file = records.locate(path)?;
                    let stored =
                        records.reader.anonymous().get_stored(&file, MirrorStep::Whole).await?;
                    let source = PageSource::stored(stored)?;
                    let (checksum, _) =
                        source.read(Checksum::new(*algorithm), Checksum::update).await?;
                    Some((Answer::from_bytes("text/plain", checksum.into_hex().into()), path.len()))
                };
                let source = (request.route.key_path(), path, algorithm);
                let checksums = &self.caches.checksums;
                let version = records.result_cache_key();
                self.send_bytes(&*checksums.find_or_make(source, version, hash.boxed()).await?)
            }
        }
    }

    fn send_bytes(&self, answer: &Answer) -> Option<ProxyResponse> {
        let Answer::Bytes { content_type, etag, body } = answer else { return None };
        let conditions = self.lookup.range_and_conditions(&MirrorStep::Whole);
        let mut response = Response::new(body.clone());
        if conditions.get(IF_NONE_MATCH).is_some_and(|known| known == etag) {
            response = Response::new(Bytes::new());
            *response.status_mut() = StatusCode::NOT_MODIFIED;
        }
        let headers = response.headers_mut();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
        // Some clients ignore `no-cache`, and would miss the next delivery.
        headers.insert(CACHE_CONTROL, HeaderValue::from_static("private, max-age=0"));
        set_header(headers, ETAG, etag.clone());
        Some(to_stale_response(self.lookup.client_request, response))
    }

    fn not_found(&self, preset: &'static dyn Preset, path: &str) -> ProxyResponse {
        let message = "the node is offline, and the index that it writes has no such document";
        let response = preset.absence(path, message);
        local_response(self.lookup.client_request, preset, response, Reason::OwnAnswer)
    }
}

/// Looks up the files that `index` may list.
async fn survey(records: &RecordReader<'_>, index: &WrittenIndex) -> Survey {
    let route = &records.reader.client_request.route;
    let mut replaces_stored = false;
    let mut absent_files = BTreeSet::new();
    let mut keys = Vec::new();
    for (record_position, record) in records.all().into_iter().enumerate() {
        for (file_position, file) in record.artifact.files.iter().enumerate() {
            let has_row = file.rows.iter().any(|row| row.index.starts_with(&index.folder));
            if !is_open(route, &record.artifact, file) || index.package.is_none() && !has_row {
                continue;
            }
            replaces_stored |= index.package.is_some() || record.reason == RecordReason::Imported;
            let position = (record_position, file_position);
            absent_files.insert(position);
            let paths = record.artifact.candidate_paths(file);
            let located = paths.iter().filter_map(|path| records.locate(path));
            keys.extend(located.map(|path| (position, path.located.target.key.clone())));
            tokio::task::coop::consume_budget().await;
        }
    }
    for batch in keys.chunks(FILES_PER_LOOKUP) {
        let urls: Vec<_> = batch.iter().map(|(_, key)| key.clone()).collect();
        for ((position, _), is_stored) in batch.iter().zip(records.source.are_stored(&urls).await) {
            if is_stored {
                absent_files.remove(position);
            }
        }
    }
    Survey { absent_files: Arc::new(absent_files), replaces_stored }
}

/// Whether the clients of `route` got `file` without a login of their own when it was kept or imported.
fn is_open(route: &Route, record: &ArtifactRecord, file: &RecordedFile) -> bool {
    // A route with credentials has files of its own, and those that it has imported before it got them.
    let reads_shared_files =
        route.key_scope().is_empty() || record.import_routes.contains(&route.key_path());
    reads_shared_files && file.readers.audience("") == Audience::All
        || file.readers.audience(&route.key_path()) != Audience::Logins
}

/// Writes the documents of `index`, and returns them with their size.
async fn write(
    kind: &'static dyn PlainFiles,
    records: &RecordReader<'_>,
    index: &WrittenIndex,
    survey: &Survey,
) -> Option<(Option<BTreeMap<String, Answer>>, usize)> {
    let route = records.reader.client_request.route.clone();
    let now_ms = now_ms();
    let changed_ms = records.source.last_change_ms().unwrap_or(now_ms).min(now_ms);
    let all_records = records.shared();
    let index = index.clone();
    let absent_files = survey.absent_files.clone();
    let write = move || {
        let root = route.root().unwrap_or_default();
        let mut listed = Vec::new();
        let shown = all_records.for_root(&root).filter(|record| route.shows(&record.artifact));
        for (record_position, record) in shown.enumerate() {
            let StoredRecord { artifact, tags, .. } = record;
            if !artifact.files.iter().any(|file| is_open(&route, artifact, file)) {
                continue;
            }
            let mut copy =
                ArtifactRecord { tags: tags.keys().cloned().collect(), ..artifact.clone() };
            let mut positions = (0..).map(|file_position| (record_position, file_position));
            copy.files.retain(|file| {
                positions.next().is_some_and(|position| !absent_files.contains(&position))
                    && is_open(&route, artifact, file)
            });
            listed.push((tags.values().map(|target| target.since_ms).max(), copy));
        }
        listed.sort_by_key(|(tagged_ms, _)| *tagged_ms);
        let listed: Vec<_> = listed.into_iter().map(|(_, record)| record).collect();
        let inputs = IndexInputs { records: &listed, changed_ms, signing_key: route.signing_key() };
        let documents = kind.write(&index, &inputs);
        let mut bytes = 0;
        let to_answer = |(path, document): (String, WrittenDocument)| {
            bytes += size_of::<Answer>() + 2 * path.len();
            let answer = match document {
                WrittenDocument::Bytes { content_type, body } => {
                    bytes += body.len();
                    Answer::from_bytes(content_type, body)
                }
                WrittenDocument::File(path) => Answer::File(path),
                WrittenDocument::Checksum(path, algorithm) => Answer::Checksum(path, algorithm),
            };
            (path, answer)
        };
        let answers = documents.map(|documents| documents.into_iter().map(to_answer).collect());
        (answers, bytes)
    };
    spawn_blocking(write).await.ok_or_log("an index cannot be written")
}

impl Answer {
    fn from_bytes(content_type: &'static str, body: Vec<u8>) -> Self {
        let mut checksum = Checksum::new(ChecksumAlgorithm::Sha256);
        checksum.update(&body);
        let etag = format!("\"{}\"", checksum.into_hex());
        Self::Bytes { content_type, etag, body: body.into_boxed_slice().into() }
    }
}

impl CacheableResult for Survey {
    fn text_bytes(&self) -> usize {
        self.absent_files.len() * size_of::<FilePosition>()
    }
}
