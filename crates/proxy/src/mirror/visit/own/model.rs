//! Answers for a model that was imported from a folder.
use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::HeaderValue;
use http::header::CACHE_CONTROL;
use percent_encoding::percent_decode_str;
use straightway_mirrors::record::{ArtifactRecord, StoredRecord};
use straightway_mirrors::{HubQuery, HubRequest, UpstreamLocation, raw_to_resolve_path};
use tokio::time::timeout;

use super::{MUTABLE_CACHE_CONTROL, OwnVisit, UNPUBLISHED_MESSAGE, own_versions};
use crate::cache::response::ProxyResponse;
use crate::mirror::lfs::{Cause, read_all};
use crate::mirror::query::is_query;
use crate::mirror::recorded::RecordReader;
use crate::mirror::response::as_client;
use crate::mirror::steps::MirrorResult;
use crate::route::spelling;
use crate::upstream::{OriginError, RequestBody};

/// Maximum length of a `paths-info` request body.
const MAX_QUERY_BYTES: usize = 1 << 20;
const ONLY_FILES_MESSAGE: &str =
    "this model was imported from a folder, so the node only lists and sends its files";
const NO_REVISION_MESSAGE: &str = "this model was imported from a folder, and has no such revision";

/// The body of a `paths-info` request, which is read only if it is awaited.
type PendingQuery = BoxFuture<'static, Result<Bytes, Cause>>;

pub(super) fn read_query(body: RequestBody) -> PendingQuery {
    read_all(body, MAX_QUERY_BYTES)
}

impl OwnVisit<'_> {
    pub(super) async fn answer_model(&self, body: Option<PendingQuery>) -> MirrorResult {
        let client = self.reader.client_request;
        let preset = self.preset;
        // Treat `raw/` paths as ordinary file requests, because an imported folder has no Git LFS pointer files.
        let file =
            preset.bound_path(&as_client(client, "")).or_else(|| raw_to_resolve_path(self.path()));
        let path = spelling::path(file.as_deref().unwrap_or(self.path())).into_owned();
        let query = client.original.path_and_query.query().map(str::to_owned);
        let place = UpstreamLocation { host: None, path, query };
        let mut hub_request = HubRequest::of(preset, &place);
        if let Some(body) = body {
            if !is_query(client) {
                return Ok(self.respond(preset.refusal(self.path(), ONLY_FILES_MESSAGE)));
            }
            let body = timeout(client.route.settings.response_timeout, body).await;
            let body = body.map_err(|elapsed| OriginError::Request(elapsed.into()))?;
            let body = body.map_err(OriginError::Request)?;
            hub_request = hub_request.and_then(|hub_request| hub_request.with_body(&body));
        }
        let auth_check = HubRequest::from_auth_check(preset, self.path());
        let Some(request) = hub_request.as_ref().or(auth_check.as_ref()) else {
            return Ok(self.not_found(ONLY_FILES_MESSAGE));
        };
        let records = RecordReader::load_for_model(self.reader, &request.repository).await;
        match self.if_published(records).await? {
            None => Ok(self.hub_error("RepoNotFound", UNPUBLISHED_MESSAGE)),
            Some(_) if hub_request.is_none() => Ok(self.respond(HubRequest::access_granted())),
            Some(records) => self.answer_from_records(&records, request, &place).await,
        }
    }

    async fn answer_from_records(
        &self,
        records: &RecordReader<'_>,
        hub_request: &HubRequest,
        place: &UpstreamLocation,
    ) -> MirrorResult {
        let Some(model) = find_version(own_versions(records), &hub_request.revision) else {
            return Ok(self.hub_error("RevisionNotFound", NO_REVISION_MESSAGE));
        };
        let table = records.table(model).await.ok_or(OriginError::OwnName)?;
        if let HubQuery::File(name) = &hub_request.question {
            let name = percent_decode_str(name).decode_utf8_lossy();
            if let Some(file) = table.files.file(&name).and_then(|row| model.files.get(row.source))
            {
                let mut response = self.stored_blob(&model.path_of(file), place).await?;
                if hub_request.commit().is_none() {
                    response.head.headers_mut().insert(CACHE_CONTROL, MUTABLE_CACHE_CONTROL);
                }
                return Ok(response);
            }
        }
        // Check that this route can read the model's files. Routes to the same service share their records, but may not share the files.
        records.version(&model.version).await.ok_or(OriginError::OwnName)?;
        Ok(self.respond(self.reader.answer_from_record(model, &table.files, hub_request)))
    }

    fn hub_error(&self, code: &'static str, message: &str) -> ProxyResponse {
        let mut not_found = self.preset.absence(self.path(), message);
        not_found.headers_mut().insert("x-error-code", HeaderValue::from_static(code));
        self.respond(not_found)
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
