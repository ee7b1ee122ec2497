//! `/events`: the live feed, as a WebSocket (RFC 6455) or as server-sent events for clients that cannot upgrade.
//!
//! The query selects events with `kind`, `prefix`, `tag`, `from` (an offset), `epoch` and `on_lag`. A WebSocket is handed to the feed's
//! thread, while a stream of server-sent events reads the feed's ring buffer directly. With `requests=true`, either transport carries the
//! node's HTTP requests instead, filtered by `prefix`, `status` and `result`.
use std::convert::Infallible;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::{BufMut, Bytes, BytesMut};
use http::header::{
    ACCEPT, CACHE_CONTROL, CONNECTION, CONTENT_TYPE, HeaderMap, HeaderName, SEC_WEBSOCKET_ACCEPT,
    SEC_WEBSOCKET_EXTENSIONS, SEC_WEBSOCKET_KEY, SEC_WEBSOCKET_PROTOCOL, SEC_WEBSOCKET_VERSION,
    UPGRADE,
};
use http::{HeaderValue, Method, Request, Response, StatusCode, Version};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Incoming;
use hyper::upgrade::{OnUpgrade, Upgraded};
use hyper_util::rt::TokioIo;
use straightway_codec::event::{GapReason, Kind, Subscribe};
use straightway_codec::ws::{accept_key, answer_deflate, check_key, tokens};
use straightway_codec::{Agreed, Encoding, JSON_SUBPROTOCOL};
use tokio::net::TcpStream;
use tokio::sync::watch;

use super::messages::{AnswerBody, full_body};
use super::origin;
use super::pulse::Pulse;
use crate::auth::GuardedAction;
use crate::boxed;
use crate::feed::{
    Feed, FeedPermit, Filter, RequestFilter, RequestWatcher, StreamSeat, Subscriber, from_query,
};
use crate::http::problem::Problem;
use crate::state::NodeState;

/// The prefix of a WebSocket subprotocol name that carries a base64url-encoded bearer token. Browsers send the token this way because they
/// cannot set headers on a WebSocket.
const BEARER_SUBPROTOCOL: &str = "straightway.bearer.";
/// Maximum number of events in one body chunk of an event stream.
const MAX_EVENTS_PER_CHUNK: usize = 64;
/// The header with the feed position (`EPOCH-OFFSET`) after which a stream resumes. Clients learn the position from the `id` of server-sent
/// events, or from this header in the WebSocket upgrade response.
const LAST_EVENT_ID: HeaderName = HeaderName::from_static("last-event-id");

/// Handles `/events`.
pub(super) fn answer(
    node: &Arc<NodeState>,
    request: Request<Incoming>,
    peer: Option<IpAddr>,
) -> Result<Response<AnswerBody>, Problem> {
    if request.method() != Method::GET {
        return Err(Problem::method("GET"));
    }
    let headers = request.headers();
    origin::check(node, headers, peer)?;
    let permit = node.tokens.feed_permit(headers, offered_tokens(headers));
    if !is_allowed(node, headers, GuardedAction::List("/")) {
        return Err(Problem::unauthorized());
    }
    let (wanted, mut requests) = from_query(request.uri().query().unwrap_or_default())
        .map_err(|e| bad_request(e.to_string()))?;
    if let Some(filter) = &mut requests {
        filter.is_admin = is_allowed(node, headers, GuardedAction::Manage);
    }
    let upgrades =
        header_items(headers, &UPGRADE).any(|token| token.eq_ignore_ascii_case("websocket"));
    if upgrades {
        return upgrade(Source::new(node, requests)?, request, wanted, peer, permit);
    }
    if header_items(headers, &ACCEPT).any(|range| range.starts_with("text/event-stream")) {
        let pulse = request.extensions().get::<Arc<Pulse>>().cloned().unwrap_or_default();
        return start_event_stream(Source::new(node, requests)?, headers, &wanted, pulse, permit);
    }
    let detail = "ask for a WebSocket (Upgrade: websocket), or for Accept: text/event-stream";
    Err(Problem::upgrade_required("websocket", detail))
}

/// The feed that a client subscribes to: the filtered feed of HTTP requests if `requests` is set, or else the node's main event feed.
struct Source {
    node: Arc<NodeState>,
    requests: Option<(Arc<Feed>, RequestFilter)>,
}

impl Source {
    fn new(node: &Arc<NodeState>, requests: Option<RequestFilter>) -> Result<Self, Problem> {
        let node = node.clone();
        let Some(filter) = requests else { return Ok(Self { node, requests: None }) };
        let feed = node.feed.request_feed().map_err(|error| Problem::busy(error.to_string()))?;
        let feed = feed.ok_or_else(|| Problem::busy("the node is stopping"))?;
        Ok(Self { node, requests: Some((feed, filter)) })
    }

    fn feed(&self) -> &Feed {
        self.requests.as_ref().map_or(&self.node.feed, |(feed, _)| feed)
    }

    fn filter(&self, wanted: &Subscribe) -> Result<Filter, Problem> {
        match &self.requests {
            Some((_, filter)) => Ok(Filter::for_requests(filter.clone())),
            None => Filter::of(wanted).map_err(|error| bad_request(error.to_string())),
        }
    }

    /// Makes the node publish the HTTP requests that match this client's filter. Returns `Ok(None)` if the client did not subscribe to
    /// requests. Determine the client's start offset before this call, so that it misses no event.
    fn watch_requests(&self) -> Result<Option<RequestWatcher>, Problem> {
        let Some((_, filter)) = &self.requests else { return Ok(None) };
        let watcher = self.node.feed.add_watcher(filter);
        watcher.map(Some).ok_or_else(|| Problem::busy("too many clients watch requests"))
    }

    fn negotiate<'a>(
        &self,
        offers: impl Iterator<Item = &'a str> + Clone,
    ) -> Result<Agreed, Problem> {
        let fallback = self.feed().fallback();
        if self.requests.is_none() {
            return fallback.negotiate(offers).ok_or_else(|| {
                bad_request("none of these subprotocols is spoken; offer straightway.v1.json or straightway.v1.rkyv")
            });
        }
        let json =
            Agreed { subprotocol: Some(JSON_SUBPROTOCOL), encoding: Encoding::Json, zstd: false };
        let agreed = fallback.negotiate_among(&[json], offers);
        agreed
            .ok_or_else(|| bad_request("requests are sent only as JSON; offer straightway.v1.json"))
    }
}

fn bad_request(detail: impl Into<String>) -> Problem {
    Problem::new(StatusCode::BAD_REQUEST, detail)
}

/// Iterates over the comma-separated items in all headers called `name`.
fn header_items<'a>(
    headers: &'a HeaderMap,
    name: &HeaderName,
) -> impl Iterator<Item = &'a str> + Clone {
    let lines: Vec<&str> =
        headers.get_all(name).iter().filter_map(|value| value.to_str().ok()).collect();
    lines.into_iter().flat_map(tokens)
}

/// Checks the request's token, which may also be sent as a WebSocket subprotocol. If the node has any tokens, the feed requires a token,
/// because events reveal object keys.
fn is_allowed(node: &NodeState, headers: &HeaderMap, act: GuardedAction<'_>) -> bool {
    let hidden = offered_tokens(headers).any(|shown| node.tokens.secret_allows(&shown, act));
    hidden || node.tokens.authorize(headers, act).is_ok()
}

/// Returns the bearer tokens that the client sent as WebSocket subprotocols.
fn offered_tokens(headers: &HeaderMap) -> impl Iterator<Item = Vec<u8>> {
    let offered: Vec<Vec<u8>> = header_items(headers, &SEC_WEBSOCKET_PROTOCOL)
        .filter_map(|offer| offer.strip_prefix(BEARER_SUBPROTOCOL))
        .filter_map(|encoded| URL_SAFE_NO_PAD.decode(encoded).ok())
        .collect();
    offered.into_iter()
}

fn upgrade(
    source: Source,
    mut request: Request<Incoming>,
    wanted: Subscribe,
    peer: Option<IpAddr>,
    permit: Option<FeedPermit>,
) -> Result<Response<AnswerBody>, Problem> {
    let headers = request.headers();
    let connection_upgrades =
        header_items(headers, &CONNECTION).any(|token| token.eq_ignore_ascii_case("upgrade"));
    if request.version() != Version::HTTP_11 || !connection_upgrades {
        return Err(bad_request("a WebSocket begins with HTTP/1.1 and Connection: Upgrade"));
    }
    if headers.get(SEC_WEBSOCKET_VERSION).is_none_or(|version| version != "13") {
        let version = HeaderValue::from_static("13");
        return Err(Problem::upgrade_required("websocket", "only version 13 is spoken here")
            .with(SEC_WEBSOCKET_VERSION, version));
    }
    let key = headers.get(SEC_WEBSOCKET_KEY).and_then(|key| key.to_str().ok()).unwrap_or_default();
    check_key(key).map_err(|error| bad_request(error.to_string()))?;
    let offers = header_items(headers, &SEC_WEBSOCKET_PROTOCOL)
        .filter(|offer| !offer.starts_with(BEARER_SUBPROTOCOL));
    let agreed = source.negotiate(offers)?;
    // If the client offered only its token as a subprotocol, echo that back. A browser closes the connection unless the response selects
    // one of its offers.
    let subprotocol = agreed.subprotocol.map(HeaderValue::from_static).or_else(|| {
        let token = header_items(headers, &SEC_WEBSOCKET_PROTOCOL).next()?;
        let mut value = HeaderValue::from_str(token).ok()?;
        value.set_sensitive(true);
        Some(value)
    });
    let deflate = headers
        .get_all(SEC_WEBSOCKET_EXTENSIONS)
        .iter()
        .filter_map(|value| value.to_str().ok())
        .find_map(answer_deflate);
    let accept = accept_key(key);
    let reserved = source.feed().reserve_for(source.filter(&wanted)?, peer);
    let mut reserved =
        reserved.ok_or_else(|| Problem::busy("there is no room for another subscriber"))?;
    reserved.set_watcher(source.watch_requests()?);
    reserved.set_permit(permit);
    let upgrading = hyper::upgrade::on(&mut request);
    let mut response = Response::new(full_body(Bytes::new()));
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    let answer = response.headers_mut();
    answer.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
    answer.insert(UPGRADE, HeaderValue::from_static("websocket"));
    if let Ok(accept) = HeaderValue::try_from(accept) {
        answer.insert(SEC_WEBSOCKET_ACCEPT, accept);
    }
    if let Some(subprotocol) = subprotocol {
        answer.insert(SEC_WEBSOCKET_PROTOCOL, subprotocol);
    }
    if let Some(deflate) = deflate {
        answer.insert(SEC_WEBSOCKET_EXTENSIONS, HeaderValue::from_static(deflate));
    }
    // Send the starting feed position in a header, because JSON connections get no greeting message that would carry it.
    let place = format!("{}-{}", source.feed().epoch(), reserved.start_offset().saturating_sub(1));
    if let Ok(place) = HeaderValue::try_from(place) {
        answer.insert(LAST_EVENT_ID, place);
    }
    let deflate = deflate.is_some();
    boxed::spawn(async move {
        match take_upgraded_socket(upgrading).await {
            Ok((stream, unread)) => {
                let subscriber = Subscriber { stream, unread, agreed, deflate, wanted };
                source.feed().join(reserved, subscriber);
            }
            Err(error) => {
                tracing::debug!(%error, "a subscriber disconnected during the WebSocket upgrade");
            }
        }
    });
    Ok(response)
}

/// Takes an upgraded connection from hyper. Returns its socket, and the bytes that were read after the request.
async fn take_upgraded_socket(
    upgrading: OnUpgrade,
) -> Result<(std::net::TcpStream, Bytes), Box<dyn std::error::Error + Send + Sync>> {
    let upgraded: Upgraded = upgrading.await?;
    let parts = upgraded
        .downcast::<TokioIo<TcpStream>>()
        .map_err(|_| "the connection is no bare socket")?;
    Ok((parts.io.into_inner().into_std()?, parts.read_buf))
}

/// Starts a response of server-sent events. In each event, `id` is `EPOCH-OFFSET`, `event` is the kind, and `data` is the JSON.
fn start_event_stream(
    source: Source,
    headers: &HeaderMap,
    wanted: &Subscribe,
    pulse: Arc<Pulse>,
    permit: Option<FeedPermit>,
) -> Result<Response<AnswerBody>, Problem> {
    let filter = source.filter(wanted)?;
    let last_seen = headers
        .get(LAST_EVENT_ID)
        .and_then(|id| id.to_str().ok())
        .and_then(|id| id.split_once('-'))
        .and_then(|(epoch, offset)| {
            Some((epoch.parse::<u64>().ok()?, offset.parse::<u64>().ok()?))
        });
    let feed = source.feed();
    let resume = match last_seen {
        Some((epoch, offset)) => Some((Some(epoch), offset.saturating_add(1))),
        None => wanted.from.map(|from| (wanted.epoch, from)),
    };
    let (cursor, why) = match resume {
        // The client's position is from another run of the node, so report a gap and then send all buffered events.
        Some((Some(epoch), _)) if epoch != feed.epoch() => (0, GapReason::Restarted),
        // Treat an offset beyond the newest event as coming from another run too.
        Some((_, from)) if from > feed.head() => (0, GapReason::Restarted),
        Some((_, from)) => (from, GapReason::Expired),
        None if source.requests.is_some() => (feed.head(), GapReason::Lagging),
        None => (feed.head(), GapReason::Expired),
    };
    let seat = feed
        .reserve_stream()
        .ok_or_else(|| Problem::busy("there is no room for another stream"))?;
    let reading = Reading {
        filter,
        cursor,
        why,
        stats_seen: 0,
        sent_position: None,
        head: feed.watch(),
        pulse,
        permit,
        _seat: seat,
        _watcher: source.watch_requests()?,
        source,
    };
    let pieces = futures_util::stream::unfold(reading, |mut reading| async move {
        let piece = reading.next().await?;
        Some((Ok::<_, Infallible>(Frame::data(piece)), reading))
    });
    let mut response = Response::new(BodyExt::boxed_unsync(StreamBody::new(pieces)));
    let answer = response.headers_mut();
    answer.insert(CONTENT_TYPE, HeaderValue::from_static("text/event-stream"));
    answer.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    Ok(response)
}

/// The state of one stream of server-sent events, which reads the feed's ring buffer.
struct Reading {
    source: Source,
    filter: Filter,
    cursor: u64,
    /// The reason to report in the next `gap` event, which tells the client that it has missed events.
    why: GapReason,
    stats_seen: u64,
    /// The last position that was sent to the client.
    sent_position: Option<u64>,
    head: watch::Receiver<u64>,
    pulse: Arc<Pulse>,
    permit: Option<FeedPermit>,
    _seat: StreamSeat,
    _watcher: Option<RequestWatcher>,
}

impl Reading {
    /// Waits for the next body chunk. Returns `None` if the node is stopping or the client's token was revoked.
    async fn next(&mut self) -> Option<Bytes> {
        let heartbeat = self.source.feed().limits().heartbeat;
        // Mark the connection as active. It polls for another chunk only when it has room to send, so the client must be reading.
        self.pulse.beat();
        loop {
            self.head.borrow_and_update();
            if self.source.feed().is_stopping()
                || self.permit.as_ref().is_some_and(FeedPermit::is_revoked)
            {
                return None;
            }
            let (piece, more) = self.format_batch();
            if !piece.is_empty() {
                return Some(piece);
            }
            // With no events to send, announce the position as an `id` without data. That fires no event in a browser, but lets the client
            // resume from there.
            let place = self.cursor.saturating_sub(1);
            if self.sent_position.is_none() {
                return Some(self.announce_position(place));
            }
            if more {
                tokio::task::yield_now().await;
            } else if self.wait_for_change(heartbeat).await.is_none() {
                return Some(self.announce_position(place));
            }
        }
    }

    fn announce_position(&mut self, place: u64) -> Bytes {
        self.sent_position = Some(place);
        Bytes::from(format!("id: {}-{place}\n\n", self.source.feed().epoch()))
    }

    async fn wait_for_change(&mut self, time: Duration) -> Option<()> {
        tokio::time::timeout(time, self.head.changed()).await.ok()?.ok()
    }

    /// Formats the next batch of events as server-sent events. The flag is true if the batch was full, so more events may be pending.
    fn format_batch(&mut self) -> (Bytes, bool) {
        let feed = self.source.feed();
        let mut out = BytesMut::new();
        let batch = feed.read(self.cursor, MAX_EVENTS_PER_CHUNK);
        if let Some((from, to)) = batch.gap {
            let gap = serde_json::json!({
                "offset": to, "kind": "gap", "key": "", "node": feed.node(),
                "timestamp": crate::clock::now_ms(), "from": from, "to": to, "reason": std::mem::replace(&mut self.why, GapReason::Lagging),
            });
            write_event(
                &mut out,
                feed.epoch(),
                to.saturating_sub(1),
                Kind::Gap.name(),
                gap.to_string().as_bytes(),
            );
        }
        for slot in &batch.slots {
            let lives = slot.expires_ms.is_none_or(|end| crate::clock::now_ms() < end);
            if lives && self.filter.matches(slot) {
                write_event(
                    &mut out,
                    feed.epoch(),
                    slot.offset,
                    slot.kind_name(),
                    &slot.text(feed.encoder()),
                );
            }
        }
        self.cursor = batch.next;
        if self.filter.wants(Kind::Stats)
            && batch.slots.len() < MAX_EVENTS_PER_CHUNK
            && let Some(slot) = feed.newer_stats(&mut self.stats_seen)
        {
            // Statistics events have no `id`, because they are not positions from which a client can resume.
            out.put_slice(b"event: stats\ndata: ");
            out.put_slice(&slot.text(feed.encoder()));
            out.put_slice(b"\n\n");
        }
        if !out.is_empty() {
            self.sent_position = Some(self.cursor.saturating_sub(1));
        }
        (out.freeze(), batch.slots.len() == MAX_EVENTS_PER_CHUNK)
    }
}

fn write_event(out: &mut BytesMut, epoch: u64, offset: u64, kind: &str, text: &[u8]) {
    out.put_slice(format!("id: {epoch}-{offset}\nevent: {kind}\ndata: ").as_bytes());
    out.put_slice(text);
    out.put_slice(b"\n\n");
}
