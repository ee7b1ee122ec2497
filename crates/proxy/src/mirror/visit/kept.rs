//! A kept model, image or package answers its readers after the service has withdrawn it, as it would in an outage.
//!
//! The cache lets a kept response stand in for its own key. This is for all other requests: those with a login for content that is stored
//! for everybody, and those that only a list or another revision can answer.
use http::StatusCode;
use straightway_mirrors::{Form, HubRequest};

use super::Visit;
use super::known::FromList;
use crate::cache::response::ProxyResponse;
use crate::mirror::steps::StepSource;
use crate::origin::verdict::is_withdrawal;
use crate::request::mirrored::MirrorStep;

impl Visit<'_> {
    /// What the client gets in place of an answer with this status. `None`: the answer holds.
    pub(super) async fn kept_in_place_of(&self, status: StatusCode) -> Option<ProxyResponse> {
        let (step, anonymous) = self.first_steps();
        let request = self.request(step, None);
        if !is_withdrawal(&request, status) || !self.is_kept().await {
            return None;
        }
        let whole = anonymous.filter(|own| matches!(own.step, MirrorStep::Whole));
        let response = match self.last_good(None, whole.as_ref()).await {
            Some((_, public)) if public.head.status().as_u16() < 400 => public,
            _ => self.known().await?,
        };
        if response.head.status().as_u16() >= 400 {
            return HubRequest::is_absent(response.head.status(), response.head.headers())
                .then_some(response);
        }
        // A gated model shows its list to clients that may not read the file.
        let is_file = !matches!(self.own.located.resource.form, Form::Document(_));
        if is_file && response.head.extensions().get::<FromList>().is_some() {
            return None;
        }
        if !matches!(self.source, StepSource::DryRun(_)) {
            self.mirrors.cache.note_withdrawn(&request, status);
        }
        Some(response)
    }

    /// Whether the URL is kept, or the commit of a hub that it is about.
    async fn is_kept(&self) -> bool {
        let store = &self.mirrors.cache.bodies.store;
        match self.hub_request() {
            _ if store.is_kept(&self.own.located.target.key) => true,
            Some(hub) => self.reader().is_kept_commit(&hub).await,
            None => false,
        }
    }
}

/// The status of an error, unless the hub shows the repository and only lacks the file.
pub(super) fn possible_withdrawal(answer: &ProxyResponse) -> Option<StatusCode> {
    let (status, fields) = (answer.head.status(), answer.head.headers());
    (status.is_client_error() && !HubRequest::is_absent(status, fields)).then_some(status)
}
