//! Remembers why the last response for a URL was not stored. The `explain` command needs this, because it never contacts the origin and the
//! cache has no trace of such a response.
use http::{HeaderMap, StatusCode};
use serde::{Deserialize, Serialize};

use crate::bounded_table::BoundedTable;
use crate::reason::Reason;
use crate::request::ProxyRequest;
use crate::upstream::OriginError;

/// Maximum number of uncached responses remembered. The entries take less than 3 MiB.
const MAX_KEYS: usize = 3584;
/// Maximum size in bytes of [`UnstoredResponse::evidence`], and of all [`UnstoredResponse::credentials`] together.
const MAX_TEXT_BYTES: usize = 160;
/// Maximum number of credential header names recorded per response.
const MAX_CREDENTIALS: usize = 4;

/// The facts about a response that was not stored, for `explain`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct UnstoredResponse {
    /// Why the response was not stored.
    pub reason: Reason,
    /// The seconds since the response arrived.
    pub ago_s: u64,
    /// The response's status code, or `None` if no complete response arrived.
    pub status: Option<u16>,
    /// The body length in bytes. If a body of unknown length exceeded the size limit, this is only a lower bound.
    pub len: Option<u64>,
    /// The response headers that prevented caching, or the error message.
    pub evidence: String,
    /// The names of the request headers that carried credentials.
    pub credentials: Vec<String>,
    /// Whether the routes were reloaded since the response arrived.
    pub is_outdated: bool,
}

/// Remembers why the last response for each cache key was not stored. Each entry also holds the routing table's version, to detect that the
/// routes have been reloaded since.
#[derive(Debug, Default)]
pub(crate) struct UnstoredResponseTable(BoundedTable<(UnstoredResponse, u64), MAX_KEYS>);

impl UnstoredResponseTable {
    /// Records why a response was not stored. A reason is recorded only if it could also apply to the next `GET`. For example, "the request
    /// was a `HEAD`" is skipped.
    pub(crate) fn record(
        &self,
        request: &ProxyRequest,
        reason: Reason,
        status: StatusCode,
        headers: &HeaderMap,
        len: Option<u64>,
    ) {
        tracing::debug!(key = request.key(), reason = reason.name(), "a response is not stored");
        let header_names: &[&str] = match reason {
            Reason::Head | Reason::Conditional | Reason::NotYetStored | Reason::OtherMember => {
                return;
            }
            Reason::NoStore | Reason::Private | Reason::NoCache | Reason::StaleOnArrival => {
                &["CDN-Cache-Control", "Cache-Control", "Expires", "Age"]
            }
            Reason::VaryAll => &["Vary"],
            Reason::Stream => &["Content-Type"],
            _ => &[],
        };
        let lines = header_names.iter().flat_map(|name| {
            let values = headers.get_all(*name).into_iter().filter_map(|value| value.to_str().ok());
            values.map(move |value| format!("{name}: {value}"))
        });
        let evidence = lines.collect::<Vec<_>>().join("; ");
        self.insert(request, reason, Some(status.as_u16()), len, &evidence);
    }

    /// Notes that the origin gave no response, or not all of it.
    pub(crate) fn record_failure(&self, request: &ProxyRequest, error: &OriginError) {
        self.insert(request, Reason::OriginError, None, None, &error.to_string());
    }

    /// Removes the request's entry, because its response is now stored. Returns why the previous response was not stored, or `None` if
    /// there is no entry or the routes have since been reloaded.
    pub(crate) fn forget(&self, request: &ProxyRequest) -> Option<Reason> {
        let (refusal, table_id) = self.0.remove(request.key())?;
        (table_id == request.route.table_id).then_some(refusal.reason)
    }

    /// Returns why the last response for this request's cache key was not stored, or `None` if no reason is recorded.
    pub(crate) fn last(&self, request: &ProxyRequest) -> Option<UnstoredResponse> {
        let ((refusal, table_id), age) = self.0.get(request.key())?;
        Some(UnstoredResponse {
            ago_s: age.as_secs(),
            is_outdated: table_id != request.route.table_id,
            ..refusal
        })
    }

    fn insert(
        &self,
        request: &ProxyRequest,
        reason: Reason,
        status: Option<u16>,
        len: Option<u64>,
        evidence: &str,
    ) {
        let head = request.head();
        let names = head.credentials().map(http::HeaderName::as_str);
        let names = names.filter(|name| name.len() <= MAX_TEXT_BYTES / MAX_CREDENTIALS);
        let credentials = names.take(MAX_CREDENTIALS).map(str::to_owned).collect();
        let end = evidence.len().min(MAX_TEXT_BYTES);
        let evidence = String::from_utf8_lossy(&evidence.as_bytes()[..end]).into_owned();
        let refusal = UnstoredResponse {
            reason,
            ago_s: 0,
            status,
            len,
            evidence,
            credentials,
            is_outdated: false,
        };
        self.0.insert(request.key(), (refusal, request.route.table_id));
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use http::Method;

    use super::*;
    use crate::request::ClientInfo;
    use crate::route::{Route, RouteSettings};

    #[test]
    fn the_newest_refusals_are_kept_within_bounds() {
        let route = Arc::new(Route::new(RouteSettings::new(vec!["http://app".parse().unwrap()])));
        let request = |number: usize| {
            let uri = format!("/{number}").parse().unwrap();
            let client = ClientInfo::default();
            ProxyRequest::new(route.clone(), "a", Method::GET, uri, HeaderMap::new(), client)
        };
        let long = "no-store, ".repeat(100).parse().unwrap();
        let fields = HeaderMap::from_iter([(http::header::CACHE_CONTROL, long)]);
        let refusals = UnstoredResponseTable::default();
        for number in 0..2 * MAX_KEYS {
            refusals.record(&request(number), Reason::NoStore, StatusCode::OK, &fields, None);
        }
        assert!(refusals.last(&request(MAX_KEYS - 1)).is_none());
        let kept = request(2 * MAX_KEYS - MAX_KEYS / 2);
        assert_eq!(refusals.last(&kept).unwrap().evidence.len(), MAX_TEXT_BYTES);
        refusals.record(&kept, Reason::Private, StatusCode::OK, &fields, None);
        refusals.record(&kept, Reason::Head, StatusCode::OK, &fields, None);
        assert_eq!(refusals.forget(&kept), Some(Reason::Private));
        assert!(refusals.last(&kept).is_none());
    }
}
