//! What a client gets in place of the answer to its own request. [`SUBSTITUTES`] is the one list of that, also for `explain`.
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, poll_immediate};
use http::{HeaderMap, StatusCode};
use straightway_caching::ResponseDirectives;
use straightway_mirrors::record::ArtifactShape;
use straightway_mirrors::record::image::subject_of_tag;
use straightway_mirrors::{Class, Form, HubRequest, Preset};

use super::known::FromList;
use super::{Answer, MirrorVisit, SILENT_ORIGIN_TIMEOUT, has_failed, own_answer};
use crate::cache::response::ProxyResponse;
use crate::error::ProxyError;
use crate::mirror::hot::AnswerBasis;
use crate::mirror::recorded::RecordReader;
use crate::mirror::steps::StepSource;
use crate::origin::peers::Peers;
use crate::origin::verdict::is_withdrawal;
use crate::reason::Reason;
use crate::request::mirrored::{MirrorRequest, MirrorStep};
use crate::upstream::{OriginError, StatusClass};

/// How long a silent service is awaited before substitutes are tried. It exceeds [`SILENT_ORIGIN_TIMEOUT`], so that a
/// stored response for the URL itself goes first.
pub(in crate::mirror) const KNOWN_AFTER: Duration =
    SILENT_ORIGIN_TIMEOUT.saturating_add(Duration::from_millis(500));

/// The substitutes in the order in which they are tried. If none has an answer, the client gets the result of its own
/// request, which may be a stale response.
const SUBSTITUTES: [Substitute; 8] = [
    Substitute::Record,
    Substitute::OtherRevision,
    Substitute::OtherForm,
    Substitute::Public,
    Substitute::Alternative,
    Substitute::Alias,
    Substitute::NoRepository,
    Substitute::Absent,
];

#[derive(Clone, Copy)]
enum Substitute {
    /// An answer made from the recorded and stored artifacts.
    Record,
    /// The same file under another name, or what the list of its commit says.
    OtherRevision,
    /// The same document for another `Accept`, or for another host.
    OtherForm,
    /// The response for a client without a login. dockerd, for one, sends its login for Docker Hub to every mirror.
    Public,
    /// A 404 that sends the client on to a stored form of an index at another path.
    Alternative,
    /// The redirect from another name of a recorded model.
    Alias,
    /// The 404 for a file of a model without an owner, which the client has taken for `OWNER/NAME`.
    NoRepository,
    /// The 404 of an offline node, for documents that clients probe for. They would give up after a 504.
    Absent,
}

/// Why the answer to a client's own request may need a substitute.
enum Shortfall {
    /// The service fails, is silent or is not asked, and has left no answer.
    Outage,
    /// The service fails or is not asked, and its last answer is served, with this status and these fields.
    Stale(StatusCode, HeaderMap),
    /// The service has removed or closed kept content with this status.
    Withdrawn(StatusCode),
    /// The service lacks the form that the client accepts.
    NotAcceptable,
    /// The service refuses the client.
    Refused,
    /// The service has sent a page with these fields, which may lack kept versions.
    Answered(HeaderMap),
}

impl MirrorVisit<'_> {
    /// Answers the client, with a substitute if the service's answer falls short.
    pub(super) async fn answer(&self) -> Answer {
        let mut running = pin!(self.run());
        // A hit needs neither a timer nor the state of the other cases.
        match poll_immediate(running.as_mut()).await {
            Some(Ok(response))
                if response.result.reason.is_none()
                    && response.head.status().as_u16() < 400
                    && !self.may_differ_from_service() =>
            {
                Ok(response)
            }
            early => Box::pin(self.or_substitute(early, running)).await,
        }
    }

    /// Whether even a fresh answer of the service may be the wrong one.
    fn may_differ_from_service(&self) -> bool {
        let has_records =
            || self.mirrors.cache.record_source().is_some_and(|source| source.has_records());
        self.mirrored.located.resource.class == Class::Revalidate
            && (self.client.route.settings.offline
                || self.client.preset().is_some_and(Preset::has_index_pages) && has_records())
    }

    async fn or_substitute(
        &self,
        early: Option<Answer>,
        mut running: Pin<&mut impl Future<Output = Answer>>,
    ) -> Answer {
        let in_time = match early {
            None => tokio::time::timeout(KNOWN_AFTER, running.as_mut()).await.ok(),
            early => early,
        };
        let mut answer = if let Some(answer) = in_time {
            answer
        } else {
            tokio::select! {
                biased;
                answer = running => answer,
                Some(known) = self.substitute(&Shortfall::Outage) => {
                    self.go_on_without_client();
                    return Ok(known);
                }
            }
        };
        for shortfall in self.shortfalls(&answer) {
            if let Some(mut response) = self.substitute(&shortfall).await {
                if let (Shortfall::Answered(_), Ok(page)) = (&shortfall, &answer) {
                    AnswerBasis::derive_from(page, &mut response);
                }
                return Ok(response);
            }
            // The next request may find a substitute.
            if !matches!(&shortfall, Shortfall::Answered(fields) if self.lists_kept_files(fields).await)
                && let Ok(response) = &mut answer
            {
                AnswerBasis::forget(response);
            }
        }
        answer
    }

    /// The reasons for which an answer may need a substitute, the most likely first.
    fn shortfalls(&self, answer: &Answer) -> Vec<Shortfall> {
        let Ok(response) = answer else {
            return vec![if is_refusal(answer) { Shortfall::Refused } else { Shortfall::Outage }];
        };
        let status = response.head.status();
        let fields = response.head.headers();
        let is_offline = self.client.route.settings.offline;
        let plain = match () {
            // The node itself refuses, and would refuse a substitute after the same wait.
            () if status.is_server_error() && response.result.reason == Some(Reason::OwnAnswer) => {
                None
            }
            () if status == StatusCode::NOT_ACCEPTABLE => Some(Shortfall::NotAcceptable),
            () if is_refusal(answer)
                && (self.mirrored.credentials.is_some() || !has_failed(response)) =>
            {
                Some(Shortfall::Refused)
            }
            () if has_failed(response) => Some(Shortfall::Outage),
            () if response.result.reason == Some(Reason::OriginError)
                || is_offline && status.is_client_error() =>
            {
                Some(Shortfall::Stale(status, fields.clone()))
            }
            () if !self.may_differ_from_service() => None,
            () if is_offline => Some(Shortfall::Stale(status, fields.clone())),
            () => matches!(status.as_u16(), 200 | 304).then(|| Shortfall::Answered(fields.clone())),
        };
        // A hub that shows the repository and only lacks the file has withdrawn nothing.
        let is_withdrawn = status.is_client_error()
            && !HubRequest::is_absent(status, fields)
            && self.mirrors.store.has_keeps()
            && is_withdrawal(&self.request(self.first_steps().0, None), status);
        is_withdrawn.then_some(Shortfall::Withdrawn(status)).into_iter().chain(plain).collect()
    }

    /// The first substitute that has an answer.
    fn substitute<'b>(&'b self, shortfall: &'b Shortfall) -> BoxFuture<'b, Option<ProxyResponse>> {
        Box::pin(async move {
            match shortfall {
                Shortfall::Withdrawn(_) if !self.is_kept().boxed().await => return None,
                Shortfall::Refused => self.forget_name().await,
                _ => {}
            }
            for substitute in SUBSTITUTES {
                let Some(trying) = self.attempt(substitute, shortfall) else { continue };
                let found = trying.await.filter(|response| match shortfall {
                    Shortfall::Withdrawn(status) => self.outlasts_withdrawal(response, *status),
                    _ => true,
                });
                if let Some(mut found) = found {
                    AnswerBasis::forget(&mut found);
                    return Some(found);
                }
            }
            None
        })
    }

    /// The future that tries one substitute. `None` if that substitute does not apply to this shortfall.
    fn attempt<'b>(
        &'b self,
        substitute: Substitute,
        shortfall: &'b Shortfall,
    ) -> Option<BoxFuture<'b, Option<ProxyResponse>>> {
        use Shortfall::{Answered, NotAcceptable, Outage, Refused, Stale, Withdrawn};
        let mark = |found: Option<_>| found.map(|response| self.standing_in(response));
        Some(match (substitute, shortfall) {
            (Substitute::Record, Outage | Withdrawn(_)) => self.recorded(None).map(mark).boxed(),
            (Substitute::Record, Stale(status, last)) => {
                self.recorded(Some(last).filter(|_| status.as_u16() < 400)).map(mark).boxed()
            }
            (Substitute::Record, Answered(fields)) => self.with_kept_versions(fields).boxed(),
            (Substitute::OtherRevision, Outage | Withdrawn(_)) => self.known().map(mark).boxed(),
            (Substitute::OtherRevision, Stale(_, last)) => self.newer_than(last).map(mark).boxed(),
            (Substitute::OtherForm, Outage | Withdrawn(_)) => {
                self.stored_elsewhere().map(mark).boxed()
            }
            (Substitute::OtherForm, NotAcceptable) => self.run_in_other_form().boxed(),
            (Substitute::Public, Withdrawn(_)) => self.stored_for_everybody().boxed(),
            (Substitute::Public, Refused) => self.answer_for_everybody().boxed(),
            (Substitute::Alternative, Outage) => self.refer_to_alternative().boxed(),
            (Substitute::Alias, Outage) => {
                async { self.reader().redirect_of_alias(&self.hub_request()?).await }.boxed()
            }
            (Substitute::NoRepository, Outage) => {
                async { self.reader().absence_of_entry(&self.hub_request()?).await }.boxed()
            }
            (Substitute::Absent, Outage) if self.client.route.settings.offline => {
                async { self.absent(&OriginError::Offline.to_string()).await }.boxed()
            }
            (Substitute::Absent, Outage) => self.unsigned().boxed(),
            _ => return None,
        })
    }

    /// Answers from the records of artifacts. `last` has the fields of the service's last answer, unless that is an
    /// error. `None` if the records have no answer, or the same one.
    async fn recorded(&self, last: Option<&HeaderMap>) -> Option<ProxyResponse> {
        let located = &self.mirrored.located;
        let records = RecordReader::of(self.reader(), &located.place).await?;
        match (records.kind.shape(), located.resource.form) {
            (ArtifactShape::Model, _) if records.all().is_empty() => None,
            (ArtifactShape::Model, _) => self.recorded_model(last).boxed().await,
            (ArtifactShape::Image, _) => self.recorded_image(&records, last).boxed().await,
            (ArtifactShape::Package, Form::Document(_)) => {
                self.recorded_page(&records).boxed().await
            }
            (ArtifactShape::Package, _) => {
                records.moved_file(&located.place, self.selection(&MirrorStep::Whole)).boxed().await
            }
        }
    }

    async fn stored_for_everybody(&self) -> Option<ProxyResponse> {
        let whole =
            self.first_steps().1.filter(|mirrored| matches!(mirrored.step, MirrorStep::Whole));
        Some(self.last_good(None, whole.as_ref()).await?.1)
    }

    async fn answer_for_everybody(&self) -> Option<ProxyResponse> {
        self.mirrored.credentials.as_ref()?;
        let mirrored =
            MirrorRequest { credentials: None, listed: Arc::default(), ..self.mirrored.clone() };
        let everybody = MirrorVisit { mirrored, source: self.source.clone(), ..*self };
        everybody.answer().await.ok().filter(is_for_everybody)
    }

    /// A 404 for a document that clients probe for. Outside `--offline`, such a 404 would send the client on to its
    /// next index.
    async fn absent(&self, why: &str) -> Option<ProxyResponse> {
        let located = &self.mirrored.located;
        let preset = self.client.preset()?;
        let records = RecordReader::of(self.reader(), &located.place).await?;
        let name = &records.name.repository;
        let bodies = &self.mirrors.bodies;
        let members = bodies.origins.members.as_ref();
        let is_probe = if let Some(image) = records.name.version.as_deref().and_then(subject_of_tag)
        {
            records.may_read(&format!("{name}/manifests/{image}")).await
        } else {
            let page = records.kind.rules().page(name, &located.place.path)?;
            let may_be_away = members.is_some_and(Peers::lacks_member)
                && records.all().iter().any(|record| page.lists(&record.artifact));
            matches!(located.resource.form, Form::Document(_)) && !may_be_away
        };
        // A member without a lease, or with a stalled disk, cannot tell what is stored.
        let may_serve =
            |members: &Peers| members.is_surely_current() || members.serves_without_majority();
        let is_sure = !bodies.store.is_stalled() && members.is_none_or(may_serve);
        let answer = preset.absence(&located.place.path, why);
        (is_probe && is_sure && !bodies.store.is_kept_anywhere(&located.target.key))
            .then(|| own_answer(self.client, preset, answer, Reason::OwnAnswer))
    }

    /// A 404 for a signature that a recorded image does not have. The registry's 404 for the signature of a kept image
    /// has no replicas, so in a cluster the record stands for it.
    async fn unsigned(&self) -> Option<ProxyResponse> {
        self.mirrors.origins.members.as_ref()?;
        let records = RecordReader::of(self.reader(), &self.mirrored.located.place).await?;
        let tag = records.name.version.as_ref()?;
        let all = records.all();
        let manifest = format!("manifests/{}", subject_of_tag(tag)?);
        let is_recorded =
            all.iter().flat_map(|record| &record.artifact.files).any(|file| file.name == manifest);
        if !is_recorded || all.iter().any(|record| record.tags.contains_key(tag)) {
            return None;
        }
        self.absent("the registry fails, and the stored image has no such signature").await
    }

    /// Whether the URL is kept, or the commit of a hub that it is about. The cache lets a kept response stand in only for its own key.
    async fn is_kept(&self) -> bool {
        match self.hub_request() {
            _ if self.mirrors.store.is_kept_anywhere(&self.mirrored.located.target.key) => true,
            Some(hub) => self.reader().is_kept_commit(&hub).await,
            None => false,
        }
    }

    /// Whether a substitute may take the place of a withdrawal with this status, which is then logged.
    fn outlasts_withdrawal(&self, response: &ProxyResponse, status: StatusCode) -> bool {
        if response.head.status().as_u16() >= 400 {
            return HubRequest::is_absent(response.head.status(), response.head.headers());
        }
        // A gated model shows its list to clients that may not read the file.
        let is_file = !matches!(self.mirrored.located.resource.form, Form::Document(_));
        let is_open = !is_file || response.head.extensions().get::<FromList>().is_none();
        if is_open && !matches!(self.source, StepSource::DryRun(_)) {
            self.mirrors.cache.note_withdrawn(&self.request(self.first_steps().0, None), status);
        }
        is_open
    }

    /// Removes the name of a public file that the service has refused, so that the next outage does not bring the file
    /// back.
    async fn forget_name(&self) {
        let is_beside = self.mirrored.located.resource.form == Form::File
            && self.mirrored.credentials.is_none();
        if is_beside && !matches!(self.source, StepSource::DryRun(_)) {
            let name = self.request(MirrorStep::Name, None);
            let store = &self.mirrors.store;
            if !store.is_kept_anywhere(name.key()) {
                store.remove(name.key()).await;
            }
        }
    }

    /// Continues the request in the background. Otherwise no response of a service that is always slow would ever be
    /// stored.
    fn go_on_without_client(&self) {
        let cache = self.mirrors.cache.clone();
        let request = self.request(self.first_steps().0, None);
        let getting = self.source.clone().get(cache, request);
        self.mirrors.bodies.background.spawn(async move { drop(getting.await) });
    }
}

/// Whether a response without credentials also holds for a client that has some. A 404 may hide a private package, and the client would
/// go on to a public one of that name. A response that must not be stored may be a login page.
pub(super) fn is_for_everybody(response: &ProxyResponse) -> bool {
    let status = response.head.status();
    let fields = response.head.headers();
    let is_about_content = matches!(status.as_u16(), ..400 | 412 | 416);
    is_about_content && !ResponseDirectives::of(fields, &[]).no_store
        || HubRequest::is_absent(status, fields)
}

fn is_refusal(answer: &Answer) -> bool {
    match answer {
        Ok(response) => StatusClass::of(response.head.status()) == StatusClass::Denied,
        Err(ProxyError::Origin(error) | ProxyError::Unconfirmed(error)) => {
            matches!(**error, OriginError::NotLinked(_) | OriginError::Forbidden(_))
        }
        Err(ProxyError::NotStored | ProxyError::NoMajority) => false,
    }
}
