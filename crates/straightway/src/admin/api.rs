//! The routes of the admin listener.
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use http::header::{ACCEPT, HeaderMap};
use http::{Method, Request, Response, StatusCode};
use hyper::body::Incoming;
use straightway_codec::event::Stats;
use straightway_codec::{Encoding, Stamp};

use super::history::StatsHistory;
use super::messages::{AdminBody, answer_liveness, full_body, json_response, text_response};
use super::table::StatsSnapshot;
use super::{
    artifacts, bundles, cache_watch, cluster, dashboard, du, events, explain, metrics, objects,
    origin, prune, purge, regions, resolve, settings, ticker, top, verify, warm,
};
use crate::clock::now_ms;
use crate::http::authorize::admin_requester;
use crate::http::date;
use crate::http::problem::Problem;
use crate::state::NodeState;

/// How long encoded statistics are reused.
const STATS_CACHE_TTL: Duration = Duration::from_millis(250);

const INDEX_TEXT: &str = "\
straightway admin listener

/                     the dashboard
/metrics              statistics for Prometheus
/health/live          200 while the process runs
/health/ready         200 while the node takes requests; 503 while it starts or drains, has lost its cache file, or has no
                      serve lease in its cluster
/api/stats            statistics as JSON, or some of them in rkyv (Accept: application/rkyv)
/api/history          the figures of the last day as JSON: ?range_s=
/api/top              the URLs with the most traffic in the last minute: ?by=requests, bytes or misses, ?limit=, ?prefix=
/api/regions          what the cache's regions hold
/api/objects          stored objects as JSON: ?prefix=, ?limit=, ?cursor=
/api/artifacts        stored models, images and packages: GET ?name=, ?search=, ?limit=, ?files=true; DELETE ?name=
/api/changes          who has kept, imported, moved, removed or purged what: ?name=, ?exact=true, ?limit=
/api/du               what takes the space, by route and next path segment: ?prefix=, ?host=, ?limit=
/api/catalogue        stored names, each with the sums of its versions: ?kind=, ?search=, ?sort=, ?offset=, ?limit=;
                      .../version?name= has the holds, the licence and the task of one version
/api/mirrors          the mirrors, with the setting that a client needs: ?host=
/api/purge            POST a JSON object with key, prefix, tag or all: true; soft: true only marks responses stale;
                      dry_run: true only names the kept artifacts that would be taken
/api/import           POST a bundle: ?host=, ?route=, ?keep=, and ?blobs=true to make no names
/api/export           POST a JSON object with names: the answer is a bundle of these artifacts
/api/prune            POST a JSON object with names, keep_last or unused_for_ms: plans the removal of old versions
/api/tags             POST a JSON object with name and tag: points that branch or tag at a kept version
/api/verify           POST a JSON object with names: checks and repairs their replicas; the answer is lines of JSON
/api/warm             POST a JSON object with names: the node fetches these models, images and packages; GET lists the jobs
/api/choices          POST says that models are complete with the files that they have; GET with ?name= lists the kept files of a branch
/api/keeps            what is kept: GET; POST keeps paths; DELETE with ?name= releases, and with ?lock= only for that lock file
/api/leases           POST protects paths for five minutes while a client fetches them; DELETE with ?lease= ends that
/api/resolve          the keys behind routes for a path or URL: ?key= or ?prefix=, and ?host=; for mirrors: ?kind=
/api/explain          why a request would be a hit or not, and the setting that would change it: ?url=, ?header=, ?host=
/events               the live feed: WebSocket (straightway.v1.json, straightway.v1.rkyv) or server-sent events
/api/cluster          the cluster's members: GET; POST to .../ticket, .../add, .../remove, .../transfer
/api/confirm          POST accepts a restored or empty cache, or a new disk
/api/listeners        the addresses of the data listeners
/api/config           settings that can change at run time: GET, PATCH; POST has the node read all settings again
";

/// The paths of the monitoring listener. None of them changes anything or names stored content.
const MONITOR_PATHS: [&str; 3] = ["/health/live", "/health/ready", "/metrics"];

/// The paths that a listener serves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ListenerScope {
    /// All paths.
    Admin,
    /// Only the paths in [`MONITOR_PATHS`].
    Monitor,
}

/// Handles a request to the admin or monitoring listener. Responds with 404 if the path is outside `scope`.
pub(super) async fn answer(
    node: &Arc<NodeState>,
    history: &StatsHistory,
    scope: ListenerScope,
    request: Request<Incoming>,
    peer: Option<IpAddr>,
) -> Response<AdminBody> {
    let response = if scope == ListenerScope::Admin || MONITOR_PATHS.contains(&request.uri().path())
    {
        route(node, history, request, peer).boxed().await
    } else {
        Err(Problem::new(
            StatusCode::NOT_FOUND,
            "this listener has only /health/live, /health/ready and /metrics; use the admin listener",
        ))
    };
    let mut response =
        response.unwrap_or_else(|problem| problem.into_response::<Bytes>().map(full_body));
    date::insert_if_missing(response.headers_mut());
    response
}

async fn route(
    node: &Arc<NodeState>,
    history: &StatsHistory,
    request: Request<Incoming>,
    peer: Option<IpAddr>,
) -> Result<Response<AdminBody>, Problem> {
    let path = request.uri().path();
    let is_read = matches!(*request.method(), Method::GET | Method::HEAD);
    if !is_read {
        origin::check(node, request.headers(), peer)?;
    }
    let requester = admin_requester(node, request.headers(), peer);
    match path {
        "/events" => events::answer(node, request, peer),
        "/api/artifacts" => artifacts::answer(node, request, &requester).await,
        "/api/du" if is_read => {
            json_response(&du::answer(node, request.uri().query().unwrap_or_default()).await?)
        }
        "/api/mirrors" if is_read => {
            json_response(&super::mirrors::answer(node, request.uri().query().unwrap_or_default())?)
        }
        "/api/changes" if is_read => {
            let query = request.uri().query().unwrap_or_default();
            json_response(&super::changes::answer(node, request.headers(), query).boxed().await?)
        }
        "/api/du" | "/api/mirrors" | "/api/changes" => Err(Problem::method("GET, HEAD")),
        "/api/catalogue" | "/api/catalogue/version" => {
            super::catalogue::answer(node, request).boxed().await
        }
        "/api/choices" if request.method() == Method::POST => {
            super::keeps::answer_choices(node, request, &requester).await
        }
        "/api/choices" if request.method() == Method::GET => {
            super::keeps::list_choices(node, request).await
        }
        "/api/choices" => Err(Problem::method("GET, POST")),
        "/api/confirm" => super::confirm::answer(node, request).await,
        "/api/keeps" => super::keeps::answer(node, request, &requester).await,
        "/api/leases" => super::keeps::answer_leases(node, request, &requester).await,
        "/api/purge" if request.method() == Method::POST => {
            purge::answer(node, request, requester).await
        }
        "/api/import" if request.method() == Method::POST => {
            bundles::import(node, request, &requester).boxed().await
        }
        "/api/export" if request.method() == Method::POST => {
            super::export::answer(node, request).boxed().await
        }
        "/api/prune" if request.method() == Method::POST => {
            prune::answer(node, request, &requester).boxed().await
        }
        "/api/tags" if request.method() == Method::POST => {
            super::tags::answer(node, request, &requester).boxed().await
        }
        "/api/verify" if request.method() == Method::POST => {
            verify::answer(node, request).boxed().await
        }
        "/api/purge" | "/api/prune" | "/api/import" | "/api/verify" | "/api/export"
        | "/api/tags" => Err(Problem::method("POST")),
        "/api/warm" => warm::answer(node, request, requester).await,
        path if path.starts_with("/api/cluster") => cluster::answer(node, request).await,
        "/api/config" if request.method() == Method::PATCH => settings::change(node, request).await,
        "/api/config" if request.method() == Method::POST => settings::reload(node, request).await,
        "/api/listeners" if is_read => json_response(&node.addresses),
        "/api/config" if !is_read => Err(Problem::method("GET, HEAD, PATCH, POST")),
        "/api" | "/api/listeners" | "/api/regions" | "/metrics" | "/health/live"
        | "/health/ready" | "/api/stats" | "/api/objects" | "/api/history" | "/api/resolve"
        | "/api/top" | "/api/explain"
            if !is_read =>
        {
            Err(Problem::method("GET, HEAD"))
        }
        "/api" => Ok(text_response(StatusCode::OK, "text/plain; charset=utf-8", INDEX_TEXT.into())),
        "/api/explain" => {
            json_response(&explain::answer(node, request.uri().query().unwrap_or_default()).await?)
        }
        "/api/top" => json_response(
            &top::answer(node, request.headers(), request.uri().query().unwrap_or_default())
                .await?,
        ),
        "/api/regions" => json_response(&regions::current(node)),
        "/metrics" => render_metrics(node, request.headers()),
        "/health/live" => Ok(answer_liveness()),
        "/health/ready" => answer_readiness(node),
        "/api/stats" => answer_stats(node, request.headers()),
        "/api/objects" => {
            json_response(&objects::list(node, request.uri().query().unwrap_or_default()).await?)
        }
        "/api/resolve" => {
            json_response(&resolve::answer(node, request.uri().query().unwrap_or_default())?)
        }
        "/api/history" => {
            json_response(&history.answer(node, request.uri().query().unwrap_or_default())?)
        }
        "/api/config" => json_response(&settings::current(node)),
        other => match dashboard::file(other) {
            Some(file) if is_read => Ok(file),
            Some(_) => Err(Problem::method("GET, HEAD")),
            None => Err(Problem::new(
                StatusCode::NOT_FOUND,
                "there is no such resource; /api lists what there is",
            )),
        },
    }
}

/// Handles `/health/ready`: success if the node takes requests, or else the reason why not.
fn answer_readiness(node: &NodeState) -> Result<Response<AdminBody>, Problem> {
    if node.is_draining() {
        return Err(Problem::busy("the node is draining"));
    }
    if node.storage.is_stalled() {
        return Err(Problem::busy(cache_watch::STALLED_MESSAGE));
    }
    if node.cluster().is_some_and(|cluster| !cluster.may_serve())
        && !node.artifacts.serves_without_majority()
    {
        let reason = "the node holds no serve lease: it must ask a majority for each request";
        return Err(Problem::busy(reason));
    }
    if node.is_copying_replicas.load(Ordering::Relaxed) {
        return Err(Problem::busy("the node is copying its share of the kept files"));
    }
    // A lost cache file makes the node unready only if it has a single disk. With several disks, only that disk's objects are affected.
    let disks = node.storage.disk_reports();
    match cache_watch::loss_message(cache_watch::first_lost_presence(&disks))
        .filter(|_| disks.len() == 1)
    {
        Some(loss_message) => Err(Problem::busy(loss_message)),
        None => Ok(text_response(StatusCode::OK, "text/plain; charset=utf-8", "ready\n".into())),
    }
}

fn render_metrics(node: &NodeState, headers: &HeaderMap) -> Result<Response<AdminBody>, Problem> {
    let rendered = metrics::render(StatsSnapshot::capture(node), headers);
    let (content_type, body) = rendered.map_err(|_| {
        Problem::new(StatusCode::INTERNAL_SERVER_ERROR, "the metrics could not be written")
    })?;
    Ok(text_response(StatusCode::OK, content_type, body.into()))
}

/// Handles `/api/stats` in JSON. A client that accepts `application/rkyv` gets the feed's statistics message instead.
fn answer_stats(node: &NodeState, headers: &HeaderMap) -> Result<Response<AdminBody>, Problem> {
    let accept = headers.get(ACCEPT).and_then(|accept| accept.to_str().ok());
    let snapshot = StatsSnapshot::capture(node);
    if node.feed.fallback().negotiate_accept(accept) == Encoding::Json {
        return json_response(&snapshot.to_json());
    }
    let encoder = &node.feed.encoder().encoder;
    let stamp =
        Stamp { offset: node.feed.next_offset(), time_us: now_ms() * 1000, ..Stamp::default() };
    // Requests at about the same time share one encoding.
    let message = encoder
        .cached::<Stats>(0, STATS_CACHE_TTL, || {
            encoder.encode(stamp, &ticker::stats(node, &snapshot))
        })
        .map_err(|_| {
            Problem::new(StatusCode::INTERNAL_SERVER_ERROR, "the numbers could not be encoded")
        })?;
    Ok(text_response(StatusCode::OK, Encoding::Rkyv.content_type(), message.into_bytes()))
}
