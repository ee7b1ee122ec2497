//! Falls back to another format of a document when the requested format is unavailable. `Accept` or the path selects the format.
use std::sync::Arc;

use http::header::{ACCEPT, CONTENT_TYPE, ETAG, LAST_MODIFIED};
use http::{HeaderMap, HeaderName};
use straightway_mirrors::{Family, Resource};

use super::resource::{ResourceLookup, is_valid_for_all_clients};
use crate::cache::response::ProxyResponse;
use crate::error::ProxyError;
use crate::mirror::entries::NodePath;
use crate::mirror::responses::{OtherFormatEtag, local_response};
use crate::reason::Reason;
use crate::request::ProxyRequest;
use crate::request::mirrored::{MirrorRequest, MirrorStep};
use crate::route::LocatedResource;

/// Response extension that marks a document served in a different format than the client requested. Holds the `Accept` value of the served
/// format.
#[derive(Debug, Clone, Copy)]
pub(crate) struct OtherFormat(pub(crate) &'static str);

impl ResourceLookup<'_> {
    /// Whether the client has asked for npm's full document, and `response` is the abbreviated one. npm would take all its versions for old
    /// enough, so it may stand in only through a page made from records, which adds dates.
    pub(crate) fn lacks_dates(&self, response: &ProxyResponse) -> bool {
        response.head.status().is_success()
            && self.client_request.family().and_then(Family::release_rules).is_some_and(|rules| {
                rules.hides_dates(
                    header_text(response.head.headers(), &CONTENT_TYPE),
                    self.mirror_request.resource().accept,
                )
            })
    }

    /// Finds a cached substitute for the requested document during an outage. First tries the document's other `Accept` formats. Then tries
    /// the copy that the `warm` command stored for use under any host name.
    pub(crate) async fn stored_elsewhere(&self) -> Option<ProxyResponse> {
        match Box::pin(self.stored_in_other_format()).await {
            None => Box::pin(self.stored_for_any_host()).await,
            stored => stored,
        }
    }

    /// Returns the cached document in its alternative `Accept` format, as a fallback during an outage.
    pub(crate) async fn stored_in_other_format(&self) -> Option<ProxyResponse> {
        let other_request = request_for_other_format(self.client_request, &self.mirror_request)?;
        let path = NodePath { located: other_request.located.clone(), ..self.node_path() };
        for reader in self.reader().with_anonymous_fallback() {
            // Omit the client's conditional headers, because they refer to the format that the client requested.
            let request =
                self.request_for_client(reader, &path, MirrorStep::Whole, HeaderMap::new());
            if let Some(response) = reader.get_stored_for(request).await {
                let is_same_client =
                    reader.credentials.is_some() == self.mirror_request.credentials.is_some();
                let is_usable = is_same_client || is_valid_for_all_clients(&response);
                return self.adapt_if_acceptable(response, &other_request).filter(|_| is_usable);
            }
        }
        None
    }

    /// Requests the document in its alternative `Accept` format, after the service has rejected the requested format.
    pub(crate) async fn run_in_other_format(&self) -> Result<Option<ProxyResponse>, ProxyError> {
        let Some(mirror_request) =
            request_for_other_format(self.client_request, &self.mirror_request)
        else {
            return Ok(None);
        };
        let other_lookup = ResourceLookup { mirror_request, source: self.source.clone(), ..*self };
        let response = other_lookup.resolve_and_send().await?;
        if response.head.status().as_u16() >= 400 || self.lacks_dates(&response) {
            return Ok(None);
        }
        Ok(self.adapt_if_acceptable(response, &other_lookup.mirror_request))
    }

    /// Returns a 404 if the client has a fallback path for this document and that path is cached. Clients try the fallback after a 404, but
    /// give up after a 5xx.
    pub(crate) async fn refer_to_alternative(&self) -> Option<ProxyResponse> {
        let preset = self.client_request.preset()?;
        let LocatedResource { place, target, .. } = &*self.mirror_request.located;
        let is_offline = self.client_request.is_offline();
        // If a kept (eviction-protected) file is missing, report the error instead of hiding it behind a 404.
        if self.entries.store.is_kept_anywhere(&target.key) {
            return None;
        }
        for alternative in preset.alternatives(&place.path, is_offline) {
            if alternative != place.path && self.is_stored(&alternative).await {
                let cause = if is_offline { "the node is offline" } else { "the service fails" };
                let message =
                    format!("this path is not stored, and {cause}; ask for {alternative}");
                let not_found = preset.absence(&place.path, &message);
                return Some(local_response(
                    self.client_request,
                    preset,
                    not_found,
                    Reason::OwnAnswer,
                ));
            }
        }
        None
    }

    /// Whether `path` is cached for this client, either as a whole response or as a name entry (a bodiless response that points to a shared
    /// body).
    async fn is_stored(&self, path: &str) -> bool {
        let reader = self.reader();
        let Some(path) = reader.locate(path) else { return false };
        for step in [MirrorStep::Whole, MirrorStep::Name] {
            if reader.get_stored_or_public(&path, step).await.is_some() {
                return true;
            }
        }
        false
    }

    fn adapt_if_acceptable(
        &self,
        mut response: ProxyResponse,
        mirror_request: &MirrorRequest,
    ) -> Option<ProxyResponse> {
        let accept = header_text(&self.client_request.headers, &ACCEPT);
        let content_type = header_text(response.head.headers(), &CONTENT_TYPE);
        if response.head.status().is_success()
            && !self.client_request.preset()?.is_readable(accept, content_type)
        {
            return None;
        }
        // Remove the validators. Both formats may have the same ones, so a later 304 would leave the client with the fallback format.
        response.head.headers_mut().remove(LAST_MODIFIED);
        if let Some(etag) = response.head.headers_mut().remove(ETAG) {
            response.head.extensions_mut().insert(OtherFormatEtag(etag));
        }
        response.head.extensions_mut().insert(OtherFormat(mirror_request.located.resource.accept));
        Some(response)
    }
}

pub(crate) fn request_for_other_format(
    request: &ProxyRequest,
    mirror_request: &MirrorRequest,
) -> Option<MirrorRequest> {
    let located = &*mirror_request.located;
    let accept = request.preset()?.other_form(located.resource.accept)?;
    let resource = Resource { accept, ..located.resource.clone() };
    Some(MirrorRequest {
        located: Arc::new(LocatedResource { resource, ..located.clone() }),
        ..mirror_request.clone()
    })
}

fn header_text<'a>(headers: &'a HeaderMap, name: &HeaderName) -> &'a str {
    headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}
