//! Metadata lookups that the S3 listener makes on a model hub mirror.
use std::sync::Arc;

use bytes::Bytes;
use http::header::{AUTHORIZATION, CONTENT_LENGTH};
use http::{Method, Response, StatusCode};
use straightway_caching::CacheStatus;
use straightway_mirrors::{HubQuery, HubRequest, SortedFiles};

use super::document_reader::DocumentError;
use super::reader::MirrorReader;
use super::recorded::RecordReader;
use super::service::MirrorService;
use super::steps::StepSource;
use super::visit::known::GeneratedFromList;
use crate::cache::response::{CacheResult, ProxyBody, ProxyResponse};
use crate::error::ProxyError;
use crate::reason::Reason;
use crate::reason::served::ProxyCacheOutcome;
use crate::request::ProxyRequest;
use crate::request::mirrored::{MirrorStep, parse_header};

impl MirrorService {
    /// Reads a model hub's metadata document, such as a file list, into memory through the cache. Implements
    /// [`Proxy::read_document`](crate::Proxy::read_document).
    pub(crate) async fn read_document(
        self: &Arc<Self>,
        client_request: &ProxyRequest,
    ) -> Result<(Response<Bytes>, CacheResult), DocumentError> {
        let preset = client_request.preset().ok_or(ProxyError::NotStored)?;
        let list_key = self.recorded_list_key(client_request).await;
        if let Some(files) = list_key.and_then(|key| self.recorded_lists.find(key)) {
            let hit = CacheResult {
                status: CacheStatus::hit(0),
                served: ProxyCacheOutcome::Hit,
                reason: None,
            };
            return Ok((response_with(files), hit));
        }
        let mut request = client_request
            .subrequest(client_request.method.clone(), client_request.headers.clone());
        // Request a copy of the body, because this thread reads the bytes and must not access the memory-mapped cache file.
        request.client.takes_mapped = false;
        let ProxyResponse { head, body, result } =
            self.get_for_client(&Arc::new(request), preset).await?;
        let bytes = match body {
            _ if client_request.method != Method::GET || head.status() != StatusCode::OK => {
                Bytes::new()
            }
            // Skip the length limit, because a file list generated from an artifact record is a single page of any length.
            ProxyBody::Bytes(bytes) => bytes,
            body => match body.into_delivery() {
                Some(body) => {
                    let stated_len = parse_header(head.headers(), &CONTENT_LENGTH);
                    self.document_reader.read(result.served, stated_len, body).await?
                }
                None => Bytes::new(),
            },
        };
        let is_generated = result.reason == Some(Reason::OwnAnswer)
            || head.extensions().get::<GeneratedFromList>().is_some();
        let files = list_key
            .filter(|_| is_generated)
            .and_then(|key| self.recorded_lists.parse_and_insert(key, &bytes));
        Ok((files.map_or_else(|| head.map(|()| bytes), response_with), result))
    }

    /// Returns the key under which a model's file list is cached in memory. The request must be for the file list of a commit, the node
    /// must have an artifact record for that commit, and the request must have no hub credentials. Otherwise returns `None`.
    async fn recorded_list_key(self: &Arc<Self>, client_request: &ProxyRequest) -> Option<u64> {
        if client_request.method != Method::GET
            || client_request.headers.contains_key(AUTHORIZATION)
        {
            return None;
        }
        let target = client_request.original.path_and_query.as_str();
        let source = StepSource::Cache;
        let reader = MirrorReader {
            mirrors: self,
            client_request,
            host: None,
            credentials: None,
            source: &source,
        };
        let path = reader.locate(target.strip_prefix(&client_request.route.settings.path)?)?;
        let hub_request = HubRequest::of(client_request.preset()?, &path.located.place)?;
        let HubQuery::Tree { .. } = hub_request.question else { return None };
        let records = RecordReader::load_for_model(reader, &hub_request.repository).await?;
        let state = (records.result_cache_key(), client_request.route.name(), target);
        records.has_version(hub_request.commit()?).then(|| self.recorded_lists.key(state))
    }

    /// Whether the route allows the requested file, and the file's headers are cached for clients without credentials. Implements
    /// [`Proxy::is_stored_for_all`](crate::Proxy::is_stored_for_all).
    pub(crate) async fn is_stored_for_all(self: &Arc<Self>, client_request: &ProxyRequest) -> bool {
        let target = &client_request.original.path_and_query;
        let source = StepSource::Cache;
        let reader = MirrorReader {
            mirrors: self,
            client_request,
            host: None,
            credentials: None,
            source: &source,
        };
        let relative_path = target.as_str().strip_prefix(&client_request.route.settings.path);
        let Some(path) = relative_path.and_then(|relative_path| reader.locate(relative_path))
        else {
            return false;
        };
        client_request.route.refusal(target, false).is_none()
            && reader.get_stored_or_public(&path, MirrorStep::Name).await.is_some()
    }
}

fn response_with(files: SortedFiles) -> Response<Bytes> {
    let mut response = Response::default();
    response.extensions_mut().insert(files);
    response
}
