//! Makes a hub's missing entry from its other entries, or fetches it at the commit that its client means.
use std::sync::Arc;
use std::time::Instant;

use futures_util::FutureExt as _;
use http::header::{IF_NONE_MATCH, RANGE};
use http::{HeaderMap, Method, Response};
use straightway_mirrors::HubRequest;

use super::fetch::{EntryFetch, OriginResult, to_origin_result};
use super::revoker::Revoker;
use crate::clock::now_ms;
use crate::mirror::entries::{fields, previous_version};
use crate::mirror::hub::Resolution;
use crate::mirror::service_calls::IndexReadError;
use crate::origin::peers::Peers;
use crate::origin::verdict::ResponseVerdict;
use crate::request::ProxyRequest;
use crate::request::mirrored::{MirrorRequest, MirrorStep, SharedBodyId};
use crate::route::LocatedResource;
use crate::upstream::{OriginBody, StatusClass};

/// One request from the cache to a hub.
pub(super) struct HubFetch<'a> {
    pub(super) fetch: EntryFetch<'a>,
    pub(super) revoker: Revoker<'a>,
}

impl HubFetch<'_> {
    /// Makes the missing entry from those that the node has, or else asks the service.
    pub(super) async fn derive_or_fetch(&self, method: Method, headers: HeaderMap) -> OriginResult {
        let EntryFetch { entries, request, mirror_request, .. } = self.fetch;
        // A member that may have missed a purge trusts no stored entry.
        let may_derive = method == Method::GET
            && !request.is_offline()
            && !request.directives().no_cache
            && entries.members().is_none_or(Peers::is_surely_current);
        let is_stale = headers.contains_key(IF_NONE_MATCH);
        let mut resolution = Resolution::AsRequested(None);
        match (self.fetch.hub_access().filter(|_| may_derive), &mirror_request.step) {
            (Some(access), MirrorStep::Name) => {
                resolution = access.resolve(mirror_request, is_stale).boxed().await;
            }
            (Some(access), MirrorStep::Body(body))
                if !is_stale
                    && !headers.contains_key(RANGE)
                    && !request.directives().only_if_cached =>
            {
                if let Some(copy) = access.copy_small_file(body).boxed().await {
                    return Ok(copy);
                }
            }
            _ => {}
        }
        match resolution {
            Resolution::Derived(name) => {
                Ok(previous_version::name_response(entries, request, name).await)
            }
            Resolution::AtCommit { located, asked_ms } => {
                self.fetch_and_judge(Some((located, asked_ms)), method, headers).await
            }
            Resolution::AsRequested(_branch_guard) => {
                self.fetch_and_judge(None, method, headers).await
            }
        }
    }

    /// Asks the service. If that refuses the login or has withdrawn the content, ends the access to what is stored.
    async fn fetch_and_judge(
        &self,
        at_commit: Option<(Arc<LocatedResource>, u64)>,
        method: Method,
        headers: HeaderMap,
    ) -> OriginResult {
        let sent_at = Instant::now();
        let result =
            to_origin_result(Box::pin(self.fetch_resolved(at_commit, method, headers)).await);
        if let Some(access) = self.fetch.hub_access()
            && is_refusal(self.fetch.request, &result)
        {
            access.note_refusal();
        }
        self.revoker.judge(sent_at, result).await
    }

    /// Asks for a branch's file at the commit in `at_commit`. Without that, asks for the requested URL, and learns the branch's commit.
    async fn fetch_resolved(
        &self,
        at_commit: Option<(Arc<LocatedResource>, u64)>,
        method: Method,
        headers: HeaderMap,
    ) -> Result<Response<OriginBody>, IndexReadError> {
        let access = self
            .fetch
            .hub_access()
            .filter(|_| matches!(self.fetch.mirror_request.step, MirrorStep::Name));
        if let Some((access, (located, asked_ms))) = access.zip(at_commit) {
            let mirror_request = &MirrorRequest { located, ..self.fetch.mirror_request.clone() };
            let mut name = Box::pin(
                EntryFetch { mirror_request, ..self.fetch }
                    .fetch_and_normalize(method.clone(), headers.clone()),
            )
            .await?;
            // The commit itself may be gone after a forced push.
            if StatusClass::from_status(name.status()) != StatusClass::Missing
                || HubRequest::is_absent(name.status(), name.headers())
            {
                access.expire_with_branch(&mut name, asked_ms);
                return Ok(name);
            }
        }
        let asked_ms = now_ms();
        let response = self.fetch_version(method, headers).await?;
        if let Some(access) = access {
            access.note_branch(&response, asked_ms);
        }
        Ok(response)
    }

    /// Fetches one specific version of a file. First requests the client's path, which may name a branch. A branch can move between any two
    /// range requests. If the response suggests that it has moved, retries with a path that names the exact version.
    async fn fetch_version(
        &self,
        method: Method,
        request_headers: HeaderMap,
    ) -> Result<Response<OriginBody>, IndexReadError> {
        let MirrorStep::Body(SharedBodyId { versioned_path: Some(path), .. }) =
            &self.fetch.mirror_request.step
        else {
            return self.fetch.fetch_and_normalize(method, request_headers).await;
        };
        let first_result =
            Box::pin(self.fetch.fetch_and_normalize(method.clone(), request_headers.clone())).await;
        let status = match &first_result {
            Ok(response) => response.status(),
            Err(IndexReadError::Status(status)) => *status,
            Err(_) => return first_result,
        };
        let may_have_moved = matches!(status.as_u16(), 403 | 404 | 409 | 410 | 416);
        let relocated = may_have_moved
            .then(|| {
                self.fetch.request.route.relocate(&self.fetch.mirror_request.located, path.clone())
            })
            .flatten();
        let Some(located) = relocated.map(Arc::new) else { return first_result };
        let mirror_request = &MirrorRequest { located, ..self.fetch.mirror_request.clone() };
        // If the retry fails, use the first response. The branch's current version is better than none.
        match Box::pin(
            EntryFetch { mirror_request, ..self.fetch }
                .fetch_and_normalize(method, request_headers),
        )
        .await
        {
            Ok(versioned_response) if !fields::is_outage(versioned_response.status()) => {
                Ok(versioned_response)
            }
            _ => first_result,
        }
    }
}

/// Whether a hub has denied the request's login, or hides the repository from it.
fn is_refusal(request: &ProxyRequest, result: &OriginResult) -> bool {
    let head = result.as_ref().map(|response| (response.status(), response.extensions()));
    ResponseVerdict::classify(request, head) == ResponseVerdict::Withdrawn
        || result.as_ref().is_ok_and(|response| {
            HubRequest::is_withdrawn(response.status(), response.headers(), request.is_private())
        })
}
