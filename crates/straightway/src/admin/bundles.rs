//! Imports bundles (tar files of artifacts). `/api/import` needs the entries in export order, and responds once all are stored.
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use http::request::Parts;
use http::{HeaderMap, Request, Response, StatusCode};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use serde::Serialize;
use straightway_artifacts::Requester;
use straightway_artifacts::bundle::{BlobSource, ImportReport};
use straightway_artifacts::commands::{ImportPurpose, ImportRequest, ImportRights};
use straightway_artifacts::keep::messages::{KeepEnd, KeepSummary};
use straightway_artifacts::warm::KeepDuration;
use straightway_mirrors::bundle::{BundleError, ImportMode};
use straightway_proxy::Proxy;
use straightway_proxy::transfer::{BundleOperator, TransferError, TransferStream};
use tokio::time::timeout;

use super::import_link;
use super::keeps::member_token;
use super::messages::{AdminBody, json_response};
use super::pulse::with_keepalive;
use super::query::{bad_request, parameters, unknown_parameter};
use super::transfer_queue::{Sender, TransferQueue, TransferTurn};
use crate::artifacts::import_messages::{BundlePart, IDLE_TIMEOUT};
use crate::artifacts::stock::OfflineSnapshot;
use crate::auth::GuardedAction;
use crate::http::authorize::authorize;
use crate::http::problem::Problem;
use crate::public_address::known_addresses;
use crate::state::NodeState;
use crate::warm::{minutes_warning, parse_keep_time};

/// How long to keep reading the request body after rejecting a bundle. Closing a connection with unread bytes can make the client lose the
/// error response.
const LINGER_TIMEOUT: Duration = Duration::from_secs(5);

static TRANSFERS: TransferQueue = TransferQueue::new();

/// Maximum number of artifact versions listed in a message to the user.
pub(super) const MAX_LISTED_VERSIONS: usize = 50;
const NOT_KEPT_WARNING: &str = "the import is not kept, so it may be evicted, and the node cannot fetch it again; repeat it with --keep forever";

/// What an [`Importer::Writer`] learns about evictions, because it may not list other artifacts.
const EVICTION_NOTICE: &str =
    "the import may have evicted other artifacts; tell the node's operator, whose log names them";

/// The sender of a bundle.
pub(super) enum Importer {
    /// An admin who may be on the node's machine, and so can seal hashes.
    Admin,
    RemoteAdmin,
    /// A client that may import only reserved names, at the paths that the token in these headers may write.
    Writer(HeaderMap),
}

/// An admitted import, which may outlive its request.
struct ImportJob {
    node: Arc<NodeState>,
    proxy: Arc<Proxy>,
    operator: BundleOperator,
    requester: Requester,
    importer: Importer,
    mode: ImportMode,
    keep: Option<KeepDuration>,
    skips_missing: bool,
    purpose: ImportPurpose,
    is_dry_run: bool,
    unit_warning: Option<String>,
    _turn: TransferTurn<'static>,
}

/// The response to an import.
#[derive(Serialize)]
struct ImportResponse {
    #[serde(flatten)]
    report: ImportReport,
    /// The artifact versions that were evicted from offline mirrors to make room for the import.
    evicted: BTreeSet<String>,
    warnings: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    kept: Option<KeepEnd>,
}

/// Handles `POST /api/import`.
pub(super) async fn import(
    importer: Importer,
    node: &Arc<NodeState>,
    request: Request<Incoming>,
    requester: &Requester,
) -> Result<Response<AdminBody>, Problem> {
    let (head, mut body) = request.into_parts();
    let response = with_keepalive(
        &head.extensions,
        Box::pin(store(importer, node, &head, &mut body, requester)),
    )
    .await;
    linger(body);
    response
}

/// Reads and drops the rest of a bundle, for up to [`LINGER_TIMEOUT`].
pub(super) fn linger(mut body: Incoming) {
    tokio::spawn(timeout(
        LINGER_TIMEOUT,
        async move { while let Some(Ok(_)) = body.frame().await {} },
    ));
}

async fn store(
    importer: Importer,
    node: &Arc<NodeState>,
    head: &Parts,
    body: &mut Incoming,
    requester: &Requester,
) -> Result<Response<AdminBody>, Problem> {
    let sender = match importer {
        Importer::Writer(_) => Sender::Writer,
        Importer::Admin | Importer::RemoteAdmin => Sender::Admin,
    };
    let (proxy, mut operator, turn) = admit(node, head, sender).await?;
    let mut mode = ImportMode::Artifacts;
    let mut keep_time = None;
    let mut unit_warning = None;
    let mut skips_missing = false;
    let mut purpose = ImportPurpose::Publish;
    let mut is_dry_run = false;
    let mut head_bytes = None;
    let mut has_seals = false;
    for parameter in parameters(head.uri.query().unwrap_or_default()) {
        match parameter? {
            ("host", value) => operator.host = value,
            ("route", value) => operator.route = Some(value),
            (
                name @ ("blobs" | "skip_missing" | "dry_run" | "repair" | "bad_files" | "seals"),
                value,
            ) if value != "true" => {
                return Err(bad_request(format!("{name} takes only true")));
            }
            ("blobs", _) => mode = ImportMode::Blobs,
            ("skip_missing", _) => skips_missing = true,
            ("dry_run", _) => is_dry_run = true,
            ("repair", _) => purpose = ImportPurpose::Repair,
            ("bad_files", _) if purpose == ImportPurpose::Repair => {}
            ("bad_files", _) => purpose = ImportPurpose::PublishRest,
            ("seals", _) => has_seals = matches!(importer, Importer::Admin),
            ("head_bytes", value) => {
                head_bytes =
                    Some(value.parse().map_err(|_| bad_request("head_bytes takes a number"))?);
            }
            ("keep", value) => {
                keep_time = Some(parse_keep_time(&value).map_err(bad_request)?);
                unit_warning = minutes_warning(&value);
            }
            (name, _) => {
                return Err(unknown_parameter(
                    name,
                    "host, route, keep, skip_missing, dry_run, repair, bad_files and blobs",
                ));
            }
        }
    }
    if keep_time == Some(KeepDuration::Release) || keep_time.is_some() && mode == ImportMode::Blobs
    {
        return Err(bad_request(
            "keep takes a time above 0 or forever, and needs names, so not blobs=true",
        ));
    }
    if purpose == ImportPurpose::Repair && (keep_time.is_some() || skips_missing) {
        return Err(bad_request(
            "a repair changes no version and no keep; leave out keep and skip_missing",
        ));
    }
    let job = ImportJob {
        node: node.clone(),
        proxy: proxy.clone(),
        operator,
        requester: requester.clone(),
        importer,
        mode,
        keep: keep_time,
        skips_missing,
        purpose,
        is_dry_run,
        unit_warning,
        _turn: turn,
    };
    if let Some(len) = head_bytes {
        return import_link::accept(head, has_seals, |link| {
            Box::pin(run_import(job, link.read(BundlePart::Head, len), Some(Arc::new(link))))
        });
    }
    let bundle = stream::try_unfold(body, |body| async move {
        match timeout(IDLE_TIMEOUT, body.frame()).await {
            Ok(Some(Ok(frame))) => Ok(Some((frame.into_data().unwrap_or_default(), body))),
            Ok(None) => Ok(None),
            Ok(Some(Err(_))) | Err(_) => Err(TransferError::from(BundleError::Truncated)),
        }
    });
    json_response(&run_import(job, bundle.boxed(), None).await?)
}

async fn run_import(
    job: ImportJob,
    bundle: TransferStream<'_>,
    source: Option<Arc<dyn BlobSource>>,
) -> Result<ImportResponse, Problem> {
    let ImportJob { node, proxy, operator, requester, .. } = &job;
    let ImportJob { mode, keep, skips_missing, purpose, is_dry_run, .. } = job;
    let may_write = |path: &str| match &job.importer {
        Importer::Writer(headers) => authorize(node, headers, GuardedAction::Write(path)).is_ok(),
        Importer::Admin | Importer::RemoteAdmin => true,
    };
    let is_writer = matches!(job.importer, Importer::Writer(_));
    let rights = if is_writer { ImportRights::OwnNames(&may_write) } else { ImportRights::All };
    let request = ImportRequest {
        operator,
        requester,
        rights,
        mode,
        keep,
        skips_missing,
        purpose,
        is_dry_run,
    };
    let is_offline = proxy.routes.load().iter().any(|route| route.settings.offline);
    let stock_before =
        if is_offline && !is_dry_run { Some(OfflineSnapshot::capture(node).await) } else { None };
    let import_result = node.artifacts.importer.import_from(proxy, request, bundle, source).await;
    match &import_result {
        _ if is_dry_run => {}
        Ok((report, _)) if purpose == ImportPurpose::Repair => {
            tracing::info!(files = report.files, bytes = report.bytes, "repair");
        }
        Ok((report, _)) => {
            tracing::info!(artifacts = report.artifacts.len(), bytes = report.bytes, "import");
        }
        Err(error) => tracing::warn!(%error, "an import has failed"),
    }
    let evicted = match stock_before {
        Some(Ok(stock_before)) => stock_before.find_evicted(node).await,
        Some(Err(cause)) => Err(cause),
        None => Ok(BTreeSet::new()),
    };
    let eviction_message = eviction_warning(&evicted).inspect(|text| tracing::warn!("{text}"));
    let eviction_message =
        eviction_message.map(|text| if is_writer { EVICTION_NOTICE.to_owned() } else { text });
    // Add the eviction warning to an error too, because even a failed import may have evicted other artifacts.
    let (report, keep_report) =
        import_result.map_err(Problem::from).map_err(|problem| match &eviction_message {
            Some(eviction_message) => problem.append_detail(eviction_message),
            None => problem,
        })?;
    let is_at_risk = keep.is_none()
        && (report.artifacts.iter())
            .any(|artifact| (is_offline || artifact.is_own) && !artifact.is_kept_by_default);
    let replica_warnings =
        keep_report.keeps.iter().filter_map(KeepSummary::warning).take(MAX_LISTED_VERSIONS);
    let warnings = eviction_message
        .into_iter()
        .chain(report_warnings(&report))
        .chain(is_at_risk.then(|| NOT_KEPT_WARNING.to_owned()))
        .chain(replica_warnings)
        .chain(job.unit_warning)
        .collect();
    let kept = keep_report.earliest_end();
    let evicted = evicted.ok().filter(|_| !is_writer).unwrap_or_default();
    Ok(ImportResponse { report, evicted, warnings, kept })
}

fn eviction_warning(evicted: &Result<BTreeSet<String>, String>) -> Option<String> {
    let advice = "enlarge the cache with --size, and import them again with --keep";
    Some(match evicted {
        Ok(evicted) => {
            format!("the import has evicted files of {}; {advice}", format_versions(evicted)?)
        }
        Err(cause) => format!(
            "the node could not find out whether the import has evicted other artifacts ({cause}); check them with ls"
        ),
    })
}

fn report_warnings(report: &ImportReport) -> Vec<String> {
    let warnings = [
        (
            "skipped versions that the node does not have and the update does not bring",
            &report.skipped,
            "if you need one, import a bundle that has its files",
        ),
        (
            "skipped tags that this site lacks or has set itself, and that the update only lists again",
            &report.skipped_tags,
            "if you need one, set it with straightway tag",
        ),
        (
            "skipped versions that this site has with other bytes",
            &report.conflicting,
            "to take one from a bundle instead, remove it with rm, and import a bundle that has its files",
        ),
        (
            "the update replaces files that the other site has published again",
            &report.replaced,
            "update the locks that have their hashes",
        ),
        (
            "the import restores what this site has removed",
            &report.restored,
            "remove it again if you do not want it. To only replace lost files, use --repair",
        ),
        (
            "the import offers versions again that were withdrawn",
            &report.reinstated,
            "if the bundle is older than the withdrawal, import the later one again, or deny them",
        ),
        (
            "clients do not get these versions of the service, because their names are own ones",
            &report.hidden,
            "remove them with rm",
        ),
        (
            "files are still missing from",
            &report.unrepaired,
            "repair from an earlier bundle, warm it again, or import a full bundle with --keep, which opens it to all clients",
        ),
    ];
    let texts = warnings.into_iter().filter_map(|(subject, names, advice)| {
        Some(format!("{subject}: {}; {advice}", format_versions(names)?))
    });
    texts.collect()
}

/// The first [`MAX_LISTED_VERSIONS`] versions as a list for a message. `None` if there are no versions.
fn format_versions(versions: &BTreeSet<String>) -> Option<String> {
    let mut names: Vec<_> = versions.iter().take(MAX_LISTED_VERSIONS).cloned().collect();
    names.extend(
        (versions.len() > MAX_LISTED_VERSIONS)
            .then(|| format!("and {} more", versions.len() - MAX_LISTED_VERSIONS)),
    );
    (!names.is_empty()).then(|| names.join(", "))
}

/// Checks that an import or export may start, and waits for its turn.
pub(super) async fn admit<'a>(
    node: &'a NodeState,
    head: &Parts,
    sender: Sender,
) -> Result<(&'a Arc<Proxy>, BundleOperator, TransferTurn<'static>), Problem> {
    let detail = "the node has no mirror; start it with --mirror KIND=URL";
    let proxy = node.proxy().ok_or_else(|| Problem::new(StatusCode::CONFLICT, detail))?;
    Ok((proxy, operator_of(node, &head.headers), TRANSFERS.wait(sender).await?))
}

/// Builds the identity (host and token) with which an admin command reads stored files.
pub(super) fn operator_of(node: &NodeState, headers: &HeaderMap) -> BundleOperator {
    let token = member_token(node, headers);
    let host = node.url.split_once("://").map_or("", |(_, host)| host).to_owned();
    BundleOperator { host, route: None, token, addresses: known_addresses(node) }
}
