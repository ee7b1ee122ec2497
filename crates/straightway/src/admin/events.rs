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
use http::{HeaderValue, Request, Response, StatusCode, Version};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Incoming;
use straightway_codec::event::{GapReason, Kind, Subscribe};
use straightway_codec::ws::{accept_key, answer_deflate, check_key, tokens};
use straightway_codec::{Agreed, Encoding, JSON_SUBPROTOCOL};
use tokio::sync::watch;

use super::messages::{AdminBody, full_body};
use super::pulse::ActivityCounter;
use super::upgraded;
use crate::auth::GuardedAction;
use crate::boxed;
use crate::feed::{
    Feed, Filter, RequestFilter, RequestWatcher, StreamPermit, Subscriber, TokenValidity,
    from_query,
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
) -> Result<Response<AdminBody>, Problem> {
    let headers = request.headers();
    let permit = node.tokens.feed_permit(headers, offered_tokens(headers));
    // A reload has revoked the token since its right was checked. Without a permit, the subscription would never end.
    if permit.is_none() && node.tokens.has_any() {
        return Err(Problem::unauthorized());
    }
    let (subscription, mut request_filter) = from_query(request.uri().query().unwrap_or_default())
        .map_err(|e| bad_request(e.to_string()))?;
    if let Some(filter) = &mut request_filter {
        filter.is_admin = is_allowed(node, headers, GuardedAction::Manage);
    }
    let is_websocket =
        header_items(headers, &UPGRADE).any(|token| token.eq_ignore_ascii_case("websocket"));
    if is_websocket {
        return upgrade(
            FeedSource::new(node, request_filter)?,
            request,
            subscription,
            peer,
            permit,
        );
    }
    if header_items(headers, &ACCEPT).any(|range| range.starts_with("text/event-stream")) {
        let pulse = request.extensions().get::<Arc<ActivityCounter>>().cloned().unwrap_or_default();
        return start_event_stream(
            FeedSource::new(node, request_filter)?,
            headers,
            &subscription,
            pulse,
            permit,
        );
    }
    let detail = "ask for a WebSocket (Upgrade: websocket), or for Accept: text/event-stream";
    Err(Problem::upgrade_required("websocket", detail))
}

/// The feed that a client subscribes to: the filtered feed of HTTP requests if `request_feed` is set, or else the node's main event feed.
struct FeedSource {
    node: Arc<NodeState>,
    request_feed: Option<(Arc<Feed>, RequestFilter)>,
}

impl FeedSource {
    fn new(node: &Arc<NodeState>, request_filter: Option<RequestFilter>) -> Result<Self, Problem> {
        let node = node.clone();
        let Some(filter) = request_filter else { return Ok(Self { node, request_feed: None }) };
        let feed = node.feed.request_feed().map_err(|error| Problem::busy(error.to_string()))?;
        let feed = feed.ok_or_else(|| Problem::busy("the node is stopping"))?;
        Ok(Self { node, request_feed: Some((feed, filter)) })
    }

    fn feed(&self) -> &Feed {
        self.request_feed.as_ref().map_or(&self.node.feed, |(feed, _)| feed)
    }

    fn filter(&self, subscription: &Subscribe) -> Result<Filter, Problem> {
        match &self.request_feed {
            Some((_, filter)) => Ok(Filter::for_requests(filter.clone())),
            None => Filter::of(subscription).map_err(|error| bad_request(error.to_string())),
        }
    }

    /// Makes the node publish the HTTP requests that match this client's filter. Returns `Ok(None)` if the client did not subscribe to
    /// requests. Determine the client's start offset before this call, so that it misses no event.
    fn watch_requests(&self) -> Result<Option<RequestWatcher>, Problem> {
        let Some((_, filter)) = &self.request_feed else { return Ok(None) };
        let watcher = self.node.feed.add_watcher(filter);
        watcher.map(Some).ok_or_else(|| Problem::busy("too many clients watch requests"))
    }

    fn negotiate<'a>(
        &self,
        offers: impl Iterator<Item = &'a str> + Clone,
    ) -> Result<Agreed, Problem> {
        let fallback = self.feed().fallback();
        if self.request_feed.is_none() {
            return fallback.negotiate(offers).ok_or_else(|| {
                bad_request("none of these subprotocols is spoken; offer straightway.v1.json or straightway.v1.rkyv")
            });
        }
        let json_protocol =
            Agreed { subprotocol: Some(JSON_SUBPROTOCOL), encoding: Encoding::Json, zstd: false };
        let protocol = fallback.negotiate_among(&[json_protocol], offers);
        protocol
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
pub(super) fn is_allowed(node: &NodeState, headers: &HeaderMap, action: GuardedAction<'_>) -> bool {
    let has_valid_offer =
        offered_tokens(headers).any(|token| node.tokens.secret_allows(&token, action));
    has_valid_offer || node.tokens.authorize(headers, action).is_ok()
}

/// Returns the bearer tokens that the client sent as WebSocket subprotocols.
pub(super) fn offered_tokens(headers: &HeaderMap) -> impl Iterator<Item = Vec<u8>> {
    let decoded_tokens: Vec<Vec<u8>> = header_items(headers, &SEC_WEBSOCKET_PROTOCOL)
        .filter_map(|offer| offer.strip_prefix(BEARER_SUBPROTOCOL))
        .filter_map(|encoded| URL_SAFE_NO_PAD.decode(encoded).ok())
        .collect();
    decoded_tokens.into_iter()
}

fn upgrade(
    source: FeedSource,
    mut request: Request<Incoming>,
    subscription: Subscribe,
    peer: Option<IpAddr>,
    permit: Option<TokenValidity>,
) -> Result<Response<AdminBody>, Problem> {
    let headers = request.headers();
    let has_upgrade_token =
        header_items(headers, &CONNECTION).any(|token| token.eq_ignore_ascii_case("upgrade"));
    if request.version() != Version::HTTP_11 || !has_upgrade_token {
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
    let protocol = source.negotiate(offers)?;
    // If the client offered only its token as a subprotocol, echo that back. A browser closes the connection unless the response selects
    // one of its offers.
    let subprotocol = protocol.subprotocol.map(HeaderValue::from_static).or_else(|| {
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
    let reservation = source.feed().reserve_for(source.filter(&subscription)?, peer);
    let mut reservation =
        reservation.ok_or_else(|| Problem::busy("there is no room for another subscriber"))?;
    reservation.set_watcher(source.watch_requests()?);
    reservation.set_token_validity(permit);
    let on_upgrade = hyper::upgrade::on(&mut request);
    let mut response = Response::new(full_body(Bytes::new()));
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    let response_headers = response.headers_mut();
    response_headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
    response_headers.insert(UPGRADE, HeaderValue::from_static("websocket"));
    if let Ok(accept) = HeaderValue::try_from(accept) {
        response_headers.insert(SEC_WEBSOCKET_ACCEPT, accept);
    }
    if let Some(subprotocol) = subprotocol {
        response_headers.insert(SEC_WEBSOCKET_PROTOCOL, subprotocol);
    }
    if let Some(deflate) = deflate {
        response_headers.insert(SEC_WEBSOCKET_EXTENSIONS, HeaderValue::from_static(deflate));
    }
    // Send the starting feed position in a header, because JSON connections get no greeting message that would carry it.
    let position =
        format!("{}-{}", source.feed().epoch(), reservation.start_offset().saturating_sub(1));
    if let Ok(position) = HeaderValue::try_from(position) {
        response_headers.insert(LAST_EVENT_ID, position);
    }
    let deflate = deflate.is_some();
    let send_timeout = source.node.limits().send_timeout;
    boxed::spawn(async move {
        match upgraded::into_socket(on_upgrade, send_timeout).await {
            Ok((stream, unread_bytes)) => {
                let subscriber = Subscriber {
                    stream,
                    unread: unread_bytes,
                    agreed: protocol,
                    deflate,
                    wanted: subscription,
                };
                source.feed().join(reservation, subscriber);
            }
            Err(error) => {
                tracing::debug!(%error, "a subscriber disconnected during the WebSocket upgrade");
            }
        }
    });
    Ok(response)
}

/// Starts a response of server-sent events. In each event, `id` is `EPOCH-OFFSET`, `event` is the kind, and `data` is the JSON.
fn start_event_stream(
    source: FeedSource,
    headers: &HeaderMap,
    subscription: &Subscribe,
    pulse: Arc<ActivityCounter>,
    permit: Option<TokenValidity>,
) -> Result<Response<AdminBody>, Problem> {
    let filter = source.filter(subscription)?;
    let last_event_id = headers
        .get(LAST_EVENT_ID)
        .and_then(|id| id.to_str().ok())
        .and_then(|id| id.split_once('-'))
        .and_then(|(epoch, offset)| {
            Some((epoch.parse::<u64>().ok()?, offset.parse::<u64>().ok()?))
        });
    let feed = source.feed();
    let resume_position = match last_event_id {
        Some((epoch, offset)) => Some((Some(epoch), offset.saturating_add(1))),
        None => subscription.from.map(|from| (subscription.epoch, from)),
    };
    let (cursor, gap_reason) = match resume_position {
        // The client's position is from another run of the node, so report a gap and then send all buffered events.
        Some((Some(epoch), _)) if epoch != feed.epoch() => (0, GapReason::Restarted),
        // Treat an offset beyond the newest event as coming from another run too.
        Some((_, from)) if from > feed.next_offset() => (0, GapReason::Restarted),
        Some((_, from)) => (from, GapReason::Expired),
        None if source.request_feed.is_some() => (feed.next_offset(), GapReason::Lagging),
        None => (feed.next_offset(), GapReason::Expired),
    };
    let stream_slot = feed
        .reserve_stream()
        .ok_or_else(|| Problem::busy("there is no room for another stream"))?;
    let reader = SseStream {
        filter,
        cursor,
        gap_reason,
        stats_seen: 0,
        sent_position: None,
        head_receiver: feed.watch(),
        pulse,
        permit,
        _stream_slot: stream_slot,
        _watcher: source.watch_requests()?,
        source,
    };
    let chunks = futures_util::stream::unfold(reader, |mut reader| async move {
        let chunk = reader.next().await?;
        Some((Ok::<_, Infallible>(Frame::data(chunk)), reader))
    });
    let mut response = Response::new(BodyExt::boxed_unsync(StreamBody::new(chunks)));
    let response_headers = response.headers_mut();
    response_headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/event-stream"));
    response_headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    Ok(response)
}

/// The state of one stream of server-sent events, which reads the feed's ring buffer.
struct SseStream {
    source: FeedSource,
    filter: Filter,
    cursor: u64,
    /// The reason to report in the next `gap` event, which tells the client that it has missed events.
    gap_reason: GapReason,
    stats_seen: u64,
    /// The last position that was sent to the client.
    sent_position: Option<u64>,
    head_receiver: watch::Receiver<u64>,
    pulse: Arc<ActivityCounter>,
    permit: Option<TokenValidity>,
    _stream_slot: StreamPermit,
    _watcher: Option<RequestWatcher>,
}

impl SseStream {
    /// Waits for the next body chunk. Returns `None` if the node is stopping or the client's token was revoked.
    async fn next(&mut self) -> Option<Bytes> {
        let heartbeat_interval = self.source.feed().limits().heartbeat;
        // Mark the connection as active. It polls for another chunk only when it has room to send, so the client must be reading.
        self.pulse.mark_active();
        loop {
            self.head_receiver.borrow_and_update();
            if self.source.feed().is_stopping()
                || self.permit.as_ref().is_some_and(TokenValidity::is_revoked)
            {
                return None;
            }
            let (chunk, has_more) = self.format_batch();
            if !chunk.is_empty() {
                return Some(chunk);
            }
            // With no events to send, announce the position as an `id` without data. That fires no event in a browser, but lets the client
            // resume from there.
            let position = self.cursor.saturating_sub(1);
            if self.sent_position.is_none() {
                return Some(self.announce_position(position));
            }
            if has_more {
                tokio::task::yield_now().await;
            } else if self.wait_for_change(heartbeat_interval).await.is_none() {
                return Some(self.announce_position(position));
            }
        }
    }

    fn announce_position(&mut self, position: u64) -> Bytes {
        self.sent_position = Some(position);
        Bytes::from(format!("id: {}-{position}\n\n", self.source.feed().epoch()))
    }

    async fn wait_for_change(&mut self, timeout: Duration) -> Option<()> {
        tokio::time::timeout(timeout, self.head_receiver.changed()).await.ok()?.ok()
    }

    /// Formats the next batch of events as server-sent events. The flag is true if the batch was full, so more events may be pending.
    fn format_batch(&mut self) -> (Bytes, bool) {
        let feed = self.source.feed();
        let mut out = BytesMut::new();
        let batch = feed.read(self.cursor, MAX_EVENTS_PER_CHUNK);
        if let Some((from, to)) = batch.gap {
            let gap = serde_json::json!({
                "offset": to, "kind": "gap", "key": "", "node": feed.node(),
                "timestamp": crate::clock::now_ms(), "from": from, "to": to, "reason": std::mem::replace(&mut self.gap_reason, GapReason::Lagging),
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
            let is_unexpired =
                slot.expires_ms.is_none_or(|expires_ms| crate::clock::now_ms() < expires_ms);
            if is_unexpired && self.filter.matches(slot) {
                write_event(
                    &mut out,
                    feed.epoch(),
                    slot.offset,
                    slot.kind_name(),
                    &slot.json_payload(feed.encoder()),
                );
            }
        }
        self.cursor = batch.next_offset;
        if self.filter.accepts_kind(Kind::Stats)
            && batch.slots.len() < MAX_EVENTS_PER_CHUNK
            && let Some(slot) = feed.newer_stats(&mut self.stats_seen)
        {
            // Statistics events have no `id`, because they are not positions from which a client can resume.
            out.put_slice(b"event: stats\ndata: ");
            out.put_slice(&slot.json_payload(feed.encoder()));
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
