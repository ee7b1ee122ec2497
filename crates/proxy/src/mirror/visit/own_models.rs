//! Serves models that were imported from a local folder.
//!
//! An unrelated user may own the same model name on the hub. So neither the hub nor its cached responses are consulted. Revisions are
//! resolved from the artifact records, and files are read only from the paths where the import stored them.
use std::sync::Arc;

use futures_util::future::BoxFuture;
use http::header::{AUTHORIZATION, CACHE_CONTROL};
use http::{HeaderValue, Response};
use percent_encoding::percent_decode_str;
use straightway_mirrors::record::{ArtifactRecord, StoredRecord};
use straightway_mirrors::{
    ArtifactName, HubQuery, HubRequest, Preset, UpstreamLocation, raw_to_resolve_path,
};
use tokio::time::timeout;

use super::{MirrorHandler, MirrorResult, as_client, finish, local_response, locate};
use crate::cache::response::ProxyResponse;
use crate::mirror::hot::ResponseDependencies;
use crate::mirror::lfs::read_all;
use crate::mirror::pulls::Pull;
use crate::mirror::query::is_query;
use crate::mirror::reader::MirrorReader;
use crate::mirror::recorded::RecordReader;
use crate::mirror::service::MirrorService;
use crate::mirror::steps::StepSource;
use crate::reason::Reason;
use crate::request::ProxyRequest;
use crate::route::{MirrorRouting, spelling};
use crate::upstream::{OriginError, RequestBody};

/// Maximum length of a `paths-info` request body.
const MAX_QUERY_BYTES: usize = 1 << 20;
const ONLY_FILES_MESSAGE: &str =
    "this model was imported from a folder, so the node only lists and sends its files";
const NO_REVISION_MESSAGE: &str = "this model was imported from a folder, and has no such revision";
/// The `Cache-Control` value for responses about an imported model, which the next import may change. Files requested by commit ID never
/// change and do not get this value.
const MUTABLE_CACHE_CONTROL: HeaderValue = HeaderValue::from_static("no-cache");

/// A client's request for a model that was imported from a local folder.
struct OwnModelVisit<'a> {
    /// An anonymous reader. The client's credentials are ignored, because only the hub could check them.
    reader: MirrorReader<'a>,
    preset: &'static dyn Preset,
    place: UpstreamLocation,
}

impl MirrorService {
    /// Whether a request is for a model that was imported from a local folder. Such a request must not be sent to the upstream hub.
    pub(crate) async fn is_about_own_model(&self, request: &ProxyRequest) -> bool {
        let Some(kind) = request.preset().filter(|kind| kind.is_hub()) else { return false };
        let Some(source) = self.cache.record_source().filter(|source| source.may_have_own_models())
        else {
            return false;
        };

        for repository in request.route.repositories_in(request.original.path_and_query.path()) {
            let name = ArtifactName { kind, repository, version: None, is_beginning: false };
            if source.is_own_model(&name, &request.route).await {
                return true;
            }
        }
        false
    }

    /// Answers a request about a model that was imported from a folder. `body` is `None` for a plain `GET` or `HEAD`.
    pub(crate) fn answer_own_model<'a>(
        self: &'a Arc<Self>,
        client: &'a ProxyRequest,
        body: Option<RequestBody>,
        source: StepSource,
    ) -> BoxFuture<'a, MirrorResult> {
        let body = body.map(|body| read_all(body, MAX_QUERY_BYTES));
        Box::pin(async move {
            let preset = client.preset().ok_or(OriginError::ImportedModel)?;
            let client_view = as_client(client, "");
            // Treat `raw/` paths as ordinary file requests, because an imported folder has no Git LFS pointer files.
            let file =
                preset.bound_path(&client_view).or_else(|| raw_to_resolve_path(client_view.path));
            let path = spelling::path(file.as_deref().unwrap_or(client_view.path)).into_owned();
            let query = client.original.path_and_query.query().map(str::to_owned);
            let reader = MirrorReader {
                mirrors: self,
                client_request: client,
                host: None,
                credentials: None,
                source: &source,
            };
            let visit = OwnModelVisit {
                reader,
                preset,
                place: UpstreamLocation { host: None, path, query },
            };
            let mut hub_request = HubRequest::of(preset, &visit.place);
            if let Some(body) = body {
                if !is_query(client) {
                    return Ok(visit.respond(preset.refusal(client_view.path, ONLY_FILES_MESSAGE)));
                }
                let body = timeout(client.route.settings.response_timeout, body).await;
                let body = body.map_err(|elapsed| OriginError::Request(elapsed.into()))?;
                let body = body.map_err(OriginError::Request)?;
                hub_request = hub_request.and_then(|hub_request| hub_request.with_body(&body));
            }
            match hub_request {
                Some(hub_request) => visit.answer(&hub_request).await,
                None if HubRequest::from_auth_check(preset, client_view.path).is_some() => {
                    Ok(visit.respond(HubRequest::access_granted()))
                }
                None => Ok(visit.respond(preset.absence(client_view.path, ONLY_FILES_MESSAGE))),
            }
        })
    }
}

impl OwnModelVisit<'_> {
    async fn answer(&self, hub_request: &HubRequest) -> MirrorResult {
        let records = RecordReader::load_for_model(self.reader, &hub_request.repository).await;
        // If the records cannot be read, fail instead of returning a 404, because clients cache a 404.
        let records = records
            .filter(|records| !records.all().is_empty())
            .ok_or(OriginError::ImportedModel)?;
        let Some(model) = find_version(records.all(), &hub_request.revision) else {
            let mut not_found = self.preset.absence(&self.place.path, NO_REVISION_MESSAGE);
            not_found
                .headers_mut()
                .insert("x-error-code", HeaderValue::from_static("RevisionNotFound"));
            return Ok(self.respond(not_found));
        };
        let table = records.table(model).await.ok_or(OriginError::ImportedModel)?;
        if let HubQuery::File(name) = &hub_request.question {
            let name = percent_decode_str(name).decode_utf8_lossy();
            if let Some(file) = table.files.file(&name).and_then(|row| model.files.get(row.source))
            {
                let mut response = self.stored_file(&model.path_of(file)).await?;
                if hub_request.commit().is_none() {
                    response.head.headers_mut().insert(CACHE_CONTROL, MUTABLE_CACHE_CONTROL);
                }
                return Ok(response);
            }
        }
        // Check that this route can read the model's files. Routes to the same service share their records, but may not share the files.
        records.version(&model.version).await.ok_or(OriginError::ImportedModel)?;
        Ok(self.respond(self.reader.answer_from_record(model, &table.files, hub_request)))
    }

    /// Serves the cached file at `path`, relative to the mirror's route. Applies the client's range and conditional headers.
    async fn stored_file(&self, path: &str) -> MirrorResult {
        let MirrorReader { mirrors, client_request: client, source, .. } = self.reader;
        let uri = format!("{}{}", client.route.settings.path, spelling::path(path)).parse();
        let mut headers = client.headers.clone();
        headers.remove(AUTHORIZATION);
        let file_request = ProxyRequest::new(
            client.route.clone(),
            client.client_url().0,
            client.method.clone(),
            uri.map_err(|_| OriginError::ImportedModel)?,
            headers,
            client.client.clone(),
        );
        let MirrorRouting::Cached(located) = locate(&file_request) else {
            return Err(OriginError::ImportedModel.into());
        };
        let (visit, _) =
            MirrorHandler::new(mirrors, &file_request, self.preset, *located, source.clone());
        let response = finish(client, self.preset, visit.resolve_and_send().await?);
        let pull = Pull::from_response(client, self.preset, &self.place, &response.head);
        visit.count_pull(pull.as_ref());
        Ok(mark_as_derived(response, pull))
    }

    fn respond(&self, mut response: Response<String>) -> ProxyResponse {
        response.headers_mut().insert(CACHE_CONTROL, MUTABLE_CACHE_CONTROL);
        mark_as_derived(
            local_response(self.reader.client_request, self.preset, response, Reason::OwnAnswer),
            None,
        )
    }
}

/// Lets this thread reuse `response` for a short time, and marks it as *derived* (generated by the node). The node never asks the origin
/// for the rest of a derived body, so stored files get this mark too.
fn mark_as_derived(mut response: ProxyResponse, pull: Option<Pull>) -> ProxyResponse {
    ResponseDependencies::prevent_reuse(&mut response);
    ResponseDependencies::mark_derived(&mut response);
    ResponseDependencies::attach(&mut response, pull);
    response
}

/// Finds the folder-imported model version for `revision`, which is a commit ID or a branch. For a branch, the most recent assignment wins.
fn find_version<'a>(
    mut records: Vec<&'a StoredRecord>,
    revision: &str,
) -> Option<&'a ArtifactRecord> {
    let revision = percent_decode_str(revision).decode_utf8_lossy();
    let since_ms = |record: &StoredRecord| record.tags.get(&*revision).map(|tag| tag.since_ms);
    records.retain(|record| {
        record.artifact.is_own
            && (record.artifact.version == revision || since_ms(record).is_some())
    });
    records.into_iter().max_by_key(|record| since_ms(record)).map(|record| &record.artifact)
}
