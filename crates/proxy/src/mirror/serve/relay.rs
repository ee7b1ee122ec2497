//! Asks a second service for a document that the origin may relay, but does not have. See [`Preset::relayed_from`].
use std::sync::Arc;

use http::StatusCode;
use straightway_mirrors::Preset;

use crate::mirror::entries::MirrorResult;
use crate::mirror::lookup::{indicates_outage, locate};
use crate::request::ProxyRequest;
use crate::route::{LocatedResource, MirrorRouting};

/// Repeats the client's request for the service that `located` is relayed from. Returns `None` unless the route allows that host.
pub(super) fn direct_request(
    request: &ProxyRequest,
    preset: &dyn Preset,
    located: &LocatedResource,
) -> Option<(Arc<ProxyRequest>, LocatedResource)> {
    // A member asks for one entry of the cache, and makes this choice itself.
    if request.client.is_member {
        return None;
    }
    let place = preset.relayed_from(&located.place.path)?;
    let target = request.route_path().to_owned() + &preset.path_on(&place.host?, &place.path);
    let direct = ProxyRequest::new(
        request.route.clone(),
        request.client_url().0,
        request.method.clone(),
        target.parse().ok()?,
        request.headers.clone(),
        request.client.clone(),
    );
    match locate(&direct) {
        MirrorRouting::Cached(located) if located.external_url.is_some() => {
            Some((Arc::new(direct), *located))
        }
        _ => None,
    }
}

/// Whether the origin lacks the document or fails. Its refusal stands, because it may keep private names from the second service.
pub(super) fn is_unanswered(result: &MirrorResult) -> bool {
    let Ok(response) = result else { return true };
    matches!(response.head.status(), StatusCode::NOT_FOUND | StatusCode::GONE)
        || indicates_outage(response)
}
