//! `/api/warm`: `POST` starts a background job that fetches artifacts into the cache, and `GET` lists the jobs.
use std::error::Error;
use std::sync::Arc;

use futures_util::FutureExt as _;
use http::header::HOST;
use http::uri::Authority;
use http::{HeaderMap, Request, Response, StatusCode, Uri};
use hyper::body::Incoming;
use parking_lot::Mutex;
use serde::Deserialize;
use straightway_artifacts::Requester;
use straightway_artifacts::warm::{
    KeepDuration, WarmError, WarmObserver, WarmOptions, WarmRun, WarmTarget,
};

use super::keeps::member_token;
use super::messages::{AdminBody, json_response, read_json};
use super::query::bad_request;
use crate::config::settings::HostPattern;
use crate::config::units::trim_space_and_bom;
use crate::http::problem::Problem;
use crate::http::warming::mirror_path;
use crate::state::NodeState;
use crate::state::warm_jobs::{JobState, WarmJob};
use crate::warm::{InProcessTransport, minutes_warning, parse_keep_time};

/// Maximum number of files that one job fetches concurrently.
const MAX_CONCURRENT_FILES: usize = 4;
/// Once a job's error message reaches this length, no more failures are appended to it.
const MAX_ERROR_BYTES: usize = 4096;
/// Maximum number of warnings that a job lists. The log has all.
const MAX_WARNINGS: usize = 20;

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct WarmRequest {
    names: Vec<String>,
    /// The host by which clients reach the node.
    host: Option<String>,
    /// How long to protect the files from eviction, in the syntax of `--keep`.
    keep: Option<String>,
}

/// Handles `POST /api/warm`.
pub(super) async fn start(
    node: &Arc<NodeState>,
    request: Request<Incoming>,
    requester: Requester,
) -> Result<Response<AdminBody>, Problem> {
    let token = member_token(node, request.headers());
    let fallback_host = default_host(node, request.headers());
    let WarmRequest { names, host, keep } = read_json(request).await?;
    let unit_warning = keep.as_deref().and_then(minutes_warning);
    let keep = keep.as_deref().map(parse_keep_time).transpose();
    let keep = keep.map_err(|reason| bad_request(format!("keep is faulty; {reason}")))?;
    if host.as_ref().is_some_and(|host| host.contains('@') || host.parse::<Authority>().is_err()) {
        return Err(bad_request("host is no host; give a name, and a port if needed"));
    }
    let has_explicit_host = host.is_some();
    let mut transport = InProcessTransport {
        node: node.clone(),
        host: host.unwrap_or(fallback_host),
        token,
        requester,
    };
    let targets = names.iter().map(|name| WarmTarget::read(trim_space_and_bom(name), &transport));
    let targets = targets.collect::<Result<Vec<_>, _>>().map_err(bad_request)?;
    let first_target = targets.first().ok_or_else(|| bad_request("give at least one name"))?;
    if let Some(host) =
        host_of_mirror(node, &transport.host, first_target).filter(|_| !has_explicit_host)
    {
        transport.host = host;
    }
    let names = targets.iter().map(ToString::to_string).collect();
    let targets = match keep {
        Some(KeepDuration::Release) => targets,
        _ => node.artifacts.finder.pin_stored(targets).await?,
    };
    let thread = node.first_runtime.get().filter(|_| !node.is_draining());
    let thread = thread.ok_or_else(|| Problem::busy("the node is stopping"))?;
    let job = node.warm_jobs.add(names);
    let job = job.ok_or_else(|| Problem::busy("too many jobs are running; wait until one ends"))?;
    job.lock().warnings.extend(unit_warning);
    let mut response = json_response(&*job.lock())?;
    *response.status_mut() = StatusCode::ACCEPTED;
    thread.spawn(run(transport, targets, keep, job).boxed());
    Ok(response)
}

async fn run(
    transport: InProcessTransport,
    targets: Vec<WarmTarget>,
    keep: Option<KeepDuration>,
    job: Arc<Mutex<WarmJob>>,
) {
    let _permit = transport.node.warm_jobs.fetch_permits.acquire().await;
    let options = WarmOptions { jobs: MAX_CONCURRENT_FILES, ..WarmOptions::default() };
    let progress = JobProgress(&job);
    let mut warming = WarmRun::new(&transport, targets, &options, &progress);
    let result = match keep {
        // Pass a cancellation future that never completes, because the transport itself detects when the node stops.
        Some(keep_time) => {
            warming.run_with_keep(&transport, keep_time, Box::pin(std::future::pending())).await
        }
        None => warming.run().await,
    };
    if let Err(error) = result {
        warming.fail_all(&warming.cause_of(error));
    }
    let summary = warming.summary();
    let mut job = job.lock();
    tracing::info!(job = job.id, names = ?job.names, error = job.error, "warm: {summary}");
    job.state = if summary.is_success() { JobState::Done } else { JobState::Failed };
    job.bytes = job.bytes.or(Some(job.done_bytes));
    job.kept = summary.earliest_end();
    job.tags = summary.tags;
}

/// Returns the default `host:port` for warming: the host from the admin request's `Host` header, with the data listener's port.
fn default_host(node: &NodeState, headers: &HeaderMap) -> String {
    let data_authority = node.url.parse::<Uri>().ok().and_then(|url| url.authority().cloned());
    let admin_authority =
        headers.get(HOST).and_then(|host| Authority::try_from(host.as_bytes()).ok());
    let Some(data_authority) = data_authority else { return String::new() };
    let host = admin_authority.as_ref().map_or(data_authority.host(), Authority::host);
    data_authority.port().map_or_else(|| host.to_owned(), |port| format!("{host}:{port}"))
}

/// Finds a `host:port` at which a mirror serves `target`. Tries `preferred_host` first, then each route's configured host with the port of
/// `preferred_host`.
fn host_of_mirror(node: &NodeState, preferred_host: &str, target: &WarmTarget) -> Option<String> {
    let proxy = node.proxy()?;
    let kind = target.name()?.kind;
    let routes = proxy.routes.load();
    let port = preferred_host.rsplit(':').next()?;
    let route_hosts = routes.iter().filter_map(|route| match &route.settings.host {
        Some(HostPattern::Exact(host)) => Some(format!("{host}:{port}")),
        _ => None,
    });
    let mut hosts = [preferred_host.to_owned()].into_iter().chain(route_hosts);
    hosts.find(|host| mirror_path(proxy, host, kind).is_some())
}

/// Records the progress of a `warm` run in its [`WarmJob`].
struct JobProgress<'a>(&'a Mutex<WarmJob>);

impl WarmObserver for JobProgress<'_> {
    fn begin(&self, _files: usize, bytes: Option<u64>) {
        let mut job = self.0.lock();
        job.bytes = bytes.map(|bytes| bytes.saturating_add(job.done_bytes));
    }

    fn advance(&self, bytes: u64) {
        self.0.lock().done_bytes += bytes;
    }

    fn fail(&self, error: &WarmError) {
        let cause = error.source().map_or_default(|cause| format!(": {cause}"));
        let mut job = self.0.lock();
        job.error = Some(match job.error.take() {
            Some(earlier_errors) if earlier_errors.len() >= MAX_ERROR_BYTES => earlier_errors,
            Some(earlier_errors) => format!("{earlier_errors}\n{error}{cause}"),
            None => format!("{error}{cause}"),
        });
    }

    fn warn(&self, text: &str) {
        tracing::warn!("{text}");
        let mut job = self.0.lock();
        if job.warnings.len() < MAX_WARNINGS {
            job.warnings.push(text.to_owned());
        }
    }
}
