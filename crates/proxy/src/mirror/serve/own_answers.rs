//! Answers the requests about [own names](crate::mirror::kept::OwnNames), from their records alone.
use futures_util::future::BoxFuture;
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Response, StatusCode};
use straightway_mirrors::package::LabelRead;
use straightway_mirrors::push::error_document;
use straightway_mirrors::{ArtifactName, Family};

use super::service::MirrorService;
use crate::mirror::entries::fields::may_be_of_stricter_mirror;
use crate::mirror::entries::{MirrorReader, MirrorResult, RecordReader, StepSource};
use crate::mirror::hub::{OwnModel, read_query, requested_path};
use crate::mirror::image::{RecordedImage, answer_unlisted};
use crate::mirror::kept::{NOT_FOUND_MESSAGE, OwnResponder, RecordRole, UNPUBLISHED_MESSAGE};
use crate::mirror::lookup::{ResourceLookup, locate};
use crate::mirror::package::{PackagePages, RecordedPackage};
use crate::mirror::responses::{ResponseDependencies, answer_without_origin, local_response};
use crate::reason::Reason;
use crate::request::ProxyRequest;
use crate::request::mirrored::MirrorStep;
use crate::route::MirrorRouting;
use crate::upstream::{OriginError, RequestBody};

const READ_ONLY_MESSAGE: &str = "this is an own name, which the service must not get; change it with straightway import, tag or rm";

impl MirrorService {
    /// Answers a request about an own name. `body` is `None` for a plain `GET` or `HEAD`.
    pub(crate) fn answer_own_name<'a>(
        &'a self,
        client: &'a ProxyRequest,
        body: Option<RequestBody>,
        source: StepSource,
    ) -> BoxFuture<'a, MirrorResult> {
        let query = body.map(read_query);
        Box::pin(async move {
            let preset = client.preset().ok_or(OriginError::OwnName)?;
            let reader = MirrorReader::at_origin(&self.entries, client, None, &source);
            let responder =
                OwnResponder { reader, preset, own_names: &self.own_names, pulls: &self.pulls };
            if preset.family() == Family::Hub {
                return OwnModel { own: &responder, reader: self.hub.reader(reader) }
                    .answer(query)
                    .await;
            }
            if query.is_some() {
                return Ok(responder.respond(preset.refusal(responder.path(), READ_ONLY_MESSAGE)));
            }
            let uploads = preset.family().uploads();
            let parameters = client.original.path_and_query.query();
            if let Some(read) =
                uploads.and_then(|it| it.label_read_at(responder.path(), parameters))
            {
                return answer_with_labels(&responder, read).await;
            }
            let MirrorRouting::Cached(located) = locate(client) else {
                return Ok(responder.not_found(NOT_FOUND_MESSAGE));
            };
            if preset.subject(&located.place).is_none() {
                return Ok(responder.not_found(NOT_FOUND_MESSAGE));
            }
            let records = RecordReader::load(reader, &located.place).await;
            let Some(records) = responder.if_published(records).await? else {
                return Ok(match preset.family() {
                    Family::Image => {
                        answer_unlisted(&responder, &located.place, UNPUBLISHED_MESSAGE)
                    }
                    _ => responder.not_found(UNPUBLISHED_MESSAGE),
                });
            };
            let (mut lookup, _) =
                ResourceLookup::new(&self.entries, client, preset, *located, source.clone());
            lookup.mirror_request.credentials = None;
            let role = RecordRole::Own(&responder);
            let answer = if preset.family() == Family::Image {
                let place = &lookup.mirror_request.located.place;
                let answer =
                    RecordedImage { lookup: &lookup, records: &records, role }.answer().await?;
                answer.or_else(|| Some(answer_unlisted(&responder, place, NOT_FOUND_MESSAGE)))
            } else {
                RecordedPackage {
                    pages: PackagePages { lookup: &lookup, caches: &self.packages.pages },
                    records: &records,
                    role,
                }
                .answer()
                .await?
            };
            Ok(answer.unwrap_or_else(|| responder.not_found(NOT_FOUND_MESSAGE)))
        })
    }

    /// Implements [`Proxy::get_pushed_blob`](crate::Proxy::get_pushed_blob).
    pub(crate) async fn serve_pushed_blob(&self, client: &ProxyRequest) -> MirrorResult {
        if let Some(refusal) = answer_without_origin(client, false) {
            return Ok(refusal);
        }
        let (Some(preset), MirrorRouting::Cached(located)) = (client.preset(), locate(client))
        else {
            return Err(OriginError::OwnName.into());
        };
        let reader = MirrorReader::at_origin(&self.entries, client, None, &StepSource::Cache);
        let responder =
            OwnResponder { reader, preset, own_names: &self.own_names, pulls: &self.pulls };
        responder.stored_blob(responder.path(), &located.place).await
    }

    /// Implements [`Proxy::ask_for_login`](crate::Proxy::ask_for_login).
    pub(crate) fn ask_for_login(client: &ProxyRequest) -> MirrorResult {
        let preset = client.preset().ok_or(OriginError::OwnName)?;
        let mut response = Response::new(error_document("UNAUTHORIZED", "ask for a token"));
        *response.status_mut() = StatusCode::UNAUTHORIZED;
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        Ok(local_response(client, preset, response, Reason::OwnAnswer))
    }

    /// Whether the route allows the requested file, and the file's headers are cached for clients without credentials. Implements
    /// [`Proxy::is_stored_for_all`](crate::Proxy::is_stored_for_all).
    pub(crate) async fn is_stored_for_all(&self, client_request: &ProxyRequest) -> bool {
        let reader = self.buckets.bucket_reader(client_request);
        let Some(path) = requested_path(reader) else { return false };
        // The entries of an own model are also in the cache of a route that does not serve it.
        if !client_request.route.neighbours.stricter.is_empty()
            && self.own_names.is_about_own_name(client_request).await
        {
            let answer = self.answer_own_name(client_request, None, StepSource::Cache).await;
            return answer.is_ok_and(|response| response.head.status().is_success());
        }
        client_request.route.refusal(&client_request.original.path_and_query, false).is_none()
            && reader.get_stored_or_public(&path, MirrorStep::Name).await.is_some_and(|name| {
                !may_be_of_stricter_mirror(&client_request.route, name.head.headers())
            })
    }
}

async fn answer_with_labels(responder: &OwnResponder<'_>, read: LabelRead) -> MirrorResult {
    let name = ArtifactName {
        kind: responder.preset,
        repository: read.name,
        version: None,
        is_beginning: false,
    };
    let records = RecordReader::load_named(responder.reader, name).await;
    let records = responder.if_published(records).await?;
    let versions = match &records {
        Some(records) => records.listed_versions().await,
        None => Vec::new(),
    };
    if versions.is_empty() {
        return Ok(responder.not_found(UNPUBLISHED_MESSAGE));
    }
    let mut response = responder.send_json(&(read.answer)(&versions));
    // A client decides by this answer what to change, and may have changed it through another member just before.
    ResponseDependencies::prevent_reuse(&mut response);
    Ok(response)
}
