//! Explains a mirror request by a dry run, in which each cache request returns a prediction instead of a real response.
use std::sync::Arc;

use futures_util::future::BoxFuture;
use http::header::ETAG;
use http::{Extensions, Response, StatusCode};
use parking_lot::Mutex;
use straightway_caching::{CacheStatus, Forward};
use straightway_mirrors::{HubRequest, Preset, StorageForm};

use super::{RequestExplainer, RequestPrediction, StoredResponseInfo};
use crate::cache::response::{CacheResult, ProxyBody, ProxyResponse};
use crate::error::ProxyError;
use crate::mirror::entries::{DryRun, StepSource};
use crate::mirror::serve::MirrorService;
use crate::reason::Reason;
use crate::reason::served::ProxyCacheOutcome;
use crate::request::ProxyRequest;
use crate::request::mirrored::{DIGEST_HEADER, MirrorStep, set_header};
use crate::upstream::refusal::refusal_in;

struct ExplainDryRun {
    mirrors: Arc<MirrorService>,
    /// The prediction for the most recent lookup that found a name entry. A name entry is a bodiless response that points to a shared body.
    name_finding: Mutex<Option<RequestPrediction>>,
    /// The prediction for the last cache request that would get no response.
    failure_finding: Mutex<Option<RequestPrediction>>,
}

pub(super) async fn explain(
    mirrors: &Arc<MirrorService>,
    request: &Arc<ProxyRequest>,
    preset: &'static dyn Preset,
) -> RequestPrediction {
    let dry_run = Arc::new(ExplainDryRun {
        mirrors: mirrors.clone(),
        name_finding: Mutex::default(),
        failure_finding: Mutex::default(),
    });
    let explainer = RequestExplainer::new(mirrors);
    match mirrors.serve(request, preset, StepSource::DryRun(dry_run.clone())).await {
        Ok(mut response) => {
            let CacheResult { served, reason, .. } = response.result;
            if let Some(last_finding) = response.head.extensions_mut().remove::<RequestPrediction>()
            {
                return RequestPrediction { served, reason, ..last_finding };
            }
            if let Some(failure_finding) =
                dry_run.failure_finding.lock().take().filter(|_| reason == Some(Reason::OwnAnswer))
            {
                return failure_finding;
            }
            let error = refusal_in(&response.head);
            RequestPrediction { error, ..explainer.prediction(request, served, reason) }
        }
        Err(error) => dry_run
            .failure_finding
            .lock()
            .take()
            .unwrap_or(explainer.failure_prediction(request, &error)),
    }
}

impl DryRun for ExplainDryRun {
    fn get<'a>(
        &'a self,
        request: &'a ProxyRequest,
    ) -> BoxFuture<'a, Result<ProxyResponse, ProxyError>> {
        Box::pin(async move {
            let finding = RequestExplainer::new(&self.mirrors).explain_step(request).await;
            let is_stored =
                !finding.served.waits_for_origin() || finding.reason == Some(Reason::OtherMember);
            if request.directives().only_if_cached && !is_stored && !request.client.is_member {
                return Err(ProxyError::NotStored);
            }
            // Return the real content when the mirror is looking for a substitute response, because it has to read these lists and name
            // entries.
            let needs_body = request.directives().max_stale.is_some()
                && request.mirror_request.as_ref().is_some_and(|mirror_request| {
                    matches!(mirror_request.step, MirrorStep::Name)
                        || matches!(mirror_request.located.resource.form, StorageForm::Document(_))
                });
            let mut response = self.respond(request, finding)?;
            if needs_body && !request.client.is_member {
                let subrequest =
                    Arc::new(request.subrequest(request.method.clone(), request.headers.clone()));
                let ProxyResponse { head, body, .. } =
                    self.mirrors.entries.cache.get(&subrequest, Extensions::new).await?;
                *response.head.headers_mut() = head.into_parts().0.headers;
                response.body = body;
            }
            Ok(response)
        })
    }

    fn pass(&self, request: &ProxyRequest) -> Result<ProxyResponse, ProxyError> {
        self.respond(
            request,
            RequestExplainer::new(&self.mirrors).bypass_prediction(request, Reason::PassedOn),
        )
    }
}

impl ExplainDryRun {
    fn respond(
        &self,
        request: &ProxyRequest,
        finding: RequestPrediction,
    ) -> Result<ProxyResponse, ProxyError> {
        let RequestPrediction { served, reason, .. } = finding;
        let would_fail =
            finding.stored.is_none() && RequestExplainer::new(&self.mirrors).is_in_outage(request);
        if served == ProxyCacheOutcome::Failed || would_fail {
            *self.failure_finding.lock() = Some(finding);
            return Err(ProxyError::NotStored);
        }
        let mut head = expected_head(&finding);
        let finding =
            match request.mirror_request.as_ref().map(|mirror_request| &mirror_request.step) {
                Some(MirrorStep::Name) if finding.stored.is_some() => {
                    self.name_finding.lock().insert(finding).clone()
                }
                Some(MirrorStep::Body(_)) => {
                    merge_name_and_body(self.name_finding.lock().clone(), finding)
                }
                _ => finding,
            };
        head.extensions_mut().insert(finding);
        let result = CacheResult { status: CacheStatus::forwarded(Forward::Miss), served, reason };
        Ok(ProxyResponse { head, body: ProxyBody::Empty, result })
    }
}

/// Builds the response head that `finding` predicts, for the mirror's dry run. An unknown status becomes 304, because the mirror makes no
/// further requests after a 304.
fn expected_head(finding: &RequestPrediction) -> Response<()> {
    let last_unstored =
        finding.last.as_ref().filter(|_| finding.served == ProxyCacheOutcome::Bypass);
    let error_status = last_unstored
        .and_then(|last_unstored| last_unstored.status)
        .filter(|status| *status >= 400);
    let status = error_status.or(finding.stored.as_ref().map(|stored| stored.status));
    let mut head = Response::new(());
    *head.status_mut() =
        status.and_then(|status| status.try_into().ok()).unwrap_or(StatusCode::NOT_MODIFIED);
    *head.headers_mut() = finding.fields.clone();
    // Restore what identifies the body from `stored`, because a prediction from another member carries no headers.
    if let Some(stored) = &finding.stored {
        for (name, value) in [(ETAG, &stored.etag), (DIGEST_HEADER, &stored.digest)] {
            if let Some(value) = value {
                set_header(head.headers_mut(), name, value.clone());
            }
        }
        if let Some(commit) = &stored.commit {
            HubRequest::set_commit(head.headers_mut(), commit);
        }
    }
    head
}

/// Merges the predictions for a name entry (a bodiless response that points to a shared body) and for that body. The length and slices come
/// from `body`, and the freshness from `name`.
fn merge_name_and_body(
    name: Option<RequestPrediction>,
    body: RequestPrediction,
) -> RequestPrediction {
    let Some(name) = name else { return body };
    let stored_pair = body.stored.clone().zip(name.stored.clone());
    let stored = stored_pair.map(|(body_facts, name)| StoredResponseInfo {
        len: body_facts.len,
        slices: body_facts.slices,
        ..name
    });
    let uses_name_finding =
        body.served == ProxyCacheOutcome::Hit && name.served != ProxyCacheOutcome::Hit;
    RequestPrediction { stored, ..if uses_name_finding { name } else { body } }
}
