//! What a client gets if its own request fails: what the node knows in an outage, and what is public after a refusal of its login.
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::poll_immediate;
use http::StatusCode;
use straightway_caching::ResponseDirectives;
use straightway_mirrors::{Form, HubRequest};

use super::kept::possible_withdrawal;
use super::{Answer, SILENT_ORIGIN_TIMEOUT, Visit, has_failed};
use crate::cache::response::ProxyResponse;
use crate::error::ProxyError;
use crate::mirror::steps::StepSource;
use crate::reason::Reason;
use crate::request::mirrored::{MirrorStep, Mirrored};
use crate::upstream::{OriginError, StatusClass};

/// A stored response for the URL itself goes first.
pub(in crate::mirror) const KNOWN_AFTER: Duration =
    SILENT_ORIGIN_TIMEOUT.saturating_add(Duration::from_millis(500));

impl Visit<'_> {
    /// The client's response.
    pub(super) async fn answer(&self) -> Answer {
        let mut running = pin!(self.run());
        // A hit needs neither a timer nor the state of the other cases.
        match poll_immediate(running.as_mut()).await {
            Some(Ok(response))
                if response.result.reason.is_none() && response.head.status().as_u16() < 400 =>
            {
                Ok(response)
            }
            early => Box::pin(self.or_public(early, running)).await,
        }
    }

    /// A client gets with any login what it would get without one. dockerd, for one, sends its login for Docker Hub to every mirror.
    async fn or_public(
        &self,
        early: Option<Answer>,
        running: Pin<&mut impl Future<Output = Answer>>,
    ) -> Answer {
        let answer = self.or_known(early, running).await;
        if self.own.credentials.is_none() || !is_refusal(&answer) {
            return answer;
        }
        let own = Mirrored { credentials: None, listed: Arc::default(), ..self.own.clone() };
        let everybody = Visit { own, source: self.source.clone(), ..*self };
        let running = pin!(everybody.run());
        everybody.or_known(None, running).await.ok().filter(is_for_everybody).map_or(answer, Ok)
    }

    async fn or_known(
        &self,
        early: Option<Answer>,
        mut running: Pin<&mut impl Future<Output = Answer>>,
    ) -> Answer {
        let in_time = match early {
            None => tokio::time::timeout(KNOWN_AFTER, running.as_mut()).await.ok(),
            early => early,
        };
        let answer = if let Some(answer) = in_time {
            answer
        } else {
            tokio::select! {
                biased;
                answer = running => answer,
                Some(known) = self.known() => {
                    self.go_on_without_client();
                    return Ok(known);
                }
            }
        };
        if answer.as_ref().is_ok_and(|own| own.head.status() == StatusCode::NOT_ACCEPTABLE) {
            return Box::pin(self.run_in_other_form()).await.map_or(answer, Ok);
        }
        let withdrawal = answer.as_ref().ok().and_then(possible_withdrawal);
        if let Some(status) = withdrawal
            && self.mirrors.cache.bodies.store.has_keeps()
            && let Some(kept) = Box::pin(self.kept_in_place_of(status)).await
        {
            return Ok(kept);
        }
        let is_backup = self.own.credentials.is_none() && answer.as_ref().is_ok_and(has_failed);
        if is_refusal(&answer) && !is_backup {
            self.forget_name().await;
            return answer;
        }
        let stale = match answer.as_ref().ok().filter(|own| !has_failed(own)) {
            None => None,
            Some(stale) if stale.result.reason == Some(Reason::OriginError) => {
                Some(stale.head.headers().clone())
            }
            Some(_) => return answer,
        };
        let known = match stale {
            Some(fields) => self.newer_than(&fields).await,
            None => self.known().await,
        };
        known.map_or(answer, Ok)
    }

    /// A plain file for everybody may have a name beside it, which must not bring it back in the next outage.
    async fn forget_name(&self) {
        let is_beside =
            self.own.located.resource.form == Form::File && self.own.credentials.is_none();
        if is_beside && !matches!(self.source, StepSource::DryRun(_)) {
            let name = self.request(MirrorStep::Name, None);
            let store = &self.mirrors.cache.bodies.store;
            if !store.is_kept(name.key()) {
                store.remove(name.key()).await;
            }
        }
    }

    /// Otherwise nothing would ever be learned from a service that is always slow.
    fn go_on_without_client(&self) {
        let (cache, request) =
            (self.mirrors.cache.clone(), self.request(self.first_steps().0, None));
        let getting = self.source.clone().get(cache, request);
        self.mirrors.cache.bodies.background.spawn(async move { drop(getting.await) });
    }
}

/// Whether a response without credentials also holds for a client that has some. A 404 may hide a private package, and the client would
/// go on to a public one of that name. A response that must not be stored may be a login page.
pub(super) fn is_for_everybody(response: &ProxyResponse) -> bool {
    let (status, fields) = (response.head.status(), response.head.headers());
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
        Err(ProxyError::NotStored) => false,
    }
}
