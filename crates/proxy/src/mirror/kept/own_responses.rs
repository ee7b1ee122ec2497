//! The role in which records answer a request, and the form of the responses for an own name.
use bytes::Bytes;
use http::header::{AUTHORIZATION, CACHE_CONTROL, CONTENT_TYPE, ETAG, IF_NONE_MATCH};
use http::{HeaderMap, HeaderValue, Response, StatusCode};
use serde_json::Value;
use straightway_caching::Forward;
use straightway_mirrors::{Preset, UpstreamLocation};

use super::own_names::OwnNames;
use crate::cache::response::{CacheResult, ProxyResponse};
use crate::mirror::entries::fields::may_be_of_stricter_mirror;
use crate::mirror::entries::{MirrorReader, MirrorResult, RecordReader};
use crate::mirror::lookup::{ResourceLookup, locate};
use crate::mirror::pulls::{Pull, PullTable};
use crate::mirror::responses::{ResponseDependencies, as_client, finish, local_response, set_body};
use crate::reason::Reason;
use crate::records::Ownership;
use crate::request::ProxyRequest;
use crate::route::{MirrorRouting, spelling};
use crate::upstream::OriginError;

pub(crate) const UNPUBLISHED_MESSAGE: &str = "own_names reserves this name, so the service is not asked, and nothing is published under it at this route";
pub(crate) const NOT_FOUND_MESSAGE: &str = "this is an own name, and has no such version or file";
/// The `Cache-Control` value for responses that the next import may change.
pub(crate) const MUTABLE_CACHE_CONTROL: HeaderValue = HeaderValue::from_static("no-cache");

/// Why a request is answered from records.
#[derive(Clone, Copy)]
pub(crate) enum RecordRole<'a> {
    /// The name is an own one. Only its own versions count, and nothing that the service has sent.
    Own(&'a OwnResponder<'a>),
    /// The service fails. Holds the headers of its last response that was no error.
    Substitute(Option<&'a HeaderMap>),
}

/// Makes the responses to a client's request for an own name.
pub(crate) struct OwnResponder<'a> {
    /// An anonymous reader. The client's credentials are ignored, because only the service could check them.
    pub(crate) reader: MirrorReader<'a>,
    pub(crate) preset: &'static dyn Preset,
    pub(crate) own_names: &'a OwnNames,
    pub(crate) pulls: &'a PullTable,
}

impl<'a> OwnResponder<'a> {
    pub(crate) fn path(&self) -> &str {
        as_client(self.reader.client_request, "").path
    }

    /// Returns `records` if they have an own version for this route. Fails if the node cannot tell, because clients remember a 404, or turn to another
    /// index.
    pub(crate) async fn if_published(
        &self,
        records: Option<RecordReader<'a>>,
    ) -> Result<Option<RecordReader<'a>>, OriginError> {
        let records = records.ok_or(OriginError::OwnName)?;
        if records.has_own_version() {
            return Ok(Some(records));
        }
        if records.has_hidden_version() {
            return Ok(None);
        }
        let route = &self.reader.client_request.route;
        match self.own_names.ownership(route, records.name.repository).await {
            Ownership::Service => Ok(None),
            Ownership::Own | Ownership::Unknown => Err(OriginError::OwnName),
        }
    }

    /// Serves the blob at `path`, relative to the mirror's route, as a pull of `place`. Applies the client's range and conditional
    /// headers.
    pub(crate) async fn stored_blob(&self, path: &str, place: &UpstreamLocation) -> MirrorResult {
        let MirrorReader { entries, client_request: client, source, .. } = self.reader;
        let uri = format!("{}{}", client.route.settings.path, spelling::path(path)).parse();
        let mut headers = client.headers.clone();
        headers.remove(AUTHORIZATION);
        let file_request = ProxyRequest::new(
            client.route.clone(),
            client.client_url().0,
            client.method.clone(),
            uri.map_err(|_| OriginError::OwnName)?,
            headers,
            client.client.clone(),
        );
        let MirrorRouting::Cached(located) = locate(&file_request) else {
            return Err(OriginError::OwnName.into());
        };
        let (lookup, _) =
            ResourceLookup::new(entries, &file_request, self.preset, *located, source.clone());
        Ok(self.send_file(lookup.resolve_and_send().await?, place))
    }

    pub(crate) fn send_file(&self, file: ProxyResponse, place: &UpstreamLocation) -> ProxyResponse {
        let MirrorReader { client_request: client, source, .. } = self.reader;
        let response = finish(client, self.preset, file);
        let pull = Pull::from_response(client, self.preset, place, &response.head);
        source.count_pull(self.pulls, pull.as_ref(), client);
        mark_as_derived(response, pull)
    }

    pub(crate) fn send_page(&self, mut page: ProxyResponse) -> ProxyResponse {
        page.result = CacheResult::bypass(Forward::Bypass, Reason::OwnAnswer);
        mark_as_derived(finish(self.reader.client_request, self.preset, page), None)
    }

    /// Sends the `metadata` that was taken from the stored `archive`, and changes only with that.
    pub(crate) fn send_metadata(&self, metadata: Bytes, archive: &ProxyResponse) -> ProxyResponse {
        let client = self.reader.client_request;
        let etag = archive.head.headers().get(ETAG);
        let mut head = Response::new(String::new());
        head.headers_mut().extend(etag.map(|etag| (ETAG, etag.clone())));
        head.headers_mut()
            .insert(CONTENT_TYPE, HeaderValue::from_static("application/octet-stream"));
        if etag.is_some() && client.headers.get(IF_NONE_MATCH) == etag {
            *head.status_mut() = StatusCode::NOT_MODIFIED;
            return self.respond(head);
        }
        let mut response = self.respond(head);
        set_body(client, &mut response, metadata);
        response
    }

    pub(crate) fn send_json(&self, document: &Value) -> ProxyResponse {
        let mut response = Response::new(document.to_string());
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        self.respond(response)
    }

    pub(crate) fn not_found(&self, message: &str) -> ProxyResponse {
        self.respond(self.preset.absence(self.path(), message))
    }

    pub(crate) fn respond(&self, mut response: Response<String>) -> ProxyResponse {
        response.headers_mut().insert(CACHE_CONTROL, MUTABLE_CACHE_CONTROL);
        mark_as_derived(
            local_response(self.reader.client_request, self.preset, response, Reason::OwnAnswer),
            None,
        )
    }
}

/// Returns a 404 if a request for a name of the service has found an own file that a stricter mirror may have stored.
pub(crate) fn hide_unpublished(
    request: &ProxyRequest,
    preset: &dyn Preset,
    found: &MirrorResult,
) -> Option<ProxyResponse> {
    if !may_be_of_stricter_mirror(&request.route, found.as_ref().ok()?.head.headers()) {
        return None;
    }
    let mut absence = preset.absence(as_client(request, "").path, NOT_FOUND_MESSAGE);
    absence.headers_mut().insert(CACHE_CONTROL, MUTABLE_CACHE_CONTROL);
    Some(local_response(request, preset, absence, Reason::OwnAnswer))
}

/// Lets this thread reuse `response` for a short time, and marks it as *derived* (generated by the node). The node never asks the origin
/// for the rest of a derived body, so stored files get this mark too.
fn mark_as_derived(mut response: ProxyResponse, pull: Option<Pull>) -> ProxyResponse {
    ResponseDependencies::prevent_reuse(&mut response);
    ResponseDependencies::mark_derived(&mut response);
    ResponseDependencies::attach(&mut response, pull);
    response
}
