//! `/api/keeps`: GET lists the keeps, POST makes some, and DELETE with `?name=` releases those of a name.
use std::sync::Arc;

use http::{Method, Request, Response, StatusCode};
use hyper::body::Incoming;
use straightway_artifacts::keep::messages::KeepError;
use tokio::sync::Semaphore;

use super::messages::{Answer, json, read_json_up_to};
use super::query::{bad, parameters, unknown};
use crate::auth::Act;
use crate::http::authorize::authorize;
use crate::http::problem::Problem;
use crate::objects::ObjectError;
use crate::state::NodeState;

/// Largest body in bytes, which is enough for about 150,000 paths.
const MAX_BODY_BYTES: usize = 32 << 20;
/// Bodies that are in memory at a time.
static BODIES: Semaphore = Semaphore::const_new(2);
/// How long a request may take to get its turn and send its body.
const BODY_TIMEOUT: std::time::Duration = std::time::Duration::from_mins(1);

/// Answers any method.
pub(super) async fn answer(
    node: &Arc<NodeState>,
    request: Request<Incoming>,
) -> Result<Response<Answer>, Problem> {
    match *request.method() {
        Method::GET | Method::HEAD => json(&node.keeps.list()),
        Method::POST => {
            authorize(node, request.headers(), Act::Purge)?;
            let read =
                async { (BODIES.acquire().await, read_json_up_to(request, MAX_BODY_BYTES).await) };
            let late =
                |_| Problem::busy("the body did not arrive in time, or other keeps are being made");
            let (_turn, wanted) = tokio::time::timeout(BODY_TIMEOUT, read).await.map_err(late)?;
            json(&node.keeps.keep(wanted?).await?)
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
            json(&node.keeps.release(&name).await?)
        }
        _ => Err(Problem::method("GET, HEAD, POST, DELETE")),
    }
}

impl From<KeepError> for Problem {
    fn from(error: KeepError) -> Self {
        match error {
            KeepError::Invalid(why) => bad(why),
            KeepError::NoRoom(why) => Self::new(StatusCode::INSUFFICIENT_STORAGE, why),
            KeepError::Cache(error) => ObjectError::from(error).into(),
            KeepError::Cluster(error) => ObjectError::from(error).into(),
            KeepError::Busy(why) => Self::busy(why),
        }
    }
}
