//! Fallback responses for when the service fails or its response is unusable. [`SUBSTITUTES`] lists all fallbacks, and `explain` uses the
//! same list.
use std::pin::{Pin, pin};

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, poll_immediate};
use http::header::USER_AGENT;
use http::{HeaderMap, StatusCode};
use straightway_mirrors::record::image::subject_of_tag;
use straightway_mirrors::{Family, FreshnessClass, HubRequest, RequestedArtifact, StorageForm};

use crate::cache::response::ProxyResponse;
use crate::error::ProxyError;
use crate::logged::LoggedResult as _;
use crate::mirror::entries::{MirrorResult, RecordReader, StepSource};
use crate::mirror::hub::{Hub, ModelFallbacks};
use crate::mirror::image::RecordedImage;
use crate::mirror::kept::RecordRole;
use crate::mirror::lookup::{
    LateAnswer, ResourceLookup, SUBSTITUTE_DELAY, indicates_outage, is_valid_for_all_clients,
};
use crate::mirror::package::{PackagePages, Packages, RecordedPackage, WrittenIndexes};
use crate::mirror::responses::{GeneratedFromList, ResponseDependencies, local_response, stand_in};
use crate::origin::peers::Peers;
use crate::origin::verdict::is_withdrawal;
use crate::reason::Reason;
use crate::request::mirrored::MirrorStep;
use crate::upstream::{OriginError, StatusClass};

/// The fallbacks, in the order in which they are tried. If all fail, the client gets the original result of its request, which may be a
/// stale response.
const SUBSTITUTES: [Substitute; 13] = [
    Substitute::WrittenForStored,
    Substitute::TagOnPage,
    Substitute::Record,
    Substitute::OtherRevision,
    Substitute::OtherFormat,
    Substitute::VersionOnPage,
    Substitute::Public,
    Substitute::Alternative,
    Substitute::Written,
    Substitute::Alias,
    Substitute::NoRepository,
    Substitute::StandIn,
    Substitute::Absent,
];

#[derive(Clone, Copy)]
pub(crate) enum Substitute {
    /// An index of plain files that an offline node writes from its records, and that has precedence over a stored one.
    WrittenForStored,
    /// The document of the version that has a tag. The package's page decides which one that is, as it does for the clients that read it.
    TagOnPage,
    /// A response built from artifact records and their cached files.
    Record,
    /// The same file from another revision, or a response generated from the commit's file list.
    OtherRevision,
    /// The requested document in another `Accept` format. Failing that, the copy that the `warm` command stored, whose links are not
    /// rewritten for a particular host name.
    OtherFormat,
    /// The document of one version, taken from its package's page. A record comes first, because the page may be abbreviated.
    VersionOnPage,
    /// The response that an anonymous client would get. Some clients, such as dockerd, send their Docker Hub credentials to every mirror,
    /// so the service may refuse them even for public content.
    Public,
    /// A 404 that makes the client request its fallback path, such as the same index in another format. Sent only if that path is cached.
    Alternative,
    /// An index of plain files that the node writes from its records, because none is stored.
    Written,
    /// A redirect from a recorded model's alias to its real name.
    Alias,
    /// A 404 for an `OWNER/NAME` repository that is really a path inside a model. For example, `HfFileSystem` first requests
    /// `gpt2/config.json` as a repository, and tries the model `gpt2` only after a 404.
    NoRepository,
    /// What the kind of mirror makes up for a document that is about no package. Clients may store it, so in an outage it is sent only if a
    /// kept version needs it.
    StandIn,
    /// A 404 instead of a 504, because clients continue after a 404 but give up after a 504. An offline node sends it for an uncached
    /// package page, plain file or image signature. In an outage, it is also sent for a signature that a record lacks.
    Absent,
}

/// The reason why a request may need a fallback response.
enum SubstituteReason {
    /// The service is failing or unresponsive, or the node is offline, and no cached response exists.
    Outage,
    /// The service is failing or the node is offline, but a cached response exists. Holds its status and headers.
    Stale(StatusCode, HeaderMap),
    /// The service has removed or restricted the content, and responded with this status. The node may still have an eviction-protected
    /// copy.
    Withdrawn(StatusCode),
    /// The service does not offer the format in the client's `Accept` header (406).
    NotAcceptable,
    /// The service refuses the client.
    Refused,
    /// The service returned a package page, which may omit versions that the node keeps. Holds the page's headers.
    PackagePage(HeaderMap),
}

/// Answers one client's request for a resource, from the cache's entries or else from the fallbacks of its family.
pub(super) struct Substitutes<'a> {
    pub(super) lookup: &'a ResourceLookup<'a>,
    pub(super) hub: &'a Hub,
    pub(super) packages: &'a Packages,
}

impl<'a> Substitutes<'a> {
    fn model(&self) -> ModelFallbacks<'a> {
        ModelFallbacks { lookup: self.lookup, hub: self.hub }
    }

    fn pages(&self) -> PackagePages<'a> {
        PackagePages { lookup: self.lookup, caches: &self.packages.pages }
    }

    fn written(&self) -> WrittenIndexes<'a> {
        WrittenIndexes { lookup: self.lookup, caches: &self.packages.pages.written }
    }

    /// Answers the client's request, using a fallback if the service fails or its response is unusable.
    pub(super) async fn answer(&self) -> MirrorResult {
        let mut response_future = pin!(self.lookup.resolve_and_send());
        // Poll once first, so that a cache hit avoids the cost of the timer and the boxed fallback future.
        match poll_immediate(response_future.as_mut()).await {
            Some(Ok(response))
                if response.result.reason.is_none()
                    && response.head.status().as_u16() < 400
                    && !self.may_differ_from_service() =>
            {
                Ok(response)
            }
            early_result => Box::pin(self.await_or_substitute(early_result, response_future)).await,
        }
    }

    /// Whether the node may have to alter even a fresh cached response. This applies only to mutable resources, in two cases: the node is
    /// offline, or an index page may omit versions that the node protects from eviction.
    fn may_differ_from_service(&self) -> bool {
        let has_records =
            || self.lookup.entries.cache.record_source().is_some_and(|source| source.has_records());
        self.lookup.mirror_request.class() == FreshnessClass::Revalidate
            && (self.lookup.client_request.is_offline()
                || self.lookup.client_request.family().and_then(Family::package).is_some_and(
                    |kind| kind.stored_kind().is_some() && kind.plain_files().is_none(),
                ) && has_records())
    }

    async fn await_or_substitute(
        &self,
        early_result: Option<MirrorResult>,
        mut response_future: Pin<&mut impl Future<Output = MirrorResult>>,
    ) -> MirrorResult {
        let record_source = self.lookup.entries.cache.record_source();
        let record_watch = record_source.and_then(|source| source.watch_changes());
        let timely_result = match early_result {
            None => tokio::time::timeout(SUBSTITUTE_DELAY, response_future.as_mut()).await.ok(),
            early_result => early_result,
        };
        let mut result = if let Some(result) = timely_result {
            result
        } else {
            tokio::select! {
                biased;
                result = response_future => result,
                Some(substitute) = self.find_substitute(&SubstituteReason::Outage) => {
                    let late = self.continue_in_background();
                    if self.may_differ_from_service() {
                        self.pages().note_late_withdrawals(late);
                    }
                    return Ok(substitute);
                }
            }
        };
        if self.may_differ_from_service()
            && let Ok(response) = &result
            && self
                .pages()
                .note_withdrawals(&response.head, response.result, record_watch.as_ref())
                .boxed()
                .await
        {
            result = self.lookup.resolve_and_send().boxed().await;
        }
        for shortfall in self.substitute_reasons(&result) {
            if let Some(mut response) = self.find_substitute(&shortfall).await {
                if let (SubstituteReason::PackagePage(_), Ok(page)) = (&shortfall, &result) {
                    ResponseDependencies::mark_derived_from(page, &mut response);
                }
                return Ok(response);
            }
            // The service's 404 would make the client give up on a kept file that the other members serve.
            if matches!(
                shortfall,
                SubstituteReason::Withdrawn(StatusCode::NOT_FOUND | StatusCode::GONE)
            ) && self
                .lookup
                .entries
                .bodies
                .members()
                .is_some_and(|members| !members.is_surely_current() && members.lacks_majority())
                && self.lookup.entries.store.is_kept_anywhere(self.lookup.mirror_request.key())
            {
                return Err(ProxyError::NoMajority);
            }
            // Do not reuse this response, because the next request may find a fallback.
            if !matches!(&shortfall, SubstituteReason::PackagePage(headers) if self.pages().lists_kept_files(headers).await)
                && let Ok(response) = &mut result
            {
                ResponseDependencies::prevent_reuse(response);
            }
        }
        result
    }

    /// Returns the reasons why `result` may need a fallback, in the order in which to handle them. Empty if it can be sent as it is.
    fn substitute_reasons(&self, result: &MirrorResult) -> Vec<SubstituteReason> {
        let Ok(response) = result else {
            return vec![if is_refusal(result) {
                SubstituteReason::Refused
            } else {
                SubstituteReason::Outage
            }];
        };
        let status = response.head.status();
        let headers = response.head.headers();
        let is_offline = self.lookup.client_request.is_offline();
        let shortfall = match () {
            // Skip the fallbacks if the node generated this error itself. It would refuse a fallback too, after the same wait.
            () if status.is_server_error() && response.result.reason == Some(Reason::OwnAnswer) => {
                None
            }
            () if status == StatusCode::NOT_ACCEPTABLE => Some(SubstituteReason::NotAcceptable),
            () if is_refusal(result)
                && (self.lookup.mirror_request.credentials.is_some()
                    || !indicates_outage(response)) =>
            {
                Some(SubstituteReason::Refused)
            }
            () if indicates_outage(response) => Some(SubstituteReason::Outage),
            () if response.result.reason == Some(Reason::OriginError)
                || is_offline && status.is_client_error() =>
            {
                Some(SubstituteReason::Stale(status, headers.clone()))
            }
            () if !self.may_differ_from_service() => None,
            () if is_offline => Some(SubstituteReason::Stale(status, headers.clone())),
            () => matches!(status.as_u16(), 200 | 304)
                .then(|| SubstituteReason::PackagePage(headers.clone())),
        };
        // It is not a withdrawal if the hub still serves the repository and only reports that the file does not exist.
        let is_withdrawn = status.is_client_error()
            && !HubRequest::is_absent(status, headers)
            && self.lookup.entries.store.has_keeps()
            && is_withdrawal(&self.lookup.request(self.lookup.first_steps().0, None), status);
        is_withdrawn
            .then_some(SubstituteReason::Withdrawn(status))
            .into_iter()
            .chain(shortfall)
            .collect()
    }

    /// Tries the fallbacks in order, and returns the first response.
    fn find_substitute<'b>(
        &'b self,
        shortfall: &'b SubstituteReason,
    ) -> BoxFuture<'b, Option<ProxyResponse>> {
        Box::pin(async move {
            match shortfall {
                SubstituteReason::Withdrawn(_) if !self.is_kept().boxed().await => return None,
                SubstituteReason::Refused => self.remove_name_entry().await,
                _ => {}
            }
            for substitute in SUBSTITUTES {
                let Some(attempt) = self.try_substitute(substitute, shortfall) else { continue };
                let fallback = attempt.await.filter(|response| match shortfall {
                    SubstituteReason::Withdrawn(status) => {
                        self.may_serve_withdrawn(response, *status)
                    }
                    _ => !self.would_grant_at_office(response),
                });
                if let Some(mut fallback) = fallback {
                    ResponseDependencies::prevent_reuse(&mut fallback);
                    return Some(fallback);
                }
            }
            None
        })
    }

    /// Whether `response` describes a file from a list alone, for a client that is a node. That would take it for its own client's right to
    /// read the file, but a gated model shows its list to all.
    fn would_grant_at_office(&self, response: &ProxyResponse) -> bool {
        let agent = self.lookup.client_request.headers.get(USER_AGENT);
        self.lookup.mirror_request.form() == StorageForm::Blob
            && response.head.status().is_success()
            && response.head.extensions().get::<GeneratedFromList>().is_some()
            && agent.is_some_and(|agent| agent.as_bytes().starts_with(b"straightway/"))
    }

    /// Returns a future that tries the fallback `substitute`, or `None` if that fallback does not apply to the failure `shortfall`.
    fn try_substitute<'b>(
        &'b self,
        substitute: Substitute,
        shortfall: &'b SubstituteReason,
    ) -> Option<BoxFuture<'b, Option<ProxyResponse>>> {
        use SubstituteReason::{NotAcceptable, Outage, PackagePage, Refused, Stale, Withdrawn};
        let mark =
            |fallback: Option<_>| fallback.map(|response| self.lookup.mark_as_substitute(response));
        let from_page = || self.packages.version_documents.answer(self.pages()).map(mark).boxed();
        let is_offline = self.lookup.client_request.is_offline();
        Some(match (substitute, shortfall) {
            (Substitute::WrittenForStored, Outage | Stale(..)) => {
                async { self.written().answer(true).await }.boxed()
            }
            (Substitute::Written, Outage) => async { self.written().answer(false).await }.boxed(),
            (Substitute::Written, Stale(status, _)) if status.is_client_error() => {
                async { self.written().answer(false).await }.boxed()
            }
            (Substitute::Record, Outage | Withdrawn(_)) => {
                self.answer_from_records(None).map(mark).boxed()
            }
            (Substitute::Record, Stale(status, last_headers)) => self
                .answer_from_records((status.as_u16() < 400).then_some(last_headers))
                .map(mark)
                .boxed(),
            (Substitute::Record, PackagePage(headers)) => {
                async { self.pages().with_kept_versions(headers).await }.boxed()
            }
            (Substitute::OtherRevision, Outage | Withdrawn(_)) => {
                async { self.model().answer_from_known_files().await }.map(mark).boxed()
            }
            (Substitute::OtherRevision, Stale(_, last_headers)) => {
                async { self.model().file_in_newer_commit(last_headers).await }.map(mark).boxed()
            }
            (Substitute::OtherFormat, Outage | Withdrawn(_)) => self
                .lookup
                .stored_elsewhere()
                .map(|stored| stored.filter(|response| !self.lookup.lacks_dates(response)))
                .map(mark)
                .boxed(),
            (Substitute::OtherFormat, NotAcceptable) => self
                .lookup
                .run_in_other_format()
                .map(|result| {
                    result.ok_or_log("a document cannot be fetched in its other format")?
                })
                .boxed(),
            (Substitute::TagOnPage, Outage) if !self.names_version() => from_page(),
            (Substitute::TagOnPage, Stale(..)) if is_offline && !self.names_version() => {
                from_page()
            }
            (Substitute::VersionOnPage, Outage) if self.names_version() => from_page(),
            (Substitute::Public, Withdrawn(_)) => self.stored_for_anonymous().boxed(),
            (Substitute::Public, Refused) => self
                .answer_anonymously()
                .map(|result| result.ok_or_log("an anonymous request has failed")?)
                .boxed(),
            (Substitute::Alternative, Outage) => self.lookup.refer_to_alternative().boxed(),
            (Substitute::Alias, Outage) => async {
                self.model().reader().redirect_of_alias(&self.model().hub_request()?).await
            }
            .boxed(),
            (Substitute::NoRepository, Outage) => async {
                self.model().reader().not_found_if_entry(&self.model().hub_request()?).await
            }
            .boxed(),
            (Substitute::StandIn, Outage) => async { self.stand_in() }.map(mark).boxed(),
            (Substitute::Absent, Outage) if is_offline => {
                async { self.not_found_if_absent(&OriginError::Offline.to_string()).await }.boxed()
            }
            (Substitute::Absent, Outage) => self.not_found_if_unsigned().boxed(),
            _ => return None,
        })
    }

    /// Builds a response from the artifact records. `last_headers` holds the headers of the service's last non-error response. Returns
    /// `None` if the records cannot answer the request, or would only repeat that last response.
    async fn answer_from_records(&self, last_headers: Option<&HeaderMap>) -> Option<ProxyResponse> {
        let located = &self.lookup.mirror_request.located;
        let records = RecordReader::load(self.lookup.reader(), &located.place).await?;
        let role = RecordRole::Substitute(last_headers);
        match records.kind.family() {
            Family::Hub if records.all().is_empty() => None,
            Family::Hub => self.model().answer_from_records(last_headers).await,
            Family::Image => RecordedImage { lookup: self.lookup, records: &records, role }
                .answer()
                .boxed()
                .await
                .ok()?,
            Family::Package(_) => RecordedPackage { pages: self.pages(), records: &records, role }
                .answer()
                .boxed()
                .await
                .ok()?,
        }
    }

    fn names_version(&self) -> bool {
        let place = &self.lookup.mirror_request.located.place;
        let subject = self.lookup.client_request.preset().and_then(|preset| preset.subject(place));
        subject.is_some_and(|subject| subject.version.is_some())
    }

    fn stand_in(&self) -> Option<ProxyResponse> {
        let request = self.lookup.client_request;
        let located = &self.lookup.mirror_request.located;
        let response = stand_in(request, &located.place.path)?;
        let is_needed =
            request.is_offline() || self.lookup.entries.store.is_kept_anywhere(&located.target.key);
        is_needed.then_some(response)
    }

    async fn stored_for_anonymous(&self) -> Option<ProxyResponse> {
        let whole_request = self
            .lookup
            .first_steps()
            .1
            .filter(|mirror_request| matches!(mirror_request.step, MirrorStep::Whole));
        Some(self.lookup.find_last_good(None, whole_request.as_ref()).await?.1)
    }

    async fn answer_anonymously(&self) -> Result<Option<ProxyResponse>, ProxyError> {
        if self.lookup.mirror_request.credentials.is_none() {
            return Ok(None);
        }
        let mirror_request = self.lookup.mirror_request.without_login();
        let anonymous_lookup =
            ResourceLookup { mirror_request, source: self.lookup.source.clone(), ..*self.lookup };
        let response = Substitutes { lookup: &anonymous_lookup, ..*self }.answer().await?;
        Ok(is_valid_for_all_clients(&response).then_some(response))
    }

    /// Returns a 404 for a package page, plain file or image signature that is known not to be cached. A 404 for a package page makes the client try
    /// its next package index, so use this for package pages only with `--offline`.
    async fn not_found_if_absent(&self, message: &str) -> Option<ProxyResponse> {
        let located = &self.lookup.mirror_request.located;
        let preset = self.lookup.client_request.preset()?;
        let bodies = &self.lookup.entries.bodies;
        let members = bodies.members();
        let lacks_member = members.is_some_and(Peers::has_unreachable_member);
        let is_probe = match preset.family().plain_files() {
            Some(kind) => {
                let subject = preset.subject(&located.place);
                let may_be_unreachable = lacks_member && self.is_recorded(subject).await;
                kind.is_absent_offline(&located.place.path) && !may_be_unreachable
            }
            None => self.is_page_or_signature(lacks_member).await?,
        };
        // Send a 404 only if this node knows what is stored. It cannot know that without a serve lease, or while its disk is stalled.
        let may_serve =
            |members: &Peers| members.is_surely_current() || members.serves_without_majority();
        let is_view_current = !bodies.store.is_stalled() && members.is_none_or(may_serve);
        let response = preset.absence(&located.place.path, message);
        (is_probe && is_view_current && !bodies.store.is_kept_anywhere(&located.target.key)).then(
            || local_response(self.lookup.client_request, preset, response, Reason::OwnAnswer),
        )
    }

    /// Whether the records have the version of `subject`, or cannot be read.
    async fn is_recorded(&self, subject: Option<RequestedArtifact>) -> bool {
        let Some(version) = subject.and_then(|subject| subject.version) else { return false };
        let place = &self.lookup.mirror_request.located.place;
        let records = RecordReader::load(self.lookup.reader(), place).await;
        records.is_none_or(|records| records.has_version(&version))
    }

    /// Whether the client asks for the signature of an image that it may read, or for a page whose versions no other member may have.
    async fn is_page_or_signature(&self, lacks_member: bool) -> Option<bool> {
        let located = &self.lookup.mirror_request.located;
        let records = RecordReader::load(self.lookup.reader(), &located.place).await?;
        let name = &records.name.repository;
        if let Some(image) = records.name.version.as_deref().and_then(subject_of_tag) {
            return Some(records.may_read(&format!("{name}/manifests/{image}")).await);
        }
        let page = records.kind.rules().page(name, &located.place.path)?;
        let may_be_unreachable =
            lacks_member && records.all().iter().any(|record| page.lists(&record.artifact));
        Some(matches!(located.resource.form, StorageForm::Document(_)) && !may_be_unreachable)
    }

    /// Returns a 404 for an image signature, if the image's record does not list the signature's tag. The registry's own 404 is neither
    /// kept nor replicated. A single node does this only for a kept image.
    async fn not_found_if_unsigned(&self) -> Option<ProxyResponse> {
        let records =
            RecordReader::load(self.lookup.reader(), &self.lookup.mirror_request.located.place)
                .await?;
        let tag = records.name.version.as_ref()?;
        let all_records = records.all();
        let manifest = format!("manifests/{}", subject_of_tag(tag)?);
        let is_recorded = all_records
            .iter()
            .filter(|record| record.is_kept || self.lookup.entries.members().is_some())
            .flat_map(|record| &record.artifact.files)
            .any(|file| file.name == manifest);
        if !is_recorded || all_records.iter().any(|record| record.tags.contains_key(tag)) {
            return None;
        }
        self.not_found_if_absent("the registry fails, and the stored image has no such signature")
            .await
    }

    /// Whether the requested URL, or the hub commit that it belongs to, is kept (protected from eviction).
    async fn is_kept(&self) -> bool {
        match self
            .model()
            .hub_request()
            .or_else(|| self.model().reader().list_of_page(&self.lookup.node_path()))
        {
            _ if self.lookup.entries.store.is_kept_anywhere(self.lookup.mirror_request.key()) => {
                true
            }
            Some(hub_request) => self.model().reader().is_kept_commit(&hub_request).await,
            None => false,
        }
    }

    /// Whether the fallback `response` may be served although the service has withdrawn the content with `status`. Logs the withdrawal if
    /// content is served.
    fn may_serve_withdrawn(&self, response: &ProxyResponse, status: StatusCode) -> bool {
        if response.head.status().as_u16() >= 400 {
            return HubRequest::is_absent(response.head.status(), response.head.headers());
        }
        // Do not answer a file request from the file list alone, because a gated model shows its list to clients that may not read its
        // files.
        let is_file = !matches!(self.lookup.mirror_request.form(), StorageForm::Document(_));
        let may_serve = !is_file || response.head.extensions().get::<GeneratedFromList>().is_none();
        if may_serve && !matches!(self.lookup.source, StepSource::DryRun(_)) {
            self.lookup
                .entries
                .cache
                .warn_withdrawn(&self.lookup.request(self.lookup.first_steps().0, None), status);
        }
        may_serve
    }

    /// Removes the cache entry that maps the file's URL to its stored body for anonymous clients. Called after the service has refused the
    /// file, so that the node does not serve the file during the next outage.
    async fn remove_name_entry(&self) {
        let is_anonymous_file = self.lookup.mirror_request.form() == StorageForm::File
            && self.lookup.mirror_request.credentials.is_none();
        if is_anonymous_file && !matches!(self.lookup.source, StepSource::DryRun(_)) {
            let name_request = self.lookup.request(MirrorStep::Name, None);
            let store = &self.lookup.entries.store;
            if !store.is_kept_anywhere(name_request.key()) {
                store.remove(name_request.key()).await;
            }
        }
    }

    fn continue_in_background(&self) -> LateAnswer {
        let cache = self.lookup.entries.cache.clone();
        let request = self.lookup.request(self.lookup.first_steps().0, None);
        let response_future = self.lookup.source.clone().read_entry(cache, request);
        LateAnswer::spawn(&self.lookup.entries.background, response_future)
    }
}

fn is_refusal(result: &MirrorResult) -> bool {
    match result {
        Ok(response) => StatusClass::from_status(response.head.status()) == StatusClass::Denied,
        Err(ProxyError::Origin(error) | ProxyError::Unconfirmed(error)) => {
            matches!(**error, OriginError::NotLinked(_) | OriginError::Forbidden(_))
        }
        Err(ProxyError::NotStored | ProxyError::NoMajority) => false,
    }
}
