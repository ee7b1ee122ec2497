//! `/api/keeps` manages keeps, which protect sets of files from eviction. GET lists them, POST creates them, and DELETE with `?name=`
//! releases them. Also handles `/api/leases` and `/api/choices`, which `warm` uses.
use std::sync::Arc;

use http::header::AUTHORIZATION;
use http::{HeaderMap, HeaderValue, Method, Request, Response};
use hyper::body::{Body as _, Incoming};
use serde::de::DeserializeOwned;
use straightway_artifacts::Requester;
use straightway_artifacts::keep::messages::{
    ChoiceQuery, ChoiceRequest, KeepRequest, LeaseRequest, MAX_REQUEST_BYTES,
};
use straightway_mirrors::{ArtifactName, Family};
use straightway_proxy::transfer::BundleOperator;
use tokio::sync::{Semaphore, SemaphorePermit};

use super::messages::{AdminBody, json_response, read_json, read_json_up_to};
use super::pulse::with_keepalive;
use super::query::{bad_request, parameters, unknown_parameter};
use crate::http::problem::Problem;
use crate::state::NodeState;

/// The length up to which a body needs no permit, so that large keeps do not hold up the renewals of leases.
const MAX_RENEWAL_BYTES: u64 = 128;
/// Limits the request bodies that are in memory at a time.
static BODY_PERMITS: Semaphore = Semaphore::const_new(2);
/// Limits concurrent small requests, which have at most [`MAX_SHORT_BODY_PATHS`] paths. A request needs one of only two [`BODY_PERMITS`] to
/// read its body. A small request then trades that permit for one of these, if one is free.
static SHORT_BODY_PERMITS: Semaphore = Semaphore::const_new(32);
/// Maximum number of file paths in a request that counts as small. Small requests may run under the higher concurrency limit of
/// [`SHORT_BODY_PERMITS`].
const MAX_SHORT_BODY_PATHS: usize = 10_000;
/// Timeout for acquiring a [`BODY_PERMITS`] permit and receiving the request body.
const BODY_TIMEOUT: std::time::Duration = std::time::Duration::from_mins(4);

/// Handles `POST /api/keeps`.
pub(super) async fn create(
    node: &Arc<NodeState>,
    request: Request<Incoming>,
    requester: &Requester,
) -> Result<Response<AdminBody>, Problem> {
    let token = member_token(node, request.headers());
    let extensions = request.extensions().clone();
    let (permit, keep_request) = read_paths::<KeepRequest>(request).await?;
    let path_count: usize = keep_request.keeps.iter().map(|keep| keep.files.len()).sum();
    let _permit = swap_permit_if_short(permit, path_count);
    json_response(
        &with_keepalive(
            &extensions,
            node.artifacts.keep_maker.keep(keep_request, token, requester),
        )
        .await?,
    )
}

/// Handles `DELETE /api/keeps`.
pub(super) async fn release(
    node: &NodeState,
    request: Request<Incoming>,
    requester: &Requester,
) -> Result<Response<AdminBody>, Problem> {
    let mut name = None;
    let mut lock_file = None;
    for parameter in parameters(request.uri().query().unwrap_or_default()) {
        match parameter? {
            ("name", value) => name = Some(value),
            ("lock", value) => lock_file = Some(value),
            (other, _) => return Err(unknown_parameter(other, "name and lock")),
        }
    }
    let name = name.ok_or_else(|| bad_request("give the name or the path of a keep as ?name="))?;
    let release = node.artifacts.keeps.releaser.release(&name, lock_file.as_deref(), requester);
    json_response(&with_keepalive(request.extensions(), release).await?)
}

/// Handles `/api/leases`. A lease temporarily protects files from eviction. POST creates or renews a lease, and DELETE with `?lease=`
/// releases it.
pub(super) async fn answer_leases(
    node: &NodeState,
    request: Request<Incoming>,
    requester: &Requester,
) -> Result<Response<AdminBody>, Problem> {
    match *request.method() {
        Method::POST => {
            let extensions = request.extensions().clone();
            let (permit, lease_request) = read_paths::<LeaseRequest>(request).await?;
            let _permit = swap_permit_if_short(permit, lease_request.files.len());
            json_response(
                &with_keepalive(
                    &extensions,
                    node.artifacts.keeps.client_leases.lease(lease_request, requester),
                )
                .await?,
            )
        }
        Method::DELETE => {
            let mut lease_id = None;
            for parameter in parameters(request.uri().query().unwrap_or_default()) {
                match parameter? {
                    ("lease", value) => lease_id = value.parse().ok(),
                    (other, _) => return Err(unknown_parameter(other, "lease")),
                }
            }
            let lease_id =
                lease_id.ok_or_else(|| bad_request("give the number of a lease as ?lease="))?;
            node.artifacts.keeps.client_leases.end_lease(lease_id, requester).await;
            json_response(&serde_json::json!({}))
        }
        _ => Err(Problem::method("POST, DELETE")),
    }
}

/// Reads a JSON request body that may list many paths. Also returns a [`BODY_PERMITS`] permit, to be held while the body is in memory.
async fn read_paths<T: DeserializeOwned>(
    request: Request<Incoming>,
) -> Result<(Option<SemaphorePermit<'static>>, T), Problem> {
    let is_renewal = request.body().size_hint().upper().is_some_and(|len| len <= MAX_RENEWAL_BYTES);
    let read = async {
        let permit = if is_renewal { None } else { BODY_PERMITS.acquire().await.ok() };
        (permit, read_json_up_to(request, MAX_REQUEST_BYTES).await)
    };
    let timeout_error =
        |_| Problem::busy("the body did not arrive in time, or other keeps are being made");
    let (permit, body) = tokio::time::timeout(BODY_TIMEOUT, read).await.map_err(timeout_error)?;
    Ok((permit, body?))
}

/// Handles `GET /api/choices`, which lists the files that are kept for a branch or tag.
pub(super) async fn list_choices(
    node: &NodeState,
    request: Request<Incoming>,
) -> Result<Response<AdminBody>, Problem> {
    let mut query = ChoiceQuery::default();
    for parameter in parameters(request.uri().query().unwrap_or_default()) {
        match parameter? {
            ("name", value) => query.name = value,
            ("host", value) => query.host = value,
            ("path", value) => query.path = value,
            (other, _) => return Err(unknown_parameter(other, "name, host and path")),
        }
    }
    json_response(
        &with_keepalive(request.extensions(), node.artifacts.choices.kept_choices(query)).await?,
    )
}

/// Handles `POST /api/choices`. For each named model, records that the operator wants only the files that are stored now. The model then
/// counts as complete without its other files.
pub(super) async fn answer_choices(
    node: &Arc<NodeState>,
    request: Request<Incoming>,
    requester: &Requester,
) -> Result<Response<AdminBody>, Problem> {
    let extensions = request.extensions().clone();
    let ChoiceRequest { host, names } = read_json(request).await?;
    let parse_model = |name: &String| {
        name.parse::<ArtifactName>()
            .ok()
            .filter(|name| name.kind.family() == Family::Hub && name.version.is_some())
    };
    let names = names
        .iter()
        .map(parse_model)
        .collect::<Option<_>>()
        .ok_or_else(|| bad_request("write each name as huggingface:ORG/MODEL@COMMIT"))?;
    let operator = BundleOperator { host, ..BundleOperator::default() };
    with_keepalive(
        &extensions,
        node.artifacts.choices.mark_omitted_files(&operator, names, requester),
    )
    .await?;
    json_response(&serde_json::json!({}))
}

/// Returns the request's `Authorization` header, to be forwarded to other members. `None` if the node has no private paths, since reads
/// then need no token.
pub(super) fn member_token(node: &NodeState, headers: &HeaderMap) -> Option<HeaderValue> {
    headers.get(AUTHORIZATION).filter(|_| node.tokens.has_private_paths()).cloned()
}

/// Lets a request with few paths trade `permit`, one of the two [`BODY_PERMITS`], for a free [`SHORT_BODY_PERMITS`] permit. Returns
/// the permit to hold. A request can spend hours replicating files. Holding `permit` that long could block other `warm` runs, which need
/// [`BODY_PERMITS`] to renew their leases.
fn swap_permit_if_short(
    permit: Option<SemaphorePermit<'static>>,
    path_count: usize,
) -> Option<SemaphorePermit<'static>> {
    SHORT_BODY_PERMITS.try_acquire().ok().filter(|_| path_count <= MAX_SHORT_BODY_PATHS).or(permit)
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::net::SocketAddr;

    use tokio::runtime::Builder;
    use tokio::time::timeout;

    use super::*;
    use crate::admin::{IDLE_TIMEOUT, ListenerScope, serve};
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
            let (mover, _moves) = tokio::sync::mpsc::channel(1);
            let state = node.state().clone();
            let serving =
                serve(state, Arc::default(), stream, ListenerScope::Admin, stopped, mover);
            let is_open = timeout(3 * IDLE_TIMEOUT, Box::pin(serving)).await.is_err();
            assert!(is_open, "it was closed after {:?}", std::io::read_to_string(client));
        });
        of_node.block_on(node.stop()).expect("stopped");
    }
}
