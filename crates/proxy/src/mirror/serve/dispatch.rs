//! Takes a client's request to a mirror through the rules to the part that answers it.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use straightway_mirrors::{Origin, Preset};

use super::bypass::BypassHandler;
use super::hot::MirrorHit;
use super::service::MirrorService;
use super::substitutes::Substitutes;
use super::{floating, relay};
use crate::cache::response::ProxyResponse;
use crate::mirror::entries::keys::select_headers;
use crate::mirror::entries::{MirrorReader, MirrorResult, RecordReader, StepSource};
use crate::mirror::kept::hide_unpublished;
use crate::mirror::lookup::{
    OTHER_CONDITIONAL_HEADERS, RANGE_AND_ETAG_HEADERS, ResourceLookup, locate,
};
use crate::mirror::pulls::Pull;
use crate::mirror::responses::{
    ResponseDependencies, answer_without_origin, as_client, finish, local_response, refuse,
};
use crate::mirror::server_handle::{MirrorServer, Stage};
use crate::mirror::service_calls::{answer_with_link, renamed};
use crate::reason::Reason;
use crate::request::ProxyRequest;
use crate::route::{LocatedResource, MirrorRouting, PRESENT_NAME_HEADER};
use crate::upstream::OriginError;
use crate::upstream::refusal::refusal_in;

impl MirrorService {
    /// Answers a client's `GET` or `HEAD` on a mirror route, and saves a reusable response for [`HotResponses::find_hot`](super::hot::HotResponses::find_hot). That table is per
    /// thread, so call this on the client's network thread.
    pub(crate) async fn serve_client(
        &self,
        request: &Arc<ProxyRequest>,
        preset: &'static dyn Preset,
    ) -> MirrorResult {
        let counters = self.hot.node_change_counts();
        let mut response = self.serve(request, preset, StepSource::Cache).await?;
        self.presenter.present(request, &mut response).await?;
        if let Some(counters) = counters {
            self.hot.insert_hot(request, counters, &mut response);
        }
        Ok(response)
    }

    /// Rebuilds the cache request that produced `hit`, so that the rest of its body can be fetched from the origin.
    pub(crate) fn step_of_hit(
        &self,
        client_request: &ProxyRequest,
        hit: &MirrorHit,
    ) -> Option<Arc<ProxyRequest>> {
        let (preset, MirrorRouting::Cached(mut located)) =
            (client_request.preset()?, locate(client_request))
        else {
            return None;
        };
        if let Some(ties) = preset.ties(&located.place.path) {
            self.packages.indexes.add_known_listing(client_request, &mut located, &ties);
        }
        let (step, has_credentials) = hit.refetch_step.clone()?;
        let (mut lookup, _) =
            ResourceLookup::new(&self.entries, client_request, preset, *located, StepSource::Cache);
        lookup.mirror_request.credentials.take_if(|_| !has_credentials);
        Some(lookup.request(step, None))
    }

    /// Answers a client's `GET` or `HEAD` on a mirror route. The future is boxed so that it does not enlarge the futures of non-mirror
    /// requests.
    pub(crate) fn serve<'a>(
        &'a self,
        request: &'a Arc<ProxyRequest>,
        preset: &'static dyn Preset,
        source: StepSource,
    ) -> BoxFuture<'a, MirrorResult> {
        Box::pin(async move {
            if let Some(response) = answer_without_origin(request, false) {
                return Ok(response);
            }
            // The member that has the client applies the rules.
            let is_client = !request.client.is_member;
            let mut response = if is_client && request.route.filters_versions() {
                self.packages.rules.serve_filtered(request, preset, source.clone()).await?
            } else {
                self.serve_unfiltered(request, preset, source.clone()).await?
            };
            if !is_client {
                return Ok(response);
            }
            // The refusal of a centre or of a redirect has come through the cache as a header alone.
            let refusal = match refusal_in(&response.head) {
                None if request.route.has_denials() => {
                    floating::denial(self, request, &source, &mut response).await
                }
                refusal => refusal,
            };
            match refusal {
                Some(message) => refuse(request, &message),
                None => Ok(response),
            }
        })
    }

    /// Answers a request that the rules do not refuse by its path, with all versions on its page.
    async fn serve_unfiltered(
        &self,
        request: &Arc<ProxyRequest>,
        preset: &'static dyn Preset,
        source: StepSource,
    ) -> MirrorResult {
        // Skip this check for another member, which only requests individual cache entries.
        if !request.client.is_member && self.own_names.is_about_own_name(request).await {
            return self.answer_own_name(request, None, source).await;
        }
        let mut located = match locate(request) {
            MirrorRouting::Cached(located) => *located,
            MirrorRouting::Forwarded => {
                let bypass = BypassHandler {
                    entries: &self.entries,
                    hub: &self.hub,
                    server: &self.server,
                    client: request,
                    preset,
                    source,
                };
                return Box::pin(bypass.answer()).await;
            }
            MirrorRouting::Refused(host) => {
                if let Some(file) = Box::pin(self.file_of_other_site(request, &source)).await {
                    return Ok(finish(request, preset, file));
                }
                let error_response =
                    preset.unknown_host(&host).ok_or(OriginError::NotLinked(host))?;
                return Ok(local_response(request, preset, error_response, Reason::OwnAnswer));
            }
        };
        if !request.client.is_member
            && let Some(ties) = preset.ties(&located.place.path)
        {
            if matches!(source, StepSource::Cache) {
                return self.packages.serve_with_index(request, preset, located, ties).await;
            }
            self.packages.indexes.add_known_listing(request, &mut located, &ties);
        }
        if preset.relayed_from(&located.place.path).is_some() {
            return Box::pin(self.serve_relayed(request, preset, located, source)).await;
        }
        self.serve_resource(request, preset, located, source).await
    }

    /// Answers for a document of a second service. The origin comes first, because it may be the only way to that service.
    async fn serve_relayed(
        &self,
        request: &Arc<ProxyRequest>,
        preset: &'static dyn Preset,
        located: LocatedResource,
        source: StepSource,
    ) -> MirrorResult {
        let direct = relay::direct_request(request, preset, &located);
        let result = self.serve_resource(request, preset, located, source.clone()).await;
        match direct {
            Some((direct, located)) if relay::is_unanswered(&result) => {
                drop(result);
                let mut response = self.serve_resource(&direct, preset, located, source).await?;
                // The response also depends on the origin's, which may change.
                ResponseDependencies::prevent_reuse(&mut response);
                Ok(response)
            }
            _ => result,
        }
    }

    /// Serves an imported file whose path names an upstream host that this mirror does not allow. Such a path comes from the node that
    /// exported the file, which did allow that host.
    async fn file_of_other_site(
        &self,
        client_request: &ProxyRequest,
        source: &StepSource,
    ) -> Option<ProxyResponse> {
        let reader = MirrorReader::at_origin(&self.entries, client_request, None, source);
        let location = client_request.preset()?.locate(
            as_client(client_request, "").path,
            None,
            Origin { host: "", path: "" },
        );
        let request_headers = select_headers(
            &client_request.headers,
            [RANGE_AND_ETAG_HEADERS, OTHER_CONDITIONAL_HEADERS].as_flattened(),
        );
        let file = RecordReader::load(reader, &location)
            .await?
            .serve_moved_file(&location, request_headers)
            .await?;
        let pull =
            Pull::from_response(client_request, client_request.preset()?, &location, &file.head);
        source.count_pull(&self.pulls, pull.as_ref(), client_request);
        Some(file)
    }

    /// Answers a request for a resource that the mirror caches.
    async fn serve_resource(
        &self,
        request: &Arc<ProxyRequest>,
        preset: &'static dyn Preset,
        located: LocatedResource,
        source: StepSource,
    ) -> MirrorResult {
        let (lookup, member_step) =
            ResourceLookup::new(&self.entries, request, preset, located, source);
        if let Some(step) = member_step {
            return match answer_with_link(&self.calls.redirects, request, &lookup.mirror_request) {
                Some(link) => Ok(link),
                None => lookup.answer_member(step).await,
            };
        }
        let substitutes = Substitutes { lookup: &lookup, hub: &self.hub, packages: &self.packages };
        if lookup.warms_for_any_host() {
            let response = match Box::pin(lookup.fetch_for_any_host()).await {
                Some(response) => response,
                // Fall back to the normal handling, which may generate the document from an artifact record.
                None => Box::pin(substitutes.answer()).await?,
            };
            return Ok(finish(request, preset, response));
        }
        if lookup.repairs_document() {
            Box::pin(lookup.store_for_any_host()).await;
        }
        let result = substitutes.answer().await;
        if let Some(absence) = hide_unpublished(request, preset, &result) {
            return Ok(absence);
        }
        let place = &lookup.mirror_request.located.place;
        let answer = result.as_ref().ok().map(|response| (&response.head, response.result.served));
        let present_name = self.hub.reader(lookup.reader()).present_name(place, answer).await;
        if let Some(name) = &present_name
            && let Some(message) = renamed::denial(&request.route, place, name)
        {
            return refuse(request, &message);
        }
        let mut response = finish(request, preset, result?);
        response.head.headers_mut().extend(present_name.map(|name| (PRESENT_NAME_HEADER, name)));
        let pull = Pull::from_response(request, preset, place, &response.head);
        lookup.source.count_pull(&self.pulls, pull.as_ref(), request);
        if request.route.settings.offline {
            ResponseDependencies::mark_derived(&mut response);
        }
        ResponseDependencies::attach(&mut response, pull);
        Ok(response)
    }
}

impl MirrorServer for MirrorService {
    fn serve_from<'a>(
        &'a self,
        stage: Stage,
        request: &'a Arc<ProxyRequest>,
        preset: &'static dyn Preset,
    ) -> BoxFuture<'a, MirrorResult> {
        match stage {
            Stage::Client => Box::pin(self.serve_client(request, preset)),
            Stage::Rules(source) => self.serve(request, preset, source),
            Stage::Routing(source) => Box::pin(self.serve_unfiltered(request, preset, source)),
            Stage::Lookup(located) => {
                Box::pin(self.serve_resource(request, preset, located, StepSource::Cache))
            }
        }
    }
}
