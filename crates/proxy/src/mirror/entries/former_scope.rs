//! Finds kept and imported entries after their route has got or lost its credentials, which changes its [`KeyScope`].
//!
//! | entry in the former scope | is read |
//! |---|---|
//! | imported at this route, or fetched anonymously | by all clients of the route |
//! | fetched with a client's login | by that login, until the service refuses it |
//! | fetched with the route's credentials | by no client |
//!
//! Nothing is stored under a former key, because other routes may read that key. Each member decides for the entries in its own cache.
use std::sync::Arc;

use futures_util::future::BoxFuture;
use http::HeaderMap;
use http::header::CACHE_CONTROL;
use straightway_mirrors::record::ArtifactRecord;
use straightway_mirrors::{ArtifactName, HubRequest, StorageForm};

use super::cache::MirrorEntries;
use super::keys::{self, KeyScope};
use super::reader::MirrorReader;
use super::records::{RecordReader, is_other_file};
use super::step_source::{MirrorResult, StepSource};
use crate::cache::response::ProxyResponse;
use crate::error::miss_as_none;
use crate::logged::LoggedResult as _;
use crate::origin::verdict::is_withdrawal;
use crate::reason::Reason;
use crate::reason::served::ProxyCacheOutcome;
use crate::request::ProxyRequest;
use crate::request::mirrored::{IMPORTED_HEADER, MirrorStep, parse_header};
use crate::route::spelling;
use crate::upstream::StatusClass;

const AT_ANY_AGE: &str = "only-if-cached, max-stale";

/// The stored counterpart of a cache request in the former scope of its route.
struct FormerEntry<'a> {
    entries: &'a Arc<MirrorEntries>,
    source: &'a StepSource,
    request: &'a ProxyRequest,
    key: String,
}

impl StepSource {
    /// Like [`Self::read_entry`], but an entry in the former scope saves a download, and answers if the service does not.
    pub(crate) async fn read_in_any_scope(
        self,
        entries: Arc<MirrorEntries>,
        request: Arc<ProxyRequest>,
    ) -> MirrorResult {
        if may_have_ledger_files(&entries)
            && !entries.store.may_contain(request.key())
            && let Some(former) = FormerEntry::find(&entries, &self, &request)
            && let Some(response) = former.read_before_service().await
        {
            return Ok(response);
        }
        let result = self.clone().read_entry(entries.cache.clone(), request.clone()).await;
        if result.as_ref().is_ok_and(|response| response.head.status().as_u16() < 400)
            || !may_have_ledger_files(&entries)
        {
            return result;
        }
        match FormerEntry::find(&entries, &self, &request) {
            Some(former) => former.replace_failure(result).await,
            None => result,
        }
    }
}

/// Returns the key of the entry in the former scope that answers `request` if the service fails.
pub(crate) async fn readable_former_key(
    entries: &Arc<MirrorEntries>,
    request: &ProxyRequest,
) -> Option<String> {
    let former = FormerEntry::find(entries, &StepSource::Cache, request)?;
    former.is_readable().await.then_some(former.key)
}

fn may_have_ledger_files(entries: &MirrorEntries) -> bool {
    entries.store.has_keeps()
        || entries.cache.record_source().is_some_and(|source| source.has_records())
}

impl<'a> FormerEntry<'a> {
    fn find(
        entries: &'a Arc<MirrorEntries>,
        source: &'a StepSource,
        request: &'a ProxyRequest,
    ) -> Option<Self> {
        let mirror_request = request.mirror_request.as_deref()?;
        let store = &entries.store;
        let reads_cache = request.route.settings.cache
            && (!matches!(source, StepSource::Origin)
                || matches!(mirror_request.step, MirrorStep::Name));
        // Any later answer to a login outranks its former proof.
        let is_outranked = request.is_private() && store.may_contain(request.key());
        if !reads_cache || request.is_for_shared_body() || is_outranked {
            return None;
        }
        let key = keys::key_in(KeyScope::Former, entries, request, mirror_request);
        let is_found = key != request.key()
            && store.may_contain(&key)
            && entries.cache.record_source()?.belongs_to_route(&key, &request.route);
        is_found.then_some(Self { entries, source, request, key })
    }

    /// A document is fetched again, because the service may show the new credentials another one.
    fn read_before_service(self) -> BoxFuture<'a, Option<ProxyResponse>> {
        Box::pin(async move {
            let directives = self.request.directives();
            let is_document =
                matches!(self.request.mirror_request.as_ref()?.form(), StorageForm::Document(_));
            if directives.no_cache || is_document && !directives.only_if_cached {
                return None;
            }
            self.read("only-if-cached").await
        })
    }

    fn replace_failure(self, failure: MirrorResult) -> BoxFuture<'a, MirrorResult> {
        Box::pin(async move {
            let Self { entries, request, source, .. } = self;
            let refusal = failure.as_ref().ok().map(|response| &response.head);
            let refusal = refusal
                .filter(|head| StatusClass::from_status(head.status()) != StatusClass::Outage);
            let is_final = refusal.is_some_and(|head| {
                request.is_private()
                    || !is_withdrawal(request, head.status())
                    || HubRequest::is_absent(head.status(), head.headers())
                    || !entries.store.is_kept_anywhere(&self.key)
            });
            let withdrawal = refusal.map(http::Response::status);
            if is_final {
                return failure;
            }
            let Some(mut response) = self.read(AT_ANY_AGE).await else {
                return failure;
            };
            if !request.directives().only_if_cached {
                response.override_result(ProxyCacheOutcome::Stale, Reason::OriginError);
                if let Some(status) =
                    withdrawal.filter(|_| !matches!(source, StepSource::DryRun(_)))
                {
                    entries.cache.warn_withdrawn(request, status);
                }
            }
            Ok(response)
        })
    }

    /// Reads the entry with `directives`, unless the request is `only-if-cached` and so has its own limit of age, or the
    /// entry is a kept file that all clients may read.
    async fn read(&self, directives: &str) -> Option<ProxyResponse> {
        let Self { entries, request, .. } = *self;
        if !self.is_readable().await {
            return None;
        }
        // No answer of the service would replace such a file or take it from its readers, and the former key cannot be renewed.
        let never_expires = !request.is_private() && entries.cache.is_fixed(request);
        let own_directives = parse_header::<String>(&request.headers, &CACHE_CONTROL)
            .filter(|_| request.directives().only_if_cached);
        let directives = if never_expires {
            AT_ANY_AGE
        } else {
            own_directives.as_deref().unwrap_or(directives)
        };
        // Without `no-store`, another member's answer from the current scope could be stored under the former key.
        let directives = format!("{directives}, no-store");
        let mut former = request.subrequest(request.method.clone(), request.headers.clone());
        former.headers.insert(CACHE_CONTROL, directives.try_into().ok()?);
        former.target.key.clone_from(&self.key);
        former.stripe_role = request.stripe_role;
        former.needs_verified = request.needs_verified;
        let result = self.source.clone().read_entry(entries.cache.clone(), Arc::new(former)).await;
        let response = miss_as_none(result).ok_or_log("a kept response cannot be read")??;
        if never_expires && self.contradicts_record(response.head.headers()).await {
            return None;
        }
        matches!(response.head.status().as_u16(), ..400 | 412 | 416).then_some(response)
    }

    /// Whether the entry's `headers` are those of another build than the kept one, which a later keep has taken in the current scope.
    async fn contradicts_record(&self, headers: &HeaderMap) -> bool {
        let Self { entries, request, .. } = *self;
        let Some(mirror_request) = request.mirror_request.as_deref() else { return false };
        let reader = MirrorReader::for_step(entries, request, mirror_request);
        let place = &mirror_request.located.place;
        RecordReader::load(reader, place).await.is_some_and(|records| {
            records.kept_file(place).is_some_and(|(_, file)| is_other_file(headers, file))
        })
    }

    async fn is_readable(&self) -> bool {
        let Self { entries, request, .. } = *self;
        if request.is_private() {
            // Only kept entries are revoked on all members.
            return entries.store.is_kept_anywhere(&self.key);
        }
        let entry = entries.store.uncounted().reopen(&self.key).await;
        let entry = entry.ok_or_log("a kept response cannot be opened").flatten();
        let is_marked = entry.is_some_and(|entry| {
            entry.head.headers().get(IMPORTED_HEADER).is_some_and(|mark| mark == "1")
        });
        let is_anonymous = !is_marked && request.route.settings.has_route_scoped_keys();
        is_anonymous || self.is_import_of_route(is_marked).await == Some(true)
    }

    /// Returns `None` if this member cannot tell, because its ledger is behind.
    async fn is_import_of_route(&self, is_marked: bool) -> Option<bool> {
        let Self { entries, request, .. } = *self;
        let source = entries.cache.record_source()?;
        let kind = request.preset()?;
        let place = &request.mirror_request.as_ref()?.located.place;
        let Some(subject) = kind.subject(place) else { return Some(is_marked) };
        let name = ArtifactName {
            kind,
            repository: subject.repository,
            version: subject.version,
            is_beginning: false,
        };
        let records = source.records(&name).await.unwrap_or_default();
        source.watch_changes()?;
        let root = request.route.root()?;
        let key_path = request.route.key_path();
        let (foreign, local): (Vec<_>, Vec<_>) = records
            .for_root(&root)
            .map(|record| &record.artifact)
            .partition(|record| record.is_imported_elsewhere(&key_path));
        if !is_marked {
            // Earlier releases did not mark imported entries, but all files of an own model are imported.
            return Some(
                local
                    .iter()
                    .any(|model| model.is_own && name.version.as_ref() == Some(&model.version)),
            );
        }
        // The file's URL does not settle this, because the route takes over the URLs of a deleted one that had a `host`.
        let has_file = |record: &ArtifactRecord| {
            record.chosen_files().any(|file| *spelling::path(&record.link_of(file)) == *place.path)
        };
        Some(foreign.is_empty() || local.into_iter().any(has_file))
    }
}
