//! `/api/keeps`: GET lists the keeps, POST makes some, and DELETE with `?name=` releases those of a name. `/api/leases` and
//! `/api/choices` are the other steps of `warm`.
use std::sync::Arc;

use http::header::AUTHORIZATION;
use http::{HeaderMap, HeaderValue, Method, Request, Response};
use hyper::body::Incoming;
use serde::de::DeserializeOwned;
use straightway_artifacts::Requester;
use straightway_artifacts::keep::messages::{ChoiceRequest, KeepRequest, LeaseRequest};
use straightway_mirrors::ArtifactName;
use straightway_proxy::transfer::BundleOperator;
use tokio::sync::{Semaphore, SemaphorePermit};

use super::messages::{AnswerBody, json, read_json, read_json_up_to};
use super::pulse::with_pulse;
use super::query::{bad, parameters, unknown};
use crate::auth::GuardedAction;
use crate::http::authorize::authorize;
use crate::http::problem::Problem;
use crate::state::NodeState;

/// Largest body in bytes, which is enough for about 150,000 paths.
const MAX_BODY_BYTES: usize = 32 << 20;
/// Limits the request bodies that are in memory at a time.
static BODIES: Semaphore = Semaphore::const_new(2);
/// Separate permits for bodies that have been read and have at most [`SHORT_PATHS`] paths.
static SHORT_BODIES: Semaphore = Semaphore::const_new(32);
const SHORT_PATHS: usize = 10_000;
/// How long a request may take to get its turn and send its body.
const BODY_TIMEOUT: std::time::Duration = std::time::Duration::from_mins(1);

/// Answers `/api/keeps`, for all methods.
pub(super) async fn answer(
    node: &Arc<NodeState>,
    request: Request<Incoming>,
    requester: &Requester,
) -> Result<Response<AnswerBody>, Problem> {
    match *request.method() {
        Method::GET | Method::HEAD => json(&node.artifacts.keeps.list()),
        Method::POST => {
            authorize(node, request.headers(), GuardedAction::Purge)?;
            let token = member_token(node, request.headers());
            let connection = request.extensions().clone();
            let (turn, wanted) = read_paths::<KeepRequest>(request).await?;
            let paths: usize = wanted.keeps.iter().map(|keep| keep.files.len()).sum();
            let _turn = lasting_turn(turn, paths);
            json(&with_pulse(&connection, node.artifacts.keep(wanted, token, requester)).await?)
        }
        Method::DELETE => {
            authorize(node, request.headers(), GuardedAction::Purge)?;
            let mut name = None;
            let mut lock = None;
            for parameter in parameters(request.uri().query().unwrap_or_default()) {
                match parameter? {
                    ("name", value) => name = Some(value),
                    ("lock", value) => lock = Some(value),
                    (other, _) => return Err(unknown(other, "name and lock")),
                }
            }
            let name = name.ok_or_else(|| bad("give the name or the path of a keep as ?name="))?;
            json(&node.artifacts.keeps.release(&name, lock.as_deref(), requester).await?)
        }
        _ => Err(Problem::method("GET, HEAD, POST, DELETE")),
    }
}

/// Answers `/api/leases`: POST begins or renews a lease, and DELETE with `?lease=` gives it up.
pub(super) async fn lease(
    node: &NodeState,
    request: Request<Incoming>,
    requester: &Requester,
) -> Result<Response<AnswerBody>, Problem> {
    authorize(node, request.headers(), GuardedAction::Purge)?;
    match *request.method() {
        Method::POST => {
            let connection = request.extensions().clone();
            let (turn, wanted) = read_paths::<LeaseRequest>(request).await?;
            let _turn = lasting_turn(turn, wanted.files.len());
            json(&with_pulse(&connection, node.artifacts.keeps.lease(wanted, requester)).await?)
        }
        Method::DELETE => {
            let mut lease = None;
            for parameter in parameters(request.uri().query().unwrap_or_default()) {
                match parameter? {
                    ("lease", value) => lease = value.parse().ok(),
                    (other, _) => return Err(unknown(other, "lease")),
                }
            }
            let lease = lease.ok_or_else(|| bad("give the number of a lease as ?lease="))?;
            node.artifacts.keeps.end_lease(lease, requester).await;
            json(&serde_json::json!({}))
        }
        _ => Err(Problem::method("POST, DELETE")),
    }
}

/// Reads a body with many paths. The permit stands for its memory.
async fn read_paths<T: DeserializeOwned>(
    request: Request<Incoming>,
) -> Result<(Option<SemaphorePermit<'static>>, T), Problem> {
    let read =
        async { (BODIES.acquire().await.ok(), read_json_up_to(request, MAX_BODY_BYTES).await) };
    let late = |_| Problem::busy("the body did not arrive in time, or other keeps are being made");
    let (turn, body) = tokio::time::timeout(BODY_TIMEOUT, read).await.map_err(late)?;
    Ok((turn, body?))
}

/// Answers `POST /api/choices`, after which these models count as complete with the files that they have.
pub(super) async fn choose(
    node: &Arc<NodeState>,
    request: Request<Incoming>,
    requester: &Requester,
) -> Result<Response<AnswerBody>, Problem> {
    authorize(node, request.headers(), GuardedAction::Purge)?;
    let ChoiceRequest { host, names } = read_json(request).await?;
    let model = |name: &String| {
        name.parse::<ArtifactName>()
            .ok()
            .filter(|name| name.kind.is_hub() && name.version.is_some())
    };
    let names = names
        .iter()
        .map(model)
        .collect::<Option<_>>()
        .ok_or_else(|| bad("write each name as huggingface:ORG/MODEL@COMMIT"))?;
    let operator = BundleOperator { host, ..BundleOperator::default() };
    node.artifacts.choose(&operator, names, requester).await?;
    json(&serde_json::json!({}))
}

/// The operator's token, if other members want one for private paths.
pub(super) fn member_token(node: &NodeState, headers: &HeaderMap) -> Option<HeaderValue> {
    headers.get(AUTHORIZATION).filter(|_| node.tokens.guard_reads()).cloned()
}

/// Exchanges the permit of a short body for one of [`SHORT_BODIES`], if one is free. Making replicas may take hours, during which other
/// runs of `warm` need the first permit to renew their leases.
fn lasting_turn(
    turn: Option<SemaphorePermit<'static>>,
    paths: usize,
) -> Option<SemaphorePermit<'static>> {
    SHORT_BODIES.try_acquire().ok().filter(|_| paths <= SHORT_PATHS).or(turn)
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::net::SocketAddr;

    use tokio::runtime::Builder;
    use tokio::time::timeout;

    use super::*;
    use crate::admin::{LIFETIME, ListenerScope, serve};
    use crate::config::settings::NodeSettings;
    use crate::node::Node;

    const REQUEST: &[u8] = b"POST /api/leases HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\ncontent-length: 2\r\n\r\n{}";

    #[test]
    fn a_connection_stays_open_while_its_lease_is_being_prepared() {
        let folder = tempfile::tempdir().expect("a folder");
        let any_port = SocketAddr::from(([127, 0, 0, 1], 0));
        let settings = NodeSettings {
            listen: vec![any_port],
            admin: any_port,
            cache: folder.path().join("cache"),
            size: 64 << 20,
            workers: 1,
            data_dir: folder.path().join("data"),
            ..NodeSettings::default()
        };
        // The ledger writes on this runtime, so a lease waits for as long as that does not run.
        let of_node = Builder::new_current_thread().enable_all().build().expect("a runtime");
        let node = of_node.block_on(Node::start(settings)).expect("a node");
        let paused = Builder::new_current_thread().enable_all().start_paused(true).build();
        paused.expect("a runtime").block_on(async {
            let listener = tokio::net::TcpListener::bind(any_port).await.expect("a port");
            let address = listener.local_addr().expect("an address");
            let mut client = std::net::TcpStream::connect(address).expect("connected");
            client.write_all(REQUEST).expect("sent");
            let (stream, _) = listener.accept().await.expect("accepted");
            // Paused time would jump to the next timeout during this wait.
            stream.readable().await.expect("a request");
            let (_stop, stopped) = tokio::sync::watch::channel(false);
            let serving =
                serve(node.state().clone(), Arc::default(), stream, ListenerScope::Admin, stopped);
            let is_open = timeout(3 * LIFETIME, Box::pin(serving)).await.is_err();
            assert!(is_open, "it was closed after {:?}", std::io::read_to_string(client));
        });
        of_node.block_on(node.stop()).expect("stopped");
    }
}
