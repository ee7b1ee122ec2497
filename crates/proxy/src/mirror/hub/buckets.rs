//! Metadata lookups that the S3 listener makes on a model hub mirror.
use std::sync::Arc;

use bytes::Bytes;
use http::header::{ACCEPT, ACCEPT_ENCODING, CONTENT_LENGTH};
use http::{HeaderValue, Method, Response, StatusCode};
use straightway_mirrors::record::encoded_path;
use straightway_mirrors::{HubQuery, HubRepository, HubRequest, ListingScanner};

use super::document_reader::{DocumentError, DocumentReader, MAX_DESCRIPTION_BYTES};
use super::fallbacks::NameKeys;
use super::page_spans::PageSpanCache;
use super::reader::{Hub, HubReader};
use crate::cache::response::{CacheResult, ProxyBody, ProxyResponse};
use crate::error::ProxyError;
use crate::mirror::entries::{
    ACCEPT_TABLE, MirrorEntries, MirrorReader, NodePath, RecordTable, StepSource,
};
use crate::mirror::server_handle::{ServerHandle, Stage};
use crate::request::ProxyRequest;
use crate::request::mirrored::parse_header;
use crate::route::spelling;

/// Rules out most unstored files of a commit without reading the disk, because a node may have only a few files of a huge dataset.
#[derive(Debug)]
pub struct StoredFileFilter {
    entries: Arc<MirrorEntries>,
    record: Option<Arc<RecordTable>>,
    names: NameKeys,
    revisions: Vec<String>,
    /// The beginning of the keys of the commit's files, with the repository spelled as in the record.
    commit_prefix: String,
}

impl StoredFileFilter {
    /// Whether the operator has excluded the file from the commit's record.
    pub fn is_omitted(&self, path: &str) -> bool {
        self.record.as_ref().is_some_and(|record| record.is_omitted(path))
    }

    /// Whether the file is kept as a part of this commit, even if it is lost.
    pub fn is_kept(&self, path: &str) -> bool {
        let key = format!("{}{}", self.commit_prefix, spelling::path(&encoded_path(path)));
        !self.is_omitted(path) && self.entries.store.is_kept_anywhere(&key)
    }

    /// Whether the file is worth a call of [`Proxy::can_serve`](crate::Proxy::can_serve).
    pub fn may_be_stored(&self, path: &str) -> bool {
        // A member does not know the keys of the others, and a record may spell the repository in another case.
        if self.entries.members().is_some() || self.record.is_some() && !self.is_omitted(path) {
            return true;
        }
        let NameKeys { prefix, suffixes } = &self.names;
        let has_name = |file: &str| {
            self.revisions.iter().any(|revision| {
                suffixes.iter().any(|suffix| {
                    self.entries.store.may_contain(&format!("{prefix}{revision}/{file}{suffix}"))
                })
            })
        };
        // Earlier releases stored a file under the client's spelling.
        let requested = encoded_path(path);
        let normalized = spelling::path(&requested);
        has_name(&normalized) || normalized != requested && has_name(&requested)
    }
}

/// Reads a hub's documents and files for S3 clients.
#[derive(Debug)]
pub(crate) struct BucketReader {
    entries: Arc<MirrorEntries>,
    hub: Arc<Hub>,
    server: ServerHandle,
    document_reader: DocumentReader,
    pub(crate) page_spans: PageSpanCache,
}

impl BucketReader {
    pub(crate) fn new(entries: Arc<MirrorEntries>, hub: Arc<Hub>, server: ServerHandle) -> Self {
        Self {
            entries,
            hub,
            server,
            document_reader: DocumentReader::new(),
            page_spans: PageSpanCache::default(),
        }
    }

    /// Reads a model hub's metadata document, such as a file list, into memory through the cache. Implements
    /// [`Proxy::read_document`](crate::Proxy::read_document).
    pub(crate) async fn read_document(
        &self,
        client_request: &ProxyRequest,
    ) -> Result<(Response<Bytes>, CacheResult), DocumentError> {
        let preset = client_request.preset().ok_or(ProxyError::NotStored)?;
        let mut request = client_request
            .subrequest(client_request.method.clone(), client_request.headers.clone());
        let question =
            hub_request(self.bucket_reader(client_request)).map(|request| request.question);
        let is_list = matches!(question, Some(HubQuery::Tree { .. }));
        if is_list {
            request.headers.insert(ACCEPT, HeaderValue::from_static(ACCEPT_TABLE));
        }
        let max_bytes = match question {
            Some(HubQuery::Info { .. }) => MAX_DESCRIPTION_BYTES,
            _ => ListingScanner::MAX_PAGE_BYTES,
        };
        // Request a copy of the body, because this thread reads the bytes and must not access the memory-mapped cache file.
        request.client.takes_mapped = false;
        request.headers.remove(ACCEPT_ENCODING);
        let ProxyResponse { head, body, result } =
            self.server.serve_from(Stage::Client, &Arc::new(request), preset).await?;
        // In a bucket, a folder that does not exist is empty. The root must exist, and so must a later page, which is no `Tree`.
        let is_subfolder =
            matches!(&question, Some(HubQuery::Tree { folder, .. }) if !folder.is_empty());
        if is_subfolder && HubRequest::is_absent(head.status(), head.headers()) {
            return Ok((Response::new(Bytes::from_static(b"[]")), result));
        }
        let bytes = match body {
            _ if client_request.method != Method::GET || head.status() != StatusCode::OK => {
                Bytes::new()
            }
            // Skip the length limit, because a generated document is in memory already.
            ProxyBody::Bytes(bytes) => bytes,
            body => match body.into_delivery() {
                Some(body) => {
                    let stated_len = parse_header(head.headers(), &CONTENT_LENGTH);
                    self.document_reader.read(result.served, max_bytes, stated_len, body).await?
                }
                None => Bytes::new(),
            },
        };
        Ok((head.map(|()| bytes), result))
    }

    /// Implements [`Proxy::stored_file_filter`](crate::Proxy::stored_file_filter).
    pub(crate) async fn stored_file_filter(
        &self,
        client_request: &ProxyRequest,
    ) -> Option<StoredFileFilter> {
        let reader = self.bucket_reader(client_request);
        let HubRequest { repository, revision, .. } = hub_request(reader)?;
        let mut record = None;
        let mut recorded_name = repository.clone();
        if let Some(records) = reader.records(&repository).await
            && let Some(version) = records.version(&revision).await
        {
            record = records.table(&version.artifact).await;
            recorded_name = HubRepository::from_name(&version.artifact.repository);
        }
        let names = NameKeys::new(reader, &repository)?;
        let revisions = names.revisions(&self.entries.store, Some(&revision)).await;
        let commit_prefix = format!("{}{revision}/", NameKeys::new(reader, &recorded_name)?.prefix);
        Some(StoredFileFilter {
            entries: self.entries.clone(),
            record,
            names,
            revisions,
            commit_prefix,
        })
    }

    /// S3 clients have no login at the hub, so their reader is anonymous.
    pub(crate) fn bucket_reader<'a>(&'a self, client_request: &'a ProxyRequest) -> HubReader<'a> {
        self.hub.reader(MirrorReader::at_origin(
            &self.entries,
            client_request,
            None,
            &StepSource::Cache,
        ))
    }
}

pub(crate) fn requested_path(reader: HubReader<'_>) -> Option<NodePath> {
    let request = reader.client_request;
    reader.locate(request.original.path_and_query.as_str().strip_prefix(request.route_path())?)
}

fn hub_request(reader: HubReader<'_>) -> Option<HubRequest> {
    HubRequest::of(reader.client_request.preset()?, &requested_path(reader)?.located.place)
}
