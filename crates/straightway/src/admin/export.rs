//! `/api/export`: streams a bundle, in order or in pieces.
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use http::header::{ACCEPT, CONNECTION, CONTENT_LENGTH};
use http::request::Parts;
use http::{HeaderName, HeaderValue, Request, Response, StatusCode};
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::{Body as _, Frame, Incoming};
use straightway_artifacts::bundle::BundleExport;
use straightway_artifacts::commands::{ExportRequest, PreparedExport};
use straightway_mirrors::bundle::MAX_VERSION_FILES;
use straightway_mirrors::record::encoded_path;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinSet;

use super::bundles::{MAX_LISTED_VERSIONS, admit};
use super::messages::{AdminBody, read_json_up_to, text_response};
use super::pulse::{ActivityCounter, with_keepalive};
use super::transfer_queue::{Sender, TransferTurn};
use crate::artifacts::export_fields::{
    BUNDLE_LENGTH_HEADER, EXPORTED_COUNT_HEADER, LEFT_OUT_COUNT_HEADER, LEFT_OUT_NAME_HEADER,
    MISSING_MEMBERS_HEADER, PIECES_TYPE, WARNING_HEADER,
};
use crate::http::problem::Problem;
use crate::http::warming::with_locator;
use crate::state::NodeState;
use crate::transfer_threads;

/// Maximum size in bytes of an export request. It is large because an incremental export may list every file that earlier bundles already
/// contain.
const MAX_REQUEST_BYTES: usize = 2048 * MAX_VERSION_FILES;
/// Export requests that may be longer than this are read and prepared one at a time, to limit their memory.
const MAX_SHORT_REQUEST_BYTES: u64 = 16 << 20;
static LONG_REQUEST_LOCK: Semaphore = Semaphore::const_new(1);
/// Maximum number of warning headers in an export response. Clients accept at most 100 headers, and the response also needs one for each
/// omitted artifact that it names.
const MAX_WARNINGS: usize = 30;

/// Moves a request's connection to the runtime that is sent.
pub(super) type ConnectionMover = mpsc::Sender<Handle>;

/// Handles `POST /api/export` by streaming a bundle. If a file is lost during the transfer, the body ends short of its stated length.
pub(super) async fn answer(
    node: &Arc<NodeState>,
    request: Request<Incoming>,
) -> Result<Response<AdminBody>, Problem> {
    let (head, body) = request.into_parts();
    let (proxy, mut operator, turn) =
        with_keepalive(&head.extensions, admit(node, &head, Sender::Admin)).await?;
    let _long_request_permit = match body.size_hint().upper() {
        Some(..=MAX_SHORT_REQUEST_BYTES) => None,
        _ => Some(with_keepalive(&head.extensions, LONG_REQUEST_LOCK.acquire()).await),
    };
    let mut export_request: ExportRequest =
        read_json_up_to(Request::new(body), MAX_REQUEST_BYTES).await?;
    if let Some(host) = &export_request.host {
        operator.host.clone_from(host);
    }
    with_locator(node, proxy, &operator.host, |locator| {
        locator.locate_all(&mut export_request.locked);
    });
    let threads = transfer_threads::handle().map_err(|error| {
        Problem::new(
            StatusCode::SERVICE_UNAVAILABLE,
            format!("the export cannot start its threads ({error}); try again later"),
        )
    })?;
    let proxy = proxy.clone();
    let node = node.clone();
    // The set ends its task if the client leaves.
    let mut preparation = JoinSet::new();
    preparation.spawn_on(
        async move { node.artifacts.exporter.export(&proxy, &operator, export_request).await },
        &threads,
    );
    let Some(Ok(prepared)) = with_keepalive(&head.extensions, preparation.join_next()).await else {
        return Err(Problem::busy("the export was interrupted; try again"));
    };
    let PreparedExport { bundle, left_out, missing_members, mut warnings } = prepared?;
    let mut response = stream_bundle(&head, bundle, &threads, turn);
    let headers = response.headers_mut();
    headers.insert(LEFT_OUT_COUNT_HEADER, left_out.len().into());
    for name in left_out
        .iter()
        .take(MAX_LISTED_VERSIONS)
        .filter_map(|name| encoded_path(name).try_into().ok())
    {
        headers.append(LEFT_OUT_NAME_HEADER, name);
    }
    if warnings.len() > MAX_WARNINGS {
        let omitted_warnings = warnings.split_off(MAX_WARNINGS).len();
        warnings.push(format!(
            "and {omitted_warnings} more; export fewer artifacts at a time to see them"
        ));
    }
    for text in warnings.iter().filter_map(|text| encoded_path(text).try_into().ok()) {
        headers.append(WARNING_HEADER, text);
    }
    headers.insert(MISSING_MEMBERS_HEADER, missing_members.len().into());
    Ok(response)
}

/// Reads the bundle on `threads`, which also take over the writes to the socket.
fn stream_bundle(
    head: &Parts,
    bundle: BundleExport,
    threads: &Handle,
    turn: TransferTurn<'static>,
) -> Response<AdminBody> {
    let is_in_pieces = head.headers.get(ACCEPT).is_some_and(|accepted| accepted == PIECES_TYPE);
    let (media_type, length_header, max_tasks) = if is_in_pieces {
        (
            PIECES_TYPE,
            HeaderName::from_static(BUNDLE_LENGTH_HEADER),
            threads.metrics().num_workers() * 2,
        )
    } else {
        ("application/x-tar", CONTENT_LENGTH, 1)
    };
    let artifacts = bundle.artifact_count();
    let bytes = bundle.archive_len();
    let (sender, mut receiver) = mpsc::channel(4);
    threads.spawn(async move {
        let _turn = turn;
        match bundle.write_pieces(max_tasks, sender).await {
            Ok(hashed_bytes) => tracing::info!(artifacts, bytes, hashed_bytes, "export"),
            Err(error) => tracing::warn!(%error, "an export has failed"),
        }
    });
    let pulse = head.extensions.get::<Arc<ActivityCounter>>().cloned().unwrap_or_default();
    let chunks =
        stream::poll_fn(move |cx| receiver.poll_recv(cx)).flat_map(move |(offset, bytes)| {
            pulse.mark_active();
            let prefix =
                is_in_pieces.then(|| [offset, bytes.len() as u64].map(u64::to_be_bytes).concat());
            stream::iter(prefix.map(Bytes::from).into_iter().chain([bytes]))
        });
    let mut response = text_response(StatusCode::OK, media_type, Bytes::new());
    let headers = response.headers_mut();
    headers.insert(length_header, bytes.into());
    headers.insert(EXPORTED_COUNT_HEADER, artifacts.into());
    // The client's next request belongs on the main thread again.
    headers.insert(CONNECTION, HeaderValue::from_static("close"));
    if let Some(mover) = head.extensions.get::<ConnectionMover>() {
        drop(mover.try_send(threads.clone()));
    }
    response.map(|_| StreamBody::new(chunks.map(|bytes| Ok(Frame::data(bytes)))).boxed_unsync())
}
