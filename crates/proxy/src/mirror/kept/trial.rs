//! Tries a client's `GET` as if the service were down, for health, `ls` and `verify`.
//!
//! A trial reads only this node's cache, and no file's body. It counts as no hit or pull, and does not affect eviction.
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use futures_util::future::BoxFuture;
use http::header::ACCEPT;
use http::{HeaderMap, HeaderValue, Method, Uri};
use straightway_caching::Failure;
use straightway_mirrors::{Family, StorageForm};

use crate::cache::decision::LookupDecision;
use crate::cache::respond::respond;
use crate::cache::response::CacheResult;
use crate::error::ProxyError;
use crate::key::{KeyForm, ResponseKey};
use crate::mirror::entries::keys::{KeyScope, key_suffixes};
use crate::mirror::entries::{ACCEPT_TABLE, DryRun, MirrorEntries, MirrorResult, StepSource};
use crate::mirror::server_handle::{ServerHandle, Stage};
use crate::origin::peers::Peers;
use crate::request::mirrored::{MirrorRequest, MirrorStep};
use crate::request::{ClientInfo, ProxyRequest};
use crate::route::{LocatedResource, Route};
use crate::upstream::refusal::refusal_in;

/// No client uses this host, so a page that is stored for one host only does not pass.
const HOST: &str = "trial.invalid";
/// Maximum number of a URL's keys that are searched for the proof of a login.
const MAX_KEYS: usize = 256;

/// What a client without a login gets for a path while the service is down.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TrialOutcome {
    /// The whole response.
    Served,
    /// The mirror's rules refuse the path, with this message.
    Refused(String),
    /// The response depends on the caches of other members.
    Elsewhere,
    /// Nothing, but a login may have a proof. A hashed key does not tell a login from a lost setting.
    MayNeedLogin,
    /// Nothing, because the file was fetched with credentials that the route has lost.
    NeedsRouteCredentials,
    /// Nothing.
    Failed,
    /// The disk is stalled, or this member may have missed changes.
    Unknown,
}

struct OutageDryRun {
    entries: Arc<MirrorEntries>,
    /// Whether the request has led to a body that this node does not have whole.
    lacks_body: AtomicBool,
}

/// Runs the trials.
#[derive(Debug)]
pub(crate) struct OutageTrials {
    pub(crate) entries: Arc<MirrorEntries>,
    pub(crate) server: ServerHandle,
}

impl OutageTrials {
    /// Tries `uri`, which `route` maps to `located`, and whose keys begin with `stem`.
    pub(crate) async fn try_without_service(
        &self,
        route: &Arc<Route>,
        uri: &Uri,
        located: &LocatedResource,
        stem: &str,
    ) -> TrialOutcome {
        // A list that is taken as a table need not be written out.
        let headers = HeaderMap::from_iter(
            route
                .preset()
                .filter(|preset| preset.family() == Family::Hub)
                .map(|_| (ACCEPT, HeaderValue::from_static(ACCEPT_TABLE))),
        );
        let request = Arc::new(ProxyRequest::new(
            route.clone(),
            HOST,
            Method::GET,
            uri.clone(),
            headers,
            ClientInfo::default(),
        ));
        let can_tell = || {
            !self.entries.store.is_stalled()
                && self.entries.members().is_none_or(Peers::is_surely_current)
        };
        let Some(preset) = route.preset().filter(|_| can_tell()) else {
            return TrialOutcome::Unknown;
        };
        let run = Arc::new(OutageDryRun {
            entries: self.entries.clone(),
            lacks_body: AtomicBool::new(false),
        });
        let result = self
            .server
            .serve_from(Stage::Rules(StepSource::DryRun(run.clone())), &request, preset)
            .await;
        if result.as_ref().is_ok_and(|response| response.head.status().as_u16() < 400) {
            return TrialOutcome::Served;
        }
        if let Some(message) = result.ok().and_then(|response| refusal_in(&response.head)) {
            return TrialOutcome::Refused(message);
        }
        let is_document = matches!(located.resource.form, StorageForm::Document(_));
        let is_member = self.entries.members().is_some();
        let outcome = if is_member
            && (run.lacks_body.load(Relaxed) || !self.entries.store.is_kept(stem))
        {
            TrialOutcome::Elsewhere
        } else {
            match self.find_other_readers(&request, located, stem).await {
                // A record may answer in place of the document, and other members may have its files.
                TrialOutcome::Failed | TrialOutcome::MayNeedLogin if is_document && is_member => {
                    TrialOutcome::Elsewhere
                }
                // A record may answer a login in place of the document.
                TrialOutcome::Failed if is_document => TrialOutcome::MayNeedLogin,
                outcome => outcome,
            }
        };
        if can_tell() { outcome } else { TrialOutcome::Unknown }
    }

    /// Tells from the keys of a file for whom it is stored, after `request` has not got it.
    async fn find_other_readers(
        &self,
        request: &ProxyRequest,
        located: &LocatedResource,
        stem: &str,
    ) -> TrialOutcome {
        let is_document = matches!(located.resource.form, StorageForm::Document(_));
        let located = Arc::new(located.clone());
        let is_in_scope = |key: &str, scope| {
            [MirrorStep::Name, MirrorStep::Whole].into_iter().any(|step| {
                let anonymous = MirrorRequest {
                    located: located.clone(),
                    step,
                    credentials: None,
                    index_entry: Arc::default(),
                };
                key_suffixes(scope, &self.entries, request, &anonymous)
                    .iter()
                    .any(|end| key.ends_with(end))
            })
        };
        let store = self.entries.store.uncounted();
        let mut keys = store.sorted_keys(&format!("{stem}#"), MAX_KEYS).await;
        keys.push(stem.to_owned());
        let mut outcome = None;
        for key in &keys {
            let parsed = ResponseKey::parse(key);
            if parsed.is_slice() || !parsed.is_looked_up_directly() {
                continue;
            }
            let Ok(entry) = store.reopen(key).await else { return TrialOutcome::Unknown };
            if entry.is_none_or(|entry| entry.head.status().as_u16() >= 400) {
                continue;
            }
            let is_current = is_in_scope(key, KeyScope::Current);
            let is_former = !is_current && is_in_scope(key, KeyScope::Former);
            if !is_current
                && !is_former
                && (parsed.form == KeyForm::Name || is_document && key != stem)
            {
                return TrialOutcome::MayNeedLogin;
            }
            if is_former && !request.route.settings.has_route_scoped_keys() {
                outcome = Some(TrialOutcome::NeedsRouteCredentials);
            }
            outcome.get_or_insert(TrialOutcome::Failed);
        }
        outcome.unwrap_or(if self.entries.members().is_some() {
            TrialOutcome::Elsewhere
        } else {
            TrialOutcome::Failed
        })
    }
}

impl DryRun for OutageDryRun {
    fn get<'a>(&'a self, request: &'a ProxyRequest) -> BoxFuture<'a, MirrorResult> {
        Box::pin(async move {
            let cache = &self.entries.cache;
            let store = self.entries.store.uncounted();
            let candidate = cache.look_up_in(&store, request, true).await;
            let lacks_body = match &candidate.response {
                Some(response) => response.entry().is_some_and(|entry| {
                    entry.sliced_body().is_some_and(|body| !store.has_all_slices(&body))
                }),
                None => request.is_for_shared_body(),
            };
            self.lacks_body.fetch_or(lacks_body, Relaxed);
            let (grant, result) = match LookupDecision::decide(request, &candidate, |_| {}) {
                _ if lacks_body => return Err(ProxyError::NotStored),
                LookupDecision::Serve(grant, result) => (grant, result),
                LookupDecision::Fetch(Some(stale), _) => {
                    let grant = cache.grant_in_outage(request, &stale, Failure::Unreachable);
                    (
                        grant.ok_or(ProxyError::NotStored)?,
                        CacheResult::origin_error(&stale.head, candidate.now),
                    )
                }
                _ => return Err(ProxyError::NotStored),
            };
            let is_document = request
                .mirror_request
                .as_ref()
                .is_some_and(|step| matches!(step.form(), StorageForm::Document(_)));
            let method = if is_document { request.method.clone() } else { Method::HEAD };
            let request = Arc::new(request.subrequest(method, request.headers.clone()));
            respond(cache, &request, &grant, result).await.map_err(|_| ProxyError::NotStored)
        })
    }

    fn pass(&self, _request: &ProxyRequest) -> MirrorResult {
        Err(ProxyError::NotStored)
    }
}
