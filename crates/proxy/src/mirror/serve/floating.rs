//! Applies the denials to the version that a tag has led to, whether the answer comes from the service, the cache or a record.
use http::StatusCode;
use http::header::AUTHORIZATION;
use straightway_mirrors::{Digest, Family, Hasher};

use super::service::MirrorService;
use crate::cache::response::ProxyResponse;
use crate::logged::LoggedResult as _;
use crate::mirror::entries::{StepSource, internal_request, read_body};
use crate::mirror::lookup::locate;
use crate::mirror::pulls::Pull;
use crate::mirror::responses::ResponseDependencies;
use crate::mirror::server_handle::{ServerHandle, Stage};
use crate::request::ProxyRequest;
use crate::route::{FloatingVerdict, MirrorRouting};

/// Registries and their clients refuse a longer manifest.
const MAX_MANIFEST_BYTES: usize = 4 << 20;

/// Returns the message with which the client must be refused in place of getting `response`.
pub(super) async fn denial(
    service: &MirrorService,
    request: &ProxyRequest,
    source: &StepSource,
    response: &mut ProxyResponse,
) -> Option<String> {
    let status = response.head.status();
    if !status.is_success() && status != StatusCode::NOT_MODIFIED {
        return None;
    }
    let target = &request.original.path_and_query;
    match request.route.judge_floating(target, response.head.headers(), None) {
        FloatingVerdict::Allowed => return None,
        // Some registries state no digest for a tag.
        FloatingVerdict::Unknown(_) if request.family() == Some(Family::Image) => {}
        FloatingVerdict::Denied(message) | FloatingVerdict::Unknown(message) => {
            return Some(message);
        }
    }
    if matches!(source, StepSource::DryRun(_)) {
        return None;
    }
    let digest = Box::pin(digest_of_manifest(&service.server, request)).await;
    let verdict = request.route.judge_floating(target, response.head.headers(), digest.as_ref());
    if let FloatingVerdict::Denied(message) | FloatingVerdict::Unknown(message) = verdict {
        return Some(message);
    }
    // Only now is it a pull, and the next request needs the same check.
    ResponseDependencies::prevent_reuse(response);
    if let MirrorRouting::Cached(located) = locate(request) {
        let pull = Pull::from_allowed(request, request.preset()?, &located.place, &response.head);
        source.count_pull(&service.pulls, pull.as_ref(), request);
    }
    None
}

async fn digest_of_manifest(server: &ServerHandle, client: &ProxyRequest) -> Option<Digest> {
    let target = client.original.path_and_query.as_str();
    let request = internal_request(client, client.headers.get(AUTHORIZATION), target, "")?;
    let serving = server.serve_from(Stage::Routing(StepSource::Cache), &request, client.preset()?);
    let manifest = serving.await.ok_or_log("a manifest cannot be fetched")?;
    if manifest.head.status() != StatusCode::OK {
        return None;
    }
    let mut hasher = Hasher::for_length(None);
    let reading = read_body(manifest, MAX_MANIFEST_BYTES, |chunk| hasher.update(chunk));
    reading.await.ok_or_log("a manifest cannot be read")?;
    hasher.computed_digest()
}
