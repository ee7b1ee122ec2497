//! The event that watchers of requests get for a record.
use http::Uri;
use straightway_proxy::Reason;

use crate::access_log::RequestRecord;
use crate::feed::RequestEvent;
use crate::served::Served;

pub(super) fn event_of(record: &RequestRecord) -> RequestEvent {
    RequestEvent {
        method: record.method.as_str().to_owned(),
        host: record.host.clone(),
        target: path_and_query(&record.target),
        route: record.route.as_deref().map(str::to_owned),
        status: record.status.as_u16(),
        result: record.served.map(Served::name),
        reason: record.reason.map(Reason::name),
        bytes: record.bytes,
        took_us: u64::try_from(record.took.as_micros()).unwrap_or(u64::MAX),
        complete: record.complete,
        client: record.peer.map(|peer| peer.ip().to_canonical()),
        token: record.token.as_deref().map(str::to_owned),
        is_for_admins: true,
    }
}

/// The path and query of a target. In HTTP/2 a target is a whole URL. Its authority would defeat the filter by prefix.
fn path_and_query(target: &str) -> String {
    if target.starts_with('/') {
        return target.to_owned();
    }
    let url = target.parse::<Uri>().ok();
    url.as_ref().and_then(Uri::path_and_query).map(ToString::to_string).unwrap_or_default()
}
