//! The event for a finished request, and the filter for such events.
use std::net::IpAddr;
use std::ops::RangeInclusive;

use percent_encoding::{CONTROLS, percent_decode_str, utf8_percent_encode};
use straightway_proxy::redacted;

use crate::served::ProxyCacheOutcome;

/// Maximum length in bytes of the target in an event. Longer targets are cut.
const MAX_TARGET_BYTES: usize = 2048;
/// Maximum length in bytes of the method and of the host in an event. Longer ones are cut.
const MAX_NAME_BYTES: usize = 256;
/// Maximum number of statuses in a filter.
const MAX_STATUSES: usize = 32;

/// A finished request to a data listener.
#[derive(Debug, Clone, Default, serde::Serialize)]
pub(crate) struct RequestEvent {
    pub(crate) method: String,
    pub(crate) host: Option<String>,
    /// The request's path and query.
    pub(crate) target: String,
    /// The name of the route that handled the request. `None` for a request for an uploaded object, in which case `result` is also `None`.
    pub(crate) route: Option<String>,
    pub(crate) status: u16,
    pub(crate) result: Option<&'static str>,
    pub(crate) reason: Option<&'static str>,
    /// The number of response bytes written to the socket. The access log reports the same number.
    pub(crate) bytes: u64,
    pub(crate) took_us: u64,
    /// Whether the response was sent completely.
    pub(crate) complete: bool,
    /// The client's address.
    pub(crate) client: Option<IpAddr>,
    /// The name of the access token that the client presented, if this node knows the token.
    pub(crate) token: Option<String>,
    /// Whether this copy of the event is for admins, and so includes `client` and `token`. Other subscribers get a copy without those
    /// fields.
    #[serde(skip)]
    pub(crate) is_for_admins: bool,
}

impl RequestEvent {
    /// Redacts secrets in the request target, and truncates the client-supplied strings. This runs before filtering, so that a subscriber
    /// cannot discover a secret by testing which prefix filters match.
    pub(super) fn redact_and_truncate(mut self) -> Self {
        let truncate =
            |text: &str, max_bytes| text[..text.floor_char_boundary(max_bytes)].to_owned();
        // Percent-encode everything except printable ASCII. JSON leaves some control characters unescaped, and a terminal that displays the
        // event might act on them.
        let target = utf8_percent_encode(&redacted(&self.target), CONTROLS).to_string();
        self.target = truncate(&target, MAX_TARGET_BYTES);
        for name in [Some(&mut self.method), self.host.as_mut()].into_iter().flatten() {
            if name.len() > MAX_NAME_BYTES {
                *name = truncate(name, MAX_NAME_BYTES);
            }
        }
        self
    }

    /// The event without the client's address and token name, for watchers that are not admins.
    pub(super) fn without_client(self) -> Self {
        Self { client: None, token: None, is_for_admins: false, ..self }
    }

    /// The bytes of memory that the event takes.
    pub(super) fn memory_bytes(&self) -> usize {
        let texts = [
            Some(&self.method),
            self.host.as_ref(),
            Some(&self.target),
            self.route.as_ref(),
            self.token.as_ref(),
        ];
        size_of::<Self>() + texts.into_iter().flatten().map(String::capacity).sum::<usize>()
    }
}

/// Selects HTTP request events by path prefix, status and cache result. An empty criterion matches every request.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(crate) struct RequestFilter {
    /// The prefix that the request target must start with. Both are compared in percent-decoded form, so the client's encoding of the path
    /// does not matter.
    prefix: Vec<u8>,
    statuses: Vec<RangeInclusive<u16>>,
    results: Vec<&'static str>,
    /// Whether the watcher may see the addresses and token names of clients.
    pub(crate) is_admin: bool,
}

impl RequestFilter {
    /// Builds a filter from user input. The error message lists the valid values.
    pub(crate) fn new(
        prefix: &str,
        statuses: &[String],
        results: &[String],
    ) -> Result<Self, String> {
        let path = prefix.strip_prefix('/').unwrap_or(prefix);
        if prefix.len() > MAX_TARGET_BYTES {
            return Err(format!("the prefix is longer than {MAX_TARGET_BYTES} bytes"));
        }
        if prefix.starts_with("http://") || prefix.starts_with("https://") {
            return Err("the prefix is a URL; give only its path, such as /models/".to_owned());
        }
        if statuses.len() > MAX_STATUSES {
            return Err(format!("more than {MAX_STATUSES} statuses; use a class such as 4xx"));
        }
        let leading_slash = (!prefix.is_empty()).then_some(b'/');
        let mut results: Vec<_> =
            results.iter().map(|name| parse_result(name)).collect::<Result<_, _>>()?;
        results.sort_unstable();
        results.dedup();
        Ok(Self {
            prefix: leading_slash.into_iter().chain(percent_decode_str(path)).collect(),
            statuses: statuses
                .iter()
                .map(|text| parse_status_range(text))
                .collect::<Result<_, _>>()?,
            results,
            is_admin: false,
        })
    }

    pub(super) fn accepts(&self, request: &RequestEvent) -> bool {
        let Self { prefix, statuses, results, is_admin } = self;
        *is_admin == request.is_for_admins
            && (statuses.is_empty() || statuses.iter().any(|range| range.contains(&request.status)))
            && (results.is_empty() || request.result.is_some_and(|name| results.contains(&name)))
            && percent_decode_str(&request.target).take(prefix.len()).eq(prefix.iter().copied())
    }
}

/// Parses a status such as `404`, or a class such as `5xx`, into a range of statuses.
fn parse_status_range(text: &str) -> Result<RangeInclusive<u16>, String> {
    let digit = |byte: u8| u16::from(byte - b'0');
    match *text.as_bytes() {
        [class @ b'1'..=b'5', b'x' | b'X', b'x' | b'X'] => {
            Ok(digit(class) * 100..=digit(class) * 100 + 99)
        }
        [class @ b'1'..=b'5', tens @ b'0'..=b'9', ones @ b'0'..=b'9'] => {
            let status = digit(class) * 100 + digit(tens) * 10 + digit(ones);
            Ok(status..=status)
        }
        _ => Err(format!(
            "{text:?} is no status; give a number from 100 to 599, or 1xx, 2xx, 3xx, 4xx or 5xx"
        )),
    }
}

fn parse_result(name: &str) -> Result<&'static str, String> {
    let known = ProxyCacheOutcome::ALL.map(ProxyCacheOutcome::name);
    let result = known.into_iter().find(|known| *known == name);
    result.ok_or_else(|| format!("{name:?} is no result; choose from {}", known.join(", ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filter(prefix: &str, statuses: &str, results: &str) -> Result<RequestFilter, String> {
        let list = |text: &str| text.split_whitespace().map(str::to_owned).collect::<Vec<_>>();
        RequestFilter::new(prefix, &list(statuses), &list(results))
    }

    #[test]
    fn a_request_has_to_match_one_value_of_each_list() {
        let target = "/a%20b/c?v=1&sig=s3cret".to_owned();
        let request =
            RequestEvent { target, status: 404, result: Some("miss"), ..RequestEvent::default() };
        let request = request.redact_and_truncate();
        for (prefix, statuses, results, is_accepted) in [
            ("", "", "", true),
            ("/a b/", "404", "miss", true),
            ("a%20b/c?v=1", "5xx 4xx", "hit miss", true),
            ("/b", "", "", false),
            ("/a b/c?v=1&sig=s", "", "", false),
            ("/a b/c?v=1&sig=REDACTED&more", "", "", false),
            ("", "403 405 5xx", "", false),
            ("", "404", "hit", false),
        ] {
            let filter = filter(prefix, statuses, results).expect("valid");
            assert_eq!(filter.accepts(&request), is_accepted, "{filter:?}");
        }
        let unrouted = RequestEvent { result: None, ..request };
        assert!(!filter("", "", "miss").expect("valid").accepts(&unrouted));
    }

    #[test]
    fn wrong_values_are_refused() {
        for status in ["4", "40", "4040", "099", "600", "6xx", "4x4", "+44", "ä4"] {
            assert!(filter("", status, "").is_err(), "{status}");
        }
        assert!(filter("", &"404 ".repeat(MAX_STATUSES + 1), "").is_err());
        assert!(filter("http://cache.example/a", "", "").is_err());
        assert!(filter(&"a".repeat(MAX_TARGET_BYTES + 1), "", "").is_err());
    }

    #[test]
    fn long_texts_are_cut_and_targets_are_ascii() {
        let long = format!("/{}", "\u{9b}".repeat(30_000));
        let method = long.clone();
        let host = Some(long.clone());
        let request = RequestEvent { method, host, target: long, ..RequestEvent::default() };
        let request = request.redact_and_truncate();
        assert_eq!(request.target.len(), MAX_TARGET_BYTES);
        assert!(request.target.starts_with("/%C2%9B") && request.target.is_ascii());
        assert!(request.memory_bytes() < 3000);
    }
}
