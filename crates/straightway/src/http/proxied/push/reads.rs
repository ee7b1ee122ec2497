//! [`Reads`]: the requests that pulls share with pushes, where a client that may push gets another answer.
use std::sync::Arc;

use http::header::{AUTHORIZATION, CACHE_CONTROL, USER_AGENT};
use http::request::Parts;
use http::{Method, Response, StatusCode};
use straightway_mirrors::Digest;
use straightway_mirrors::push::Reference;
use straightway_proxy::{Proxy, Route, WARM_HEADER};

use super::answer::Refusal;
use super::call::PushCall;
use crate::http::body::Body;
use crate::http::exchange::Exchange;
use crate::http::problem::Problem;
use crate::http::proxied::reply::{respond, unreadable_error};
use crate::http::proxied::request::build_request;
use crate::state::NodeState;

/// How the names of images begin in health.
const IMAGES: &str = "docker:";
/// These pull by `HEAD`, and may not need the lost file. Their pushes ask for each blob anyway.
const RUNTIMES: [&str; 3] = ["containerd/", "docker/", "buildkit/"];

/// One read of a reserved name. If a lookup fails, the mirror answers, because pulls must go on while the ledger takes no change.
pub(super) struct Reads<'a> {
    pub(super) node: &'a NodeState,
    pub(super) call: &'a PushCall,
    pub(super) parts: &'a Parts,
    pub(super) may_push: bool,
}

/// What a read gets in place of the mirror's answer.
#[derive(Debug, Clone, Copy)]
pub(in crate::http) enum ReadAnswer {
    /// The blob, although no record may list it.
    PushedBlob,
    /// A 404 for a manifest that has lost a file, because oras, Helm and crane would otherwise send nothing.
    DamagedManifest,
    /// A 401, because many clients show their login only after one.
    Challenge,
}

/// Whether a push may be asking what it must send. No remembered answer will do then.
pub(in crate::http) fn needs_fresh_answer(node: &NodeState, parts: &Parts) -> bool {
    let path = parts.uri.path();
    parts.method == Method::HEAD
        && path.starts_with("/v2/")
        && (path.contains("/blobs/") || node.artifacts.keeps.status.may_have_loss(IMAGES))
}

impl Reads<'_> {
    pub(super) async fn blob(&self, digest: Digest) -> Option<ReadAnswer> {
        let is_check = self.is_check();
        if self.may_push && is_check {
            let promising = self
                .call
                .run(|_, target| Box::pin(async move { target.promise_blob(&digest).await }));
            return promising.await.ok()?.then_some(ReadAnswer::PushedBlob);
        }
        if !self.call.is_published(&digest) {
            let answer = self.if_pusher(ReadAnswer::PushedBlob)?;
            let lookup =
                self.call.run(|_, target| Box::pin(async move { target.has_blob(&digest).await }));
            return lookup.await.ok()?.then_some(answer);
        }
        if is_check {
            let promising = self.call.run(|_, target| {
                Box::pin(async move { target.promise_if_published(&digest).await })
            });
            drop(promising.await);
        }
        None
    }

    pub(super) async fn manifest(&self, reference: Reference) -> Option<ReadAnswer> {
        let agent = self.parts.headers.get(USER_AGENT).and_then(|it| it.to_str().ok());
        let is_runtime = agent.is_some_and(|agent| RUNTIMES.iter().any(|it| agent.starts_with(it)));
        // The lookup may go to other members, so it waits until health has a reason.
        let name = format!("{IMAGES}{}", self.call.repository());
        if is_runtime || !self.is_check() || !self.node.artifacts.keeps.status.may_have_loss(&name)
        {
            return None;
        }
        let answer = self.if_pusher(ReadAnswer::DamagedManifest)?;
        let lookup = self.call.run(|pusher, target| {
            Box::pin(async move { pusher.manifests(target).has_lost_file(&reference).await })
        });
        lookup.await.ok()?.then_some(answer)
    }

    /// Whether it is a `HEAD` that none of the node's commands has sent.
    fn is_check(&self) -> bool {
        let Parts { method, headers, .. } = self.parts;
        method == Method::HEAD
            && !headers.contains_key(CACHE_CONTROL)
            && !headers.contains_key(WARM_HEADER)
    }

    /// Returns `answer` for a client that may push, and a challenge for one that has not said who it is.
    fn if_pusher(&self, answer: ReadAnswer) -> Option<ReadAnswer> {
        if self.may_push {
            return Some(answer);
        }
        (!self.parts.headers.contains_key(AUTHORIZATION)).then_some(ReadAnswer::Challenge)
    }
}

impl ReadAnswer {
    pub(in crate::http) async fn send(
        self,
        (exchange, proxy, route): (&Arc<Exchange>, &Arc<Proxy>, Arc<Route>),
        parts: Parts,
    ) -> Result<Response<Body>, Problem> {
        let request = build_request(exchange, route, parts);
        let response = match self {
            Self::PushedBlob => proxy.get_pushed_blob(&request).await,
            Self::Challenge => Proxy::ask_for_login(&request),
            Self::DamagedManifest => {
                let problem =
                    Problem::new(StatusCode::NOT_FOUND, "a file of it is lost; push it again");
                return Ok(Refusal::from(problem).into_response());
            }
        };
        respond(exchange, &request, response).await?.ok_or_else(unreadable_error)
    }
}
