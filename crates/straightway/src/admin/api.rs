//! The table of the admin API: each path with its methods, the right that they need, and their handlers.
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::header::{ACCEPT, HeaderMap};
use http::{Method, Request, Response, StatusCode};
use hyper::body::Incoming;
use serde_json::json;
use straightway_artifacts::Requester;
use straightway_codec::event::Stats;
use straightway_codec::{Encoding, Stamp};

use super::bundles::Importer;
use super::cluster::MemberChange;
use super::history::StatsHistory;
use super::messages::{AdminBody, answer_liveness, full_body, json_response, text_response};
use super::pulse::with_keepalive;
use super::rights::{AdminRight, ListenerScope, require_token};
use super::table::StatsSnapshot;
use super::viewer::Viewer;
use super::{
    artifacts, bundles, cache_watch, catalogue, changes, cluster, dashboard, du, events, explain,
    export, keeps, metrics, mirrors, objects, origin, prune, purge, regions, resolve, settings,
    tags, ticker, top, verify, warm,
};
use crate::clock::now_ms;
use crate::http::authorize::admin_requester;
use crate::http::date;
use crate::http::problem::Problem;
use crate::state::NodeState;

/// How long encoded statistics are reused.
const STATS_CACHE_TTL: Duration = Duration::from_millis(250);

/// Builds [`RESOURCES`]. An endpoint is `METHODS, RIGHT => HANDLER;`, and the comment of a path is its text at `/api`.
macro_rules! resources {
    ($call:ident; $($(#[doc = $about:literal])* $path:literal { $($methods:ident, $right:ident => $handler:expr;)+ })*) => {
        &[$(Resource {
            path: $path,
            about: &[$($about),*],
            endpoints: &[$(Endpoint {
                methods: Methods::$methods,
                right: AdminRight::$right,
                handler: |$call| Box::pin(async move { $handler }),
            }),+],
        }),*]
    };
}

#[expect(unused_variables, reason = "some handlers need nothing of the call")]
static RESOURCES: &[Resource] = resources! {
    call;
    /// the dashboard
    "/" { Read, Catalogue => dashboard::file(call.request.uri().path(), call.viewer().is_reader()).ok_or_else(unknown_resource); }
    "/api" { Read, Open => Ok(text_response(StatusCode::OK, "text/plain; charset=utf-8", index_text().into())); }
    /// statistics for Prometheus
    "/metrics" { Read, Monitor => render_metrics(&call.node, call.headers()).await; }
    /// 200 while the process runs
    "/health/live" { Read, Monitor => Ok(answer_liveness()); }
    /// 200 while the node takes requests; 503 while it starts or drains, has lost its cache file, or has no
    /// serve lease in its cluster
    "/health/ready" { Read, Monitor => answer_readiness(&call.node); }
    /// statistics as JSON, or some of them in rkyv (Accept: application/rkyv)
    "/api/stats" { Read, Open => answer_stats(&call.node, call.headers()).await; }
    /// the figures of the last day as JSON: ?range_s=
    "/api/history" { Read, Open => json_response(&call.history.answer(&call.node, call.query())?); }
    /// the URLs with the most traffic in the last minute: ?by=requests, bytes or misses, ?limit=, ?prefix=
    "/api/top" { Read, List => json_response(&top::answer(&call.node, call.query()).await?); }
    /// what the cache's regions hold
    "/api/regions" { Read, Open => json_response(&regions::current(&call.node)); }
    /// stored objects as JSON: ?prefix=, ?limit=, ?cursor=
    "/api/objects" { Read, Open => json_response(&objects::list(&call.node, call.query()).await?); }
    /// stored models, images and packages: GET ?name=, ?search=, ?limit=, ?files=true; DELETE ?name=
    "/api/artifacts" {
        Read, Catalogue => json_response(&call.keep_open(artifacts::list(&call.viewer(), call.query())).await?);
        Delete, Purge => call.keep_open(artifacts::delete(&call.node, call.query(), &call.requester)).await;
    }
    /// who has kept, imported, moved, removed or purged what: ?name=, ?exact=true, ?limit=
    "/api/changes" { Read, Open => json_response(&changes::answer(&call.node, call.query(), call.viewer().is_admin()).await?); }
    /// what takes the space, by route and next path segment: ?prefix=, ?host=, ?limit=
    "/api/du" { Read, Open => json_response(&du::answer(&call.node, call.query()).await?); }
    /// stored names, each with the sums of its versions: ?kind=, ?own=true, ?search=, ?sort=, ?offset=, ?limit=;
    /// .../versions?name= has its versions, beginning with the one that clients get;
    /// .../version?name= has the holds, the licence and the task of one version;
    /// .../description?name= has its README and dependencies; .../setup?host= has the settings of env
    "/api/catalogue" { Read, Catalogue => json_response(&catalogue::names::answer(&call.viewer(), call.query()).await?); }
    "/api/catalogue/versions" { Read, Catalogue => json_response(&catalogue::versions::answer(&call.viewer(), call.query()).await?); }
    "/api/catalogue/version" { Read, Catalogue => json_response(&catalogue::version::answer(&call.viewer(), call.query()).await?); }
    "/api/catalogue/description" { Read, Catalogue => json_response(&catalogue::description::answer(&call.viewer(), call.query()).await?); }
    "/api/catalogue/setup" { Read, Catalogue => json_response(&catalogue::setup::answer(&call.viewer(), call.query())?); }
    /// the mirrors, with the setting that a client needs: ?host=
    "/api/mirrors" { Read, Open => json_response(&mirrors::answer(&call.node, call.query())?); }
    /// POST a JSON object with key, prefix, tag or all: true; soft: true only marks responses stale;
    /// dry_run: true only names the kept artifacts that would be taken
    "/api/purge" { Post, Purge => purge::answer(&call.node, call.request, call.requester).await; }
    /// POST a bundle: ?host=, ?route=, ?keep=, and ?blobs=true to make no names
    "/api/import" { Post, Import => bundles::import(call.importer(), &call.node, call.request, &call.requester).await; }
    /// POST a JSON object with names: the answer is a bundle of these artifacts
    "/api/export" { Post, Manage => export::answer(&call.node, call.request).await; }
    /// POST a JSON object with names, keep_last or unused_for_ms: plans the removal of old versions
    "/api/prune" { Post, Purge => prune::answer(&call.node, call.request, &call.requester).await; }
    /// POST a JSON object with name and tag: points that branch or tag at a kept version
    "/api/tags" { Post, Manage => tags::answer(&call.node, call.request, &call.requester).await; }
    /// POST a JSON object with names: checks and repairs their replicas; the answer is lines of JSON
    "/api/verify" { Post, Manage => verify::answer(&call.node, call.request).await; }
    /// POST a JSON object with names: the node fetches these models, images and packages; GET lists the jobs
    "/api/warm" {
        Read, Open => json_response(&json!({ "jobs": call.node.warm_jobs.list() }));
        Post, Purge => warm::start(&call.node, call.request, call.requester).await;
    }
    /// POST says that models are complete with the files that they have; GET with ?name= lists the kept files of a branch
    "/api/choices" {
        Get, Purge => keeps::list_choices(&call.node, call.request).await;
        Post, Purge => keeps::answer_choices(&call.node, call.request, &call.requester).await;
    }
    /// what is kept: GET; POST keeps paths; DELETE with ?name= releases, and with ?lock= only for that lock file
    "/api/keeps" {
        Read, Open => json_response(&call.node.artifacts.keeps.status.list());
        Post, Purge => keeps::create(&call.node, call.request, &call.requester).await;
        Delete, Purge => keeps::release(&call.node, call.request, &call.requester).await;
    }
    /// POST protects paths for five minutes while a client fetches them; DELETE with ?lease= ends that
    "/api/leases" { Any, Purge => keeps::answer_leases(&call.node, call.request, &call.requester).await; }
    /// the keys behind routes for a path or URL: ?key= or ?prefix=, and ?host=; for mirrors: ?kind=
    "/api/resolve" { Read, Catalogue => json_response(&resolve::answer(&call.viewer(), call.query())?); }
    /// why a request would be a hit or not, and the setting that would change it: ?url=, ?header=, ?host=
    "/api/explain" { Read, Open => json_response(&explain::answer(&call.node, call.query()).await?); }
    /// the live feed: WebSocket (straightway.v1.json, straightway.v1.rkyv) or server-sent events
    "/events" { Get, Feed => events::answer(&call.node, call.request, call.peer); }
    /// the cluster's members: GET; POST to .../ticket, .../add, .../remove, .../transfer
    "/api/cluster" { Read, Open => cluster::status(&call.node); }
    "/api/cluster/ticket" { Change, Manage => cluster::issue_ticket(&call.node, call.request).await; }
    "/api/cluster/add" { Change, Manage => cluster::change(&call.node, call.request, MemberChange::Add).await; }
    "/api/cluster/remove" { Change, Manage => cluster::change(&call.node, call.request, MemberChange::Remove).await; }
    "/api/cluster/transfer" { Change, Manage => cluster::change(&call.node, call.request, MemberChange::Transfer).await; }
    /// POST accepts a restored or empty cache, or a new disk
    "/api/confirm" { Post, Manage => json_response(&call.keep_open(call.node.artifacts.confirmer.confirm()).await?); }
    /// the addresses of the data listeners
    "/api/listeners" { Read, Open => json_response(&call.node.addresses); }
    /// settings that can change at run time: GET, PATCH; POST has the node read all settings again
    "/api/config" {
        Read, Open => json_response(&settings::current(&call.node));
        Patch, Manage => settings::change(&call.node, call.request).await;
        Post, Reload => settings::reload(&call.node).await;
    }
};

/// Handles a request to the admin or monitoring listener. Responds with 404 if the path is outside `scope`.
pub(super) async fn answer(
    node: Arc<NodeState>,
    history: Arc<StatsHistory>,
    scope: ListenerScope,
    request: Request<Incoming>,
    peer: Option<IpAddr>,
) -> Response<AdminBody> {
    let requester = admin_requester(&node, request.headers(), peer);
    let call = Call { node, history, scope, request, peer, requester };
    let response = match call.admit().await {
        Ok(endpoint) => (endpoint.handler)(call).await,
        Err(refusal) => {
            if call.endpoint().is_ok_and(|endpoint| endpoint.right == AdminRight::Import) {
                bundles::linger(call.request.into_body());
            }
            Err(refusal)
        }
    };
    let mut response =
        response.unwrap_or_else(|problem| problem.into_response::<Bytes>().map(full_body));
    date::insert_if_missing(response.headers_mut());
    response
}

struct Resource {
    path: &'static str,
    /// Its lines at `/api`, each with a leading space.
    about: &'static [&'static str],
    endpoints: &'static [Endpoint],
}

struct Endpoint {
    methods: Methods,
    right: AdminRight,
    handler: fn(Call) -> BoxFuture<'static, Result<Response<AdminBody>, Problem>>,
}

/// The methods that an endpoint answers.
#[derive(Clone, Copy)]
enum Methods {
    /// `GET` and `HEAD`.
    Read,
    Get,
    Post,
    Patch,
    Delete,
    /// All but `GET` and `HEAD`, although only `POST` is announced.
    Change,
    /// The handler refuses wrong methods, so the right is checked first.
    Any,
}

impl Methods {
    fn contains(self, method: &Method) -> bool {
        match self {
            Self::Read => matches!(*method, Method::GET | Method::HEAD),
            Self::Change => !Self::Read.contains(method),
            Self::Any => true,
            Self::Get | Self::Post | Self::Patch | Self::Delete => method.as_str() == self.names(),
        }
    }

    /// The text for the header `Allow`.
    fn names(self) -> &'static str {
        match self {
            Self::Read => "GET, HEAD",
            Self::Get => "GET",
            Self::Post | Self::Change | Self::Any => "POST",
            Self::Patch => "PATCH",
            Self::Delete => "DELETE",
        }
    }
}

/// A request, with all that its handler may need.
struct Call {
    node: Arc<NodeState>,
    history: Arc<StatsHistory>,
    scope: ListenerScope,
    request: Request<Incoming>,
    peer: Option<IpAddr>,
    requester: Requester,
}

impl Call {
    /// Returns the request's endpoint, if the client may use it.
    async fn admit(&self) -> Result<&'static Endpoint, Problem> {
        let is_monitored = |resource: &Resource| {
            resource.endpoints.iter().all(|endpoint| endpoint.right == AdminRight::Monitor)
        };
        if self.scope == ListenerScope::Monitor && !self.resource().is_some_and(is_monitored) {
            return Err(Problem::new(
                StatusCode::NOT_FOUND,
                "this listener has only /health/live, /health/ready and /metrics; use the admin listener",
            ));
        }
        if self.scope == ListenerScope::AdminTls {
            let right = self.endpoint().ok().map(|endpoint| endpoint.right);
            require_token(&self.node, self.headers(), right)?;
        }
        if Methods::Change.contains(self.request.method()) {
            origin::check(&self.node, self.headers(), self.peer)?;
        }
        let endpoint = self.endpoint()?;
        endpoint.right.check(&self.node, self.scope, self.headers(), self.peer).await?;
        Ok(endpoint)
    }

    /// All files of the dashboard belong to the resource `/`.
    fn resource(&self) -> Option<&'static Resource> {
        let find = |path: &str| RESOURCES.iter().find(|resource| resource.path == path);
        let path = self.request.uri().path();
        find(path).or_else(|| dashboard::file(path, false).and_then(|_| find("/")))
    }

    fn endpoint(&self) -> Result<&'static Endpoint, Problem> {
        let endpoints = self.resource().ok_or_else(unknown_resource)?.endpoints;
        let method = self.request.method();
        endpoints.iter().find(|endpoint| endpoint.methods.contains(method)).ok_or_else(|| {
            let names: Vec<_> = endpoints.iter().map(|endpoint| endpoint.methods.names()).collect();
            Problem::method_among(&names.join(", "))
        })
    }

    fn headers(&self) -> &HeaderMap {
        self.request.headers()
    }

    fn query(&self) -> &str {
        self.request.uri().query().unwrap_or_default()
    }

    fn viewer(&self) -> Viewer {
        Viewer::new(&self.node, self.scope, self.headers(), self.requester.client)
    }

    fn importer(&self) -> Importer {
        match self.scope {
            _ if !self.viewer().is_admin() => Importer::Writer(self.headers().clone()),
            ListenerScope::AdminTls => Importer::RemoteAdmin,
            ListenerScope::Admin | ListenerScope::Monitor => Importer::Admin,
        }
    }

    /// Runs `work`, and does not let the connection count as idle meanwhile.
    fn keep_open<'a, T: Send + 'a>(
        &'a self,
        work: impl Future<Output = T> + Send + 'a,
    ) -> BoxFuture<'a, T> {
        Box::pin(with_keepalive(self.request.extensions(), work))
    }
}

fn unknown_resource() -> Problem {
    Problem::new(StatusCode::NOT_FOUND, "there is no such resource; /api lists what there is")
}

fn index_text() -> String {
    let lines = RESOURCES.iter().flat_map(|resource| {
        let labels = std::iter::once(resource.path).chain(std::iter::repeat(""));
        labels.zip(resource.about).map(|(label, line)| format!("{label:21}{line}\n"))
    });
    std::iter::once("straightway admin listener\n\n".to_owned()).chain(lines).collect()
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

async fn render_metrics(
    node: &NodeState,
    headers: &HeaderMap,
) -> Result<Response<AdminBody>, Problem> {
    let rendered = metrics::render(StatsSnapshot::capture_with_members(node).await, headers);
    let (content_type, body) = rendered.map_err(|_| {
        Problem::new(StatusCode::INTERNAL_SERVER_ERROR, "the metrics could not be written")
    })?;
    Ok(text_response(StatusCode::OK, content_type, body.into()))
}

/// Handles `/api/stats` in JSON. A client that accepts `application/rkyv` gets the feed's statistics message instead.
async fn answer_stats(
    node: &NodeState,
    headers: &HeaderMap,
) -> Result<Response<AdminBody>, Problem> {
    let accept = headers.get(ACCEPT).and_then(|accept| accept.to_str().ok());
    let snapshot = StatsSnapshot::capture_with_members(node).await;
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
