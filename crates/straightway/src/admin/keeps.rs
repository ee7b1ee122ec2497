//! `/api/keeps`: GET lists the keeps, POST makes some, and DELETE with `?name=` releases those of a name.
use std::sync::Arc;

use http::header::AUTHORIZATION;
use http::{HeaderMap, HeaderValue, Method, Request, Response};
use hyper::body::Incoming;
use straightway_artifacts::keep::messages::{ChoiceRequest, KeepRequest};
use straightway_mirrors::ArtifactName;
use straightway_mirrors::record::RecordReason;
use straightway_proxy::transfer::BundleOperator;
use tokio::sync::Semaphore;

use super::messages::{Answer, json, read_json, read_json_up_to};
use super::pulse::with_pulse;
use super::query::{bad, parameters, unknown};
use crate::auth::Act;
use crate::http::authorize::authorize;
use crate::http::problem::Problem;
use crate::state::NodeState;

/// Largest body in bytes, which is enough for about 150,000 paths.
const MAX_BODY_BYTES: usize = 32 << 20;
/// Bodies that are in memory at a time.
static BODIES: Semaphore = Semaphore::const_new(2);
/// Further ones with at most [`SHORT_PATHS`], once they are read.
static SHORT_BODIES: Semaphore = Semaphore::const_new(32);
const SHORT_PATHS: usize = 10_000;
/// How long a request may take to get its turn and send its body.
const BODY_TIMEOUT: std::time::Duration = std::time::Duration::from_mins(1);

/// Answers any method.
pub(super) async fn answer(
    node: &Arc<NodeState>,
    request: Request<Incoming>,
) -> Result<Response<Answer>, Problem> {
    match *request.method() {
        Method::GET | Method::HEAD => json(&node.artifacts.keeps.list()),
        Method::POST => {
            authorize(node, request.headers(), Act::Purge)?;
            let (token, connection) =
                (member_token(node, request.headers()), request.extensions().clone());
            let read =
                async { (BODIES.acquire().await, read_json_up_to(request, MAX_BODY_BYTES).await) };
            let late =
                |_| Problem::busy("the body did not arrive in time, or other keeps are being made");
            let (turn, wanted) = tokio::time::timeout(BODY_TIMEOUT, read).await.map_err(late)?;
            let wanted: KeepRequest = wanted?;
            // Replicas may take hours, during which other runs of `warm` renew their leases.
            let paths: usize = wanted.keeps.iter().map(|own| own.files.len()).sum();
            let _turn =
                SHORT_BODIES.try_acquire().ok().filter(|_| paths <= SHORT_PATHS).ok_or(turn);
            json(&with_pulse(&connection, node.artifacts.keep(wanted, token)).await?)
        }
        Method::DELETE => {
            authorize(node, request.headers(), Act::Purge)?;
            let mut name = None;
            for parameter in parameters(request.uri().query().unwrap_or_default()) {
                match parameter? {
                    ("name", value) => name = Some(value),
                    (other, _) => return Err(unknown(other, "name")),
                }
            }
            let name = name.ok_or_else(|| bad("give the name or the path of a keep as ?name="))?;
            json(&node.artifacts.release(&name).await?)
        }
        _ => Err(Problem::method("GET, HEAD, POST, DELETE")),
    }
}

/// Answers `POST /api/choices`, after which these models count as complete with the files that they have.
pub(super) async fn choose(
    node: &Arc<NodeState>,
    request: Request<Incoming>,
) -> Result<Response<Answer>, Problem> {
    authorize(node, request.headers(), Act::Purge)?;
    let ChoiceRequest { host, names } = read_json(request).await?;
    let model = |name: &String| {
        name.parse::<ArtifactName>().ok().filter(|own| own.kind.is_hub() && own.version.is_some())
    };
    let names = names
        .iter()
        .map(model)
        .collect::<Option<_>>()
        .ok_or_else(|| bad("write each name as huggingface:ORG/MODEL@COMMIT"))?;
    let operator = BundleOperator { host, ..BundleOperator::default() };
    node.artifacts.record(&operator, names, RecordReason::Chosen).await?;
    json(&serde_json::json!({}))
}

/// The operator's token, if other members want one for private paths.
pub(super) fn member_token(node: &NodeState, headers: &HeaderMap) -> Option<HeaderValue> {
    headers.get(AUTHORIZATION).filter(|_| node.tokens.guard_reads()).cloned()
}
