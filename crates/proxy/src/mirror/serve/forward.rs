//! [`Forwarder`]: the way of a request that is no plain read, which goes to the origin unless a mirror answers or refuses it.
use std::sync::Arc;

use arc_swap::ArcSwap;
use futures_util::FutureExt as _;
use http::header::AUTHORIZATION;
use http::{Extensions, Method};
use straightway_mirrors::{Family, ReadOnlyPost};

use super::service::MirrorService;
use crate::error::ProxyError;
use crate::mirror::entries::{MirrorResult, StepSource};
use crate::mirror::kept::UNREADABLE_AUDIT_MESSAGE;
use crate::mirror::kept::transfer::{BUNDLE_CALL_HEADER, handle_member_call};
use crate::mirror::responses::{answer_without_origin, as_client, refuse, stand_in};
use crate::mirror::service_calls::{ReadOnlyClient, is_query};
use crate::request::ProxyRequest;
use crate::route::Routes;
use crate::upstream::RequestBody;

const NO_LOGIN_MESSAGE: &str = "this name is not in own_names, so the upload would go to the service; add the name to own_names, or log in to the service with an account of your own";

/// Implements [`Proxy::forward`](crate::Proxy::forward).
pub(crate) struct Forwarder<'a> {
    pub(crate) mirrors: &'a MirrorService,
    pub(crate) routes: &'a ArcSwap<Routes>,
    /// Finds the real cause of a failure to answer from the cache.
    pub(crate) refine_error: &'a (dyn Fn(ProxyError) -> ProxyError + Sync),
}

impl Forwarder<'_> {
    pub(crate) async fn forward(
        &self,
        request: &Arc<ProxyRequest>,
        mut body: RequestBody,
        extensions: Extensions,
    ) -> MirrorResult {
        let mirrors = self.mirrors;
        if request.headers.contains_key(BUNDLE_CALL_HEADER) {
            return Ok(handle_member_call(&mirrors.entries, request, body).boxed().await);
        }
        if let Some(response) = answer_without_origin(request, true) {
            return Ok(response);
        }
        if mirrors.own_names.is_about_own_name(request).await {
            let answer = mirrors.answer_own_name(request, Some(body), StepSource::Cache).await;
            return answer.map_err(self.refine_error);
        }
        if let Some(refusal) = mirrors.own_names.refusal_of_upload(request, &extensions).await {
            return refusal;
        }
        body = match mirrors.own_names.check_names_in_body(request, body).await {
            Ok(body) => body,
            Err(message) => {
                return stand_in(request, as_client(request, "").path)
                    .map_or_else(|| refuse(request, &message), Ok);
            }
        };
        if matches!(request.method, Method::GET | Method::HEAD)
            && let Some(message) =
                request.route.refusal_of_unjudged(&request.original.path_and_query)
        {
            return refuse(request, &message);
        }
        let path = request.original.path_and_query.path();
        let post = request.route.read_only_post(&request.method, path);
        if let Some(ReadOnlyPost::LfsBatch(repository)) = post
            && request.family() == Some(Family::Hub)
        {
            match mirrors.calls.lfs.answer_batch(request, repository, body).boxed().await {
                Ok(response) => return Ok(response),
                Err(upload) => body = upload,
            }
        }
        if is_query(request) {
            let result = mirrors.hub.query_with_fallback(request, body).await;
            return result.map_err(self.refine_error);
        }
        let lacks_login =
            request.route.has_own_names() && !request.headers.contains_key(AUTHORIZATION);
        if lacks_login && post.is_none() && request.route.is_upload(&request.method, path) {
            return refuse(request, NO_LOGIN_MESSAGE);
        }
        let mut request = request.clone();
        if mirrors.own_names.filters_audit(&request) {
            let Some(filtered) = mirrors.own_names.without_own_names(&request, body).await else {
                return refuse(&request, UNREADABLE_AUDIT_MESSAGE);
            };
            (request, body) = filtered;
        }
        let request = &request;
        let body = mirrors.packages.installs.watch_for_audit(request, body);
        if let Some(post) = post
            && (extensions.get::<ReadOnlyClient>().is_some()
                || lacks_login && post != ReadOnlyPost::Plain)
        {
            return mirrors.calls.forward_for_reader(request, post, body).boxed().await;
        }
        mirrors.entries.cache.forward(self.routes.load_full(), request, body, extensions).await
    }
}
