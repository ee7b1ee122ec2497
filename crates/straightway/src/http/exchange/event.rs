//! Converts an access log record into an event for the live request feed.
use http::Uri;
use straightway_proxy::Reason;

use crate::access_log::RequestRecord;
use crate::feed::RequestEvent;
use crate::served::ProxyCacheOutcome;

pub(super) fn event_of(record: &RequestRecord) -> RequestEvent {
    RequestEvent {
        method: record.method.as_str().to_owned(),
        host: record.host.clone(),
        target: path_and_query(&record.target),
        route: record.route.as_deref().map(str::to_owned),
        status: record.status.as_u16(),
        result: record.cache_result.map(ProxyCacheOutcome::name),
        reason: record.reason.map(Reason::name),
        bytes: record.bytes,
        took_us: u64::try_from(record.duration.as_micros()).unwrap_or(u64::MAX),
        complete: record.is_complete,
        client: record.peer.map(|peer| peer.ip().to_canonical()),
        token: record.token_name.as_deref().map(str::to_owned),
        is_for_admins: true,
    }
}

/// Returns the path and query of a request target. An HTTP/2 target is a full URL, and must be reduced to its path so that the path prefix
/// filters of feed subscribers can match it.
fn path_and_query(target: &str) -> String {
    if target.starts_with('/') {
        return target.to_owned();
    }
    let url = target.parse::<Uri>().ok();
    url.as_ref().and_then(Uri::path_and_query).map_or_default(ToString::to_string)
}
