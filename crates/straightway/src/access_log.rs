//! The access log: one line on standard error for each request to the data listeners.
//!
//! Network threads put records into a queue, and a separate thread writes them. If standard error is slower than the requests,
//! lines are dropped and counted, so that no request waits.
use std::io::{self, BufWriter, Write};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use http::header::{HOST, USER_AGENT};
use http::request::Parts;
use http::uri::Authority;
use http::{HeaderValue, Method, StatusCode};
use serde::Serialize;
use straightway_proxy::{Reason, redacted};

use crate::clock::now_ms;
use crate::config::settings::AccessLog;
use crate::served::ProxyCacheOutcome;
use crate::shown::escape_json_controls;
use crate::validators::conditional::format_date;

/// Maximum number of lines in the queue.
const MAX_QUEUED_LINES: usize = 4096;
/// Maximum length in bytes of the host and of the user agent in a log record.
const MAX_FIELD_BYTES: usize = 260;

/// Queues records for the log. The format can change at any time.
#[derive(Debug, Default)]
pub(crate) struct AccessLogger {
    is_enabled: AtomicBool,
    is_json: AtomicBool,
    /// The queue to the writer thread. The thread starts when logging is first enabled.
    sender: OnceLock<SyncSender<(AccessLog, RequestRecord)>>,
    dropped_lines: Arc<AtomicU64>,
}

/// The facts about one request, for the access log and for the clients that watch requests.
#[derive(Debug)]
pub(crate) struct RequestRecord {
    pub(crate) peer: Option<SocketAddr>,
    /// The name of the access token that the client presented, if this node knows the token.
    pub(crate) token_name: Option<Arc<str>>,
    pub(crate) method: Method,
    /// The host that the client named, with its port.
    pub(crate) host: Option<String>,
    /// The request target as the client sent it. It may contain secrets, so pass it through [`redacted`] before showing it.
    pub(crate) target: String,
    pub(crate) user_agent: Option<String>,
    pub(crate) is_http2: bool,
    pub(crate) status: StatusCode,
    /// Response bytes handed to the kernel, including the headers.
    pub(crate) bytes: u64,
    pub(crate) duration: Duration,
    /// Whether the response was sent completely.
    pub(crate) is_complete: bool,
    /// The name of the route that has answered.
    pub(crate) route: Option<Arc<str>>,
    /// The cache result, such as hit or miss, if a route handled the request.
    pub(crate) cache_result: Option<ProxyCacheOutcome>,
    /// Why the request was not answered with a fresh hit.
    pub(crate) reason: Option<Reason>,
    /// How long the request waited for the origin's response to begin. `None` if the request did not wait for an origin.
    pub(crate) origin_wait: Option<Duration>,
}

#[derive(Serialize)]
struct JsonLogLine<'a> {
    time: String,
    peer: Option<String>,
    token: Option<&'a str>,
    method: &'a str,
    host: Option<&'a str>,
    target: &'a str,
    user_agent: Option<&'a str>,
    route: Option<&'a str>,
    status: u16,
    bytes: u64,
    seconds: f64,
    complete: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    cache: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    origin_seconds: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<&'static str>,
}

impl RequestRecord {
    /// Creates the record for a request that has no response yet.
    pub(crate) fn new(request: &Parts, is_http2: bool) -> Self {
        let Parts { method, uri, headers, .. } = request;
        let header = |name| headers.get(name).map(HeaderValue::as_bytes);
        let mut target = uri.to_string();
        let mut authority = uri.authority().map(Authority::as_str);
        // Strip any `user:password@` from the target and the host, so that credentials are not logged.
        if let Some((userinfo, host)) = authority.and_then(|authority| authority.rsplit_once('@')) {
            target = target.replacen(&format!("{userinfo}@"), "", 1);
            authority = Some(host);
        }
        Self {
            peer: None,
            token_name: None,
            method: method.clone(),
            host: authority.map(str::as_bytes).or_else(|| header(HOST)).map(sanitize_field),
            target,
            user_agent: header(USER_AGENT).map(sanitize_field),
            is_http2,
            status: StatusCode::OK,
            bytes: 0,
            duration: Duration::ZERO,
            is_complete: false,
            route: None,
            cache_result: None,
            reason: None,
            origin_wait: None,
        }
    }
}

/// Converts a header value to text, truncated to [`MAX_FIELD_BYTES`]. Replaces control characters with spaces, because JSON does not escape
/// all of them and some terminals interpret them.
fn sanitize_field(value: &[u8]) -> String {
    let prefix = value.get(..MAX_FIELD_BYTES).unwrap_or(value);
    String::from_utf8_lossy(prefix).replace(char::is_control, " ")
}

impl AccessLogger {
    /// Logs in this format from now on. Starts the thread if it is not running.
    pub(crate) fn set_format(&self, format: AccessLog) -> io::Result<()> {
        if format != AccessLog::Off && self.sender.get().is_none() {
            let (sender, receiver) = sync_channel(MAX_QUEUED_LINES);
            let dropped_lines = self.dropped_lines.clone();
            std::thread::Builder::new()
                .name("access-log".to_owned())
                .spawn(move || run_writer(&receiver, &dropped_lines))?;
            // `set` cannot fail, because only startup and configuration reloads call this method, and never concurrently.
            let _ = self.sender.set(sender);
        }
        if format != AccessLog::Off {
            self.is_json.store(format == AccessLog::Json, Ordering::Relaxed);
        }
        self.is_enabled.store(format != AccessLog::Off, Ordering::Relaxed);
        Ok(())
    }

    /// Whether requests are logged.
    pub(crate) fn is_enabled(&self) -> bool {
        self.is_enabled.load(Ordering::Relaxed)
    }

    /// Queues a record for the log without blocking. If the queue is full, the record is dropped and counted.
    pub(crate) fn log(&self, record: RequestRecord) {
        let format =
            if self.is_json.load(Ordering::Relaxed) { AccessLog::Json } else { AccessLog::Text };
        let Some(sender) = self.sender.get() else { return };
        if let Err(TrySendError::Full(_)) = sender.try_send((format, record)) {
            self.dropped_lines.fetch_add(1, Ordering::Relaxed);
        }
    }
}

fn run_writer(receiver: &Receiver<(AccessLog, RequestRecord)>, dropped_lines: &AtomicU64) {
    let mut out = BufWriter::new(io::stderr());
    while let Ok((format, record)) = receiver.recv() {
        let mut result = write_line(&mut out, &record, format);
        // Drain the queue before flushing, so that waiting lines share one write.
        while let Ok((format, record)) = receiver.try_recv() {
            result = result.and_then(|()| write_line(&mut out, &record, format));
        }
        let lost = dropped_lines.swap(0, Ordering::Relaxed);
        if lost > 0 {
            tracing::warn!(lost, "the access log is slower than the requests; lines were left out");
        }
        if result.and_then(|()| out.flush()).is_err() {
            return;
        }
    }
}

fn write_line(out: &mut impl Write, record: &RequestRecord, format: AccessLog) -> io::Result<()> {
    let RequestRecord {
        peer,
        method,
        target,
        status,
        bytes,
        duration,
        is_complete,
        cache_result,
        origin_wait,
        ..
    } = record;
    let target = redacted(target);
    let seconds = duration.as_secs_f64();
    let now_ms = now_ms();
    if format == AccessLog::Json {
        let time = format_date(now_ms);
        let line = JsonLogLine {
            time,
            peer: peer.map(|peer| peer.ip().to_string()),
            token: record.token_name.as_deref(),
            method: method.as_str(),
            host: record.host.as_deref(),
            target: &target,
            user_agent: record.user_agent.as_deref(),
            route: record.route.as_deref(),
            status: status.as_u16(),
            bytes: *bytes,
            seconds,
            complete: *is_complete,
            cache: cache_result.map(ProxyCacheOutcome::name),
            origin_seconds: origin_wait.map(|duration| duration.as_secs_f64()),
            reason: record.reason.map(Reason::name),
        };
        out.write_all(escape_json_controls(&serde_json::to_string(&line)?).as_bytes())?;
        return out.write_all(b"\n");
    }
    let peer = peer.map_or_else(|| "-".to_owned(), |peer| peer.ip().to_string());
    let token = record.token_name.as_deref().unwrap_or("-");
    write!(out, "{peer} - {token} [{}] \"{method} ", format_common_log_time(now_ms))?;
    write_escaped(out, &target)?;
    let version = if record.is_http2 { "2.0" } else { "1.1" };
    write!(out, " HTTP/{version}\" {} {bytes} {seconds:.6}", status.as_u16())?;
    match (cache_result, origin_wait) {
        (Some(cache_result), Some(origin_wait)) => {
            write!(out, " {} {:.6}", cache_result.name(), origin_wait.as_secs_f64())?;
        }
        (Some(cache_result), None) => write!(out, " {} -", cache_result.name())?,
        (None, _) => {}
    }
    out.write_all(if *is_complete { b"\n" } else { b" aborted\n" })
}

/// A time in the common log format: `02/Jan/2026:03:04:05 +0000`.
fn format_common_log_time(ms: u64) -> String {
    // Rearrange the fields of an HTTP date such as `Fri, 02 Jan 2026 03:04:05 GMT`.
    let date = format_date(ms);
    let part = |range| date.get(range).unwrap_or_default();
    format!("{}/{}/{}:{} +0000", part(5..7), part(8..11), part(12..16), part(17..25))
}

/// Writes a request target with escapes, as Apache and nginx do, so that the target cannot break out of its log field or line.
fn write_escaped(out: &mut impl Write, target: &str) -> io::Result<()> {
    let mut rest = target.as_bytes();
    while let Some(index) =
        rest.iter().position(|byte| matches!(byte, b'"' | b'\\') || !(b' '..=b'~').contains(byte))
    {
        out.write_all(&rest[..index])?;
        write!(out, "\\x{:02X}", rest[index])?;
        rest = &rest[index + 1..];
    }
    out.write_all(rest)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record() -> RequestRecord {
        RequestRecord {
            peer: Some(SocketAddr::from(([10, 0, 0, 1], 5))),
            token_name: None,
            method: Method::GET,
            target: "/a/b?c".to_owned(),
            is_http2: false,
            status: StatusCode::OK,
            bytes: 1234,
            duration: Duration::from_micros(250),
            is_complete: true,
            cache_result: None,
            origin_wait: None,
            host: None,
            user_agent: None,
            route: None,
            reason: None,
        }
    }

    #[test]
    fn json_has_the_host_the_route_the_reason_and_the_start_of_any_user_agent() {
        let agent = [b"a\"\t\xff\xc2\x9b".as_slice(), &[b'x'; 5000]].concat();
        for (target, host) in [("/a", "b.example"), ("http://me:pw@a.example:81/a", "a.example:81")]
        {
            let request = http::Request::get(target).header(HOST, "b.example");
            let request = request.header(USER_AGENT, agent.as_slice()).body(()).expect("valid");
            let mut record = RequestRecord::new(&request.into_parts().0, false);
            record.route = Some("pypi".into());
            record.reason = Some(Reason::ALL[0]);
            let mut text = Vec::new();
            write_line(&mut text, &record, AccessLog::Json).expect("written");
            let line: serde_json::Value = serde_json::from_slice(&text).expect("JSON");
            assert_eq!(line["host"], host);
            assert_eq!(line["target"], target.replace("me:pw@", ""));
            assert_eq!(line["route"], "pypi");
            assert_eq!(line["reason"], Reason::ALL[0].name());
            let rest = "x".repeat(MAX_FIELD_BYTES - 6);
            assert_eq!(line["user_agent"], format!("a\" \u{fffd} {rest}"));
        }
    }

    #[test]
    fn a_target_stays_inside_its_quotes() {
        let target = "/a\" 200 0 \\\n\u{7f}ä".to_owned();
        let mut text = Vec::new();
        write_line(&mut text, &RequestRecord { target, ..record() }, AccessLog::Text)
            .expect("written");
        let text = String::from_utf8(text).expect("text");
        assert!(
            text.contains(r#""GET /a\x22 200 0 \x5C\x0A\x7F\xC3\xA4 HTTP/1.1" 200 1234 "#),
            "{text}"
        );
    }

    #[test]
    fn lines_contain_the_client_the_request_and_the_result() {
        let mut text = Vec::new();
        write_line(&mut text, &record(), AccessLog::Text).expect("written");
        let text = String::from_utf8(text).expect("text");
        assert!(text.starts_with("10.0.0.1 - - ["), "{text}");
        assert_eq!(format_common_log_time(1_767_323_045_000), "02/Jan/2026:03:04:05 +0000");
        assert!(text.ends_with("] \"GET /a/b?c HTTP/1.1\" 200 1234 0.000250\n"), "{text}");
        let mut text = Vec::new();
        let broken = RequestRecord { is_complete: false, ..record() };
        write_line(&mut text, &broken, AccessLog::Json).expect("written");
        let line: serde_json::Value = serde_json::from_slice(&text).expect("JSON");
        assert_eq!(
            (&line["target"], &line["status"], &line["complete"]),
            (&"/a/b?c".into(), &200.into(), &false.into())
        );
    }

    #[test]
    fn requests_behind_a_route_have_two_fields_more() {
        let line = |record: &RequestRecord, format| {
            let mut text = Vec::new();
            write_line(&mut text, record, format).expect("written");
            String::from_utf8(text).expect("text")
        };
        let hit = RequestRecord { cache_result: Some(ProxyCacheOutcome::Hit), ..record() };
        let took = Duration::from_millis(12);
        let miss = RequestRecord {
            cache_result: Some(ProxyCacheOutcome::Miss),
            origin_wait: Some(took),
            is_complete: false,
            ..record()
        };
        let text = line(&hit, AccessLog::Text);
        assert!(text.ends_with("\" 200 1234 0.000250 hit -\n"), "{text}");
        let text = line(&miss, AccessLog::Text);
        assert!(text.ends_with("\" 200 1234 0.000250 miss 0.012000 aborted\n"), "{text}");
        let text = line(&miss, AccessLog::Json);
        assert!(text.ends_with("\"cache\":\"miss\",\"origin_seconds\":0.012}\n"), "{text}");
        let text = line(&record(), AccessLog::Json);
        assert!(text.ends_with("\"complete\":true}\n"), "{text}");
    }
}
