//! Answers for a model that was imported from a folder.
use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::HeaderValue;
use http::header::CACHE_CONTROL;
use percent_encoding::percent_decode_str;
use straightway_mirrors::record::{ArtifactRecord, StoredRecord};
use straightway_mirrors::{HubQuery, HubRequest, UpstreamLocation, raw_to_resolve_path};
use tokio::time::timeout;

use super::reader::HubReader;
use crate::cache::response::ProxyResponse;
use crate::mirror::entries::{MirrorResult, RecordReader};
use crate::mirror::kept::{MUTABLE_CACHE_CONTROL, OwnResponder, UNPUBLISHED_MESSAGE};
use crate::mirror::responses::as_client;
use crate::mirror::service_calls::{Cause, is_query, read_all};
use crate::route::spelling;
use crate::upstream::{OriginError, RequestBody};

/// Maximum length of a `paths-info` request body.
const MAX_QUERY_BYTES: usize = 1 << 20;
const ONLY_FILES_MESSAGE: &str =
    "this model was imported from a folder, so the node only lists and sends its files";
const NO_REVISION_MESSAGE: &str = "this model was imported from a folder, and has no such revision";

/// The body of a `paths-info` request, which is read only if it is awaited.
type PendingQuery = BoxFuture<'static, Result<Bytes, Cause>>;

pub(crate) fn read_query(body: RequestBody) -> PendingQuery {
    read_all(body, MAX_QUERY_BYTES)
}

/// A request about an own model.
pub(crate) struct OwnModel<'a> {
    pub(crate) own: &'a OwnResponder<'a>,
    pub(crate) reader: HubReader<'a>,
}

impl OwnModel<'_> {
    pub(crate) async fn answer(&self, body: Option<PendingQuery>) -> MirrorResult {
        let client = self.reader.client_request;
        let preset = self.own.preset;
        // Treat `raw/` paths as ordinary file requests, because an imported folder has no Git LFS pointer files.
        let file = preset
            .bound_path(&as_client(client, ""))
            .or_else(|| raw_to_resolve_path(self.own.path()));
        let path = spelling::path(file.as_deref().unwrap_or(self.own.path())).into_owned();
        let query = client.original.path_and_query.query().map(str::to_owned);
        let place = UpstreamLocation { host: None, path, query };
        let mut hub_request = HubRequest::of(preset, &place);
        if let Some(body) = body {
            if !is_query(client) {
                return Ok(self.own.respond(preset.refusal(self.own.path(), ONLY_FILES_MESSAGE)));
            }
            let body = timeout(client.route.settings.response_timeout, body).await;
            let body = body.map_err(|elapsed| OriginError::Request(elapsed.into()))?;
            let body = body.map_err(OriginError::Request)?;
            hub_request = hub_request.and_then(|hub_request| hub_request.with_body(&body));
        }
        let auth_check = HubRequest::from_auth_check(preset, self.own.path());
        let Some(request) = hub_request.as_ref().or(auth_check.as_ref()) else {
            return Ok(self.own.not_found(ONLY_FILES_MESSAGE));
        };
        let records = self.reader.records(&request.repository).await;
        match self.own.if_published(records).await? {
            None => Ok(self.hub_error("RepoNotFound", UNPUBLISHED_MESSAGE)),
            Some(_) if hub_request.is_none() => Ok(self.own.respond(HubRequest::access_granted())),
            Some(records) => self.answer_for_revision(&records, request, &place).await,
        }
    }

    async fn answer_for_revision(
        &self,
        records: &RecordReader<'_>,
        hub_request: &HubRequest,
        place: &UpstreamLocation,
    ) -> MirrorResult {
        let Some(model) = find_version(records.own_versions(), &hub_request.revision) else {
            return Ok(self.hub_error("RevisionNotFound", NO_REVISION_MESSAGE));
        };
        if let HubQuery::File(name) = &hub_request.question {
            let table = records.table(model).await.ok_or(OriginError::OwnName)?;
            let name = percent_decode_str(name).decode_utf8_lossy();
            if let Some(file) = table.files.file(&name).and_then(|row| model.files.get(row.source))
            {
                let mut response = self.own.stored_blob(&model.path_of(file), place).await?;
                if hub_request.commit().is_none() {
                    response.head.headers_mut().insert(CACHE_CONTROL, MUTABLE_CACHE_CONTROL);
                }
                return Ok(response);
            }
        }
        let answer = self.reader.answer_from_record(records, model, hub_request).await;
        Ok(self.own.respond(answer.ok_or(OriginError::OwnName)?))
    }

    fn hub_error(&self, code: &'static str, message: &str) -> ProxyResponse {
        let mut not_found = self.own.preset.absence(self.own.path(), message);
        not_found.headers_mut().insert("x-error-code", HeaderValue::from_static(code));
        self.own.respond(not_found)
    }
}

/// Finds the version for `revision`, which is a commit ID or a branch. For a branch, the most recent assignment wins.
fn find_version<'a>(
    mut records: Vec<&'a StoredRecord>,
    revision: &str,
) -> Option<&'a ArtifactRecord> {
    let revision = percent_decode_str(revision).decode_utf8_lossy();
    let since_ms = |record: &StoredRecord| record.tags.get(&*revision).map(|tag| tag.since_ms);
    records.retain(|record| record.artifact.version == revision || since_ms(record).is_some());
    records.into_iter().max_by_key(|record| since_ms(record)).map(|record| &record.artifact)
}
