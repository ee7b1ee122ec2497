//! Pushes to the reserved names of a mirror of images.
mod answer;
mod blobs;
mod call;
mod reads;

use std::sync::Arc;

use futures_util::FutureExt as _;
use http::request::Parts;
use http::{Response, StatusCode};
use http_body::Body as _;
use http_body_util::{BodyExt as _, LengthLimitError, Limited};
use straightway_mirrors::Family;
use straightway_mirrors::push::{
    MAX_MANIFEST_BYTES, PushAction, PushError, PushRequest, Reference,
};
use straightway_proxy::keep::KeepablePath;
use straightway_proxy::{Proxy, Route};

use self::answer::Refusal;
use self::blobs::BlobRequests;
use self::call::PushCall;
pub(in crate::http) use self::reads::needs_fresh_answer;
use self::reads::{ReadAnswer, Reads};
use crate::auth::GuardedAction;
use crate::counters::bump;
use crate::http::authorize::{authorize, refuse_web_pages};
use crate::http::body::Body;
use crate::http::exchange::{Exchange, ExchangePhase};
use crate::http::problem::Problem;
use crate::http::request_body::RequestBody;

/// A request of a push to a reserved name.
pub(super) struct Push {
    /// The mirror's name for the image.
    repository: String,
    action: Result<PushAction, PushError>,
}

impl Push {
    /// `None` leaves the request to the mirror, which refuses all writes.
    pub(super) fn classify(route: &Arc<Route>, parts: &Parts) -> Option<Self> {
        if route.family() != Some(Family::Image) || !route.has_own_names() {
            return None;
        }
        let path = parts.uri.path().strip_prefix(&route.settings.path)?;
        let query = parts.uri.query().unwrap_or_default();
        let PushRequest { name, action } = PushRequest::parse(&parts.method, path, query)?;
        let repository = repository_named(route, name, query)?;
        route.reserves(&repository).then_some(Self { repository, action })
    }

    /// Whether pulls make this request too.
    pub(super) fn is_read(&self) -> bool {
        matches!(self.action, Ok(PushAction::ReadBlob(_) | PushAction::CheckManifest(_)))
    }

    /// Returns `None` if the mirror's answer to a [read](Self::is_read) will do.
    pub(super) async fn prepare_read(
        self,
        (exchange, proxy, route): (&Exchange, &Arc<Proxy>, &Route),
        parts: &Parts,
    ) -> Option<ReadAnswer> {
        let call = PushCall::new(exchange, proxy, route, parts, &self.repository);
        let may_push = self.check_right(exchange, route, parts).is_ok();
        let reads = Reads { node: exchange.node(), call: &call, parts, may_push };
        match self.action.ok()? {
            PushAction::ReadBlob(digest) => reads.blob(digest).await,
            PushAction::CheckManifest(reference) => reads.manifest(reference).await,
            _ => None,
        }
    }

    /// Answers any request but a read.
    pub(super) async fn handle(
        self,
        (exchange, proxy, route): (&Arc<Exchange>, &Arc<Proxy>, Arc<Route>),
        (parts, body): (Parts, RequestBody),
    ) -> Response<Body> {
        if !body.is_end_stream() {
            // A refusal leaves the body unread.
            exchange.linger();
        }
        let outcome = async {
            self.check_right(exchange, &route, &parts)?;
            let call = PushCall::new(exchange, proxy, &route, &parts, &self.repository);
            let blobs = BlobRequests { exchange, route: &route, parts: &parts, call: &call };
            match self.action? {
                PushAction::Begin(mount) => blobs.begin(mount).await,
                PushAction::Append(upload) => blobs.append(upload, body).boxed().await,
                PushAction::Finish(upload, digest) => {
                    blobs.finish(upload, digest, body).boxed().await
                }
                PushAction::Status(upload) => blobs.status(upload).await,
                PushAction::Cancel(upload) => blobs.cancel(upload).await,
                PushAction::PutManifest(reference) => {
                    put_manifest(exchange, &call, reference, body).await
                }
                PushAction::DeleteManifest(reference) => {
                    authorize(exchange.node(), &parts.headers, GuardedAction::Purge)?;
                    delete_manifest(&call, reference).await
                }
                PushAction::ReadBlob(_) | PushAction::CheckManifest(_) => {
                    Err(Problem::not_found().into())
                }
            }
        };
        outcome.await.unwrap_or_else(Refusal::into_response)
    }

    fn check_right(
        &self,
        exchange: &Exchange,
        route: &Route,
        parts: &Parts,
    ) -> Result<(), Problem> {
        // A page can post a blob without a preflight, and the browser adds a token that its user has once typed as a password.
        refuse_web_pages(exchange.node(), &parts.headers)?;
        let folder = format!("{}{}/", route.settings.path, self.repository);
        authorize(exchange.node(), &parts.headers, GuardedAction::Write(&folder))
    }
}

/// The mirror's name for an image. containerd may name its registry in the `query`.
fn repository_named(route: &Arc<Route>, name: &str, query: &str) -> Option<String> {
    let registry = query.split('&').find(|it| it.starts_with("ns=")).unwrap_or_default();
    KeepablePath::relative_to(route, &format!("{name}/tags/list?{registry}"))?.repository()
}

async fn put_manifest(
    exchange: &Exchange,
    call: &PushCall,
    reference: Reference,
    body: RequestBody,
) -> Result<Response<Body>, Refusal> {
    exchange.set_phase(ExchangePhase::Receiving);
    let received = Limited::new(body, MAX_MANIFEST_BYTES).collect().await;
    exchange.set_phase(ExchangePhase::Handling);
    let bytes = received.map_err(|error| {
        if error.is::<LengthLimitError>() {
            let detail =
                format!("a manifest may have {} MiB; list less in it", MAX_MANIFEST_BYTES >> 20);
            Problem::new(StatusCode::PAYLOAD_TOO_LARGE, detail)
        } else {
            Problem::new(StatusCode::BAD_REQUEST, "the manifest broke off; send it again")
        }
    })?;
    let bytes = Vec::from(bytes.to_bytes());
    bump(&exchange.counters().received_bytes, bytes.len() as u64);
    let tag = if let Reference::Tag(tag) = &reference { Some(tag.clone()) } else { None };
    let storing = call.run(|pusher, target| {
        Box::pin(async move { pusher.manifests(target).put(&reference, bytes).await })
    });
    let manifest = storing.await?;
    tracing::info!(name = call.repository(), tag, digest = manifest.digest, "pushed");
    Ok(answer::manifest_created(call.folder(), manifest))
}

async fn delete_manifest(call: &PushCall, reference: Reference) -> Result<Response<Body>, Refusal> {
    let removal = call.run(|pusher, target| {
        Box::pin(async move { pusher.manifests(target).delete(&reference).await })
    });
    removal.await.map(|()| answer::empty(StatusCode::ACCEPTED, []))
}
