//! A client for a node's event feed. It reconnects and resumes automatically, and reads events without copying them.
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{SinkExt, StreamExt};
use http::header::{AUTHORIZATION, HeaderValue, SEC_WEBSOCKET_PROTOCOL};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use straightway_buffer::{BufferPool, PoolConfig};
use straightway_codec::compress::{EVENTS, plain_len};
use straightway_codec::event::{self, ArchivedGapReason, Hello, OnLag, Subscribe, Subscribed};
use straightway_codec::{
    Codec, CodecError, Encoding, Envelope, Flags, HEADER_BYTES, Header, JSON_SUBPROTOCOL,
    JsonCodec, MessageMetadata, RKYV_SUBPROTOCOL, RKYV_ZSTD_SUBPROTOCOL, TypeRegistry, WireType,
    type_id,
};
use tokio::time::{Instant, sleep_until, timeout, timeout_at};
use tokio_websockets::{ClientBuilder, Limits, Message as Frame, WebSocketStream};

use super::connection::{ByteStream, CONNECT_TIMEOUT, Client};
use super::error::ClientError;
use super::message::{FeedMessage, FeedView, MessageForm};
use super::place::{Backoff, FeedPosition};

/// Maximum length of a message that is accepted from a node.
const MAX_MESSAGE_BYTES: usize = 1 << 20;
/// Maximum length of a message after decompression.
const MAX_DECOMPRESSED_BYTES: usize = 64 * 1024;
/// After this time without any message or pong, the connection counts as lost.
const IDLE_TIMEOUT: Duration = Duration::from_mins(1);

type Socket = WebSocketStream<Pin<Box<dyn ByteStream>>>;

/// A client for a node's feed, which reconnects and resumes automatically.
///
/// ```no_run
/// use straightway::client::{Client, FeedClient, FeedView};
/// use straightway::codec::event::Subscribe;
///
/// # async fn watch() -> Result<(), Box<dyn std::error::Error>> {
/// let node = Client::new("http://127.0.0.1:8081", None, None)?;
/// let wanted = Subscribe { prefix: "models/".into(), ..Subscribe::default() };
/// let mut feed = FeedClient::new(node, wanted)?;
/// loop {
///     let message = feed.next().await?;
///     if let FeedView::Event(event) = message.view()? {
///         println!("{} {}", message.offset(), event.key);
///     }
/// }
/// # }
/// ```
pub struct FeedClient {
    client: Client,
    subscription: Subscribe,
    /// Extra query parameters for the feed's URL, for filters that [`Subscribe`] has no field for.
    parameters: Vec<(&'static str, String)>,
    registry: Arc<TypeRegistry>,
    pool: BufferPool,
    encoding: Encoding,
    /// Whether the client has fallen back from the binary (rkyv) format to JSON. It does so if a message from the node has an unexpected
    /// layout or cannot be decoded.
    uses_json_fallback: bool,
    connection: Option<FeedConnection>,
    position: FeedPosition,
    backoff: Backoff,
    reconnects: u64,
    idle_timeout: Duration,
}

/// An established WebSocket connection to the feed.
struct FeedConnection {
    socket: Box<Socket>,
    connected_at: Instant,
    /// The deadline for sending a ping or, once the ping is sent, for declaring the connection lost. Stored here so that it survives
    /// cancellation of [`FeedClient::next`].
    deadline: Instant,
    is_ping_sent: bool,
}

/// The result of interpreting a WebSocket frame from the node.
enum FrameOutcome {
    Message(FeedMessage),
    /// The node refused a subscription.
    Refused(String),
    Ignored,
}

impl std::fmt::Debug for FeedClient {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("FeedClient")
            .field("subscription", &self.subscription)
            .field("position", &self.position)
            .finish_non_exhaustive()
    }
}

impl FeedClient {
    /// Creates a feed client. `client` must point to the node's admin listener. The first call of [`Self::next`] connects.
    ///
    /// # Errors
    /// Returns [`ClientError::Codec`] if the message type registry or the buffer pool cannot be created.
    pub fn new(client: Client, subscription: Subscribe) -> Result<Self, ClientError> {
        let position = FeedPosition::from_subscription(&subscription);
        let pool = BufferPool::new(PoolConfig { name: "feed-client", ..PoolConfig::tiered() });
        Ok(Self {
            client,
            subscription,
            parameters: Vec::new(),
            registry: Arc::new(event::registry().map_err(ClientError::Codec)?),
            pool: pool.map_err(|error| ClientError::Codec(error.into()))?,
            encoding: Encoding::Rkyv,
            uses_json_fallback: false,
            connection: None,
            position,
            backoff: Backoff::default(),
            reconnects: 0,
            idle_timeout: IDLE_TIMEOUT,
        })
    }

    /// Sets the message encoding to request from the node. The default is rkyv.
    #[must_use]
    pub fn with_encoding(mut self, encoding: Encoding) -> Self {
        self.encoding = encoding;
        self
    }

    /// Subscribes to completed HTTP requests instead of object events, filtered by HTTP status and cache result.
    pub(crate) fn for_requests(mut self, statuses: Vec<String>, results: Vec<String>) -> Self {
        self.parameters.push(("requests", "true".to_owned()));
        self.parameters.extend(statuses.into_iter().map(|status| ("status", status)));
        self.parameters.extend(results.into_iter().map(|result| ("result", result)));
        self.with_encoding(Encoding::Json)
    }

    /// Sets how long the node may stay silent before the connection counts as lost. The client sends a ping after half of this time. The
    /// default is one minute.
    #[must_use]
    pub fn with_silence(mut self, idle_timeout: Duration) -> Self {
        self.idle_timeout = idle_timeout;
        self
    }

    /// Number of reconnections.
    pub fn reconnects(&self) -> u64 {
        self.reconnects
    }

    /// Returns the client's position in the feed as `(epoch, offset of the next event)`. A new subscription can resume from there. The
    /// epoch changes when the feed restarts. Each value is `None` until it is known.
    pub fn place(&self) -> (Option<u64>, Option<u64>) {
        (self.position.epoch, self.position.next_offset)
    }

    /// Waits for the next message. If the connection is lost, the client reconnects after growing, random pauses and resumes.
    /// Each event is returned once, and missed events are reported as a gap.
    ///
    /// # Errors
    /// The node refuses (the token is missing, the filter is invalid), or the first connection fails.
    ///
    /// # Cancel safety
    /// Cancel safe: the next call returns all messages that were not returned yet, or requests them again.
    pub async fn next(&mut self) -> Result<FeedMessage, ClientError> {
        loop {
            let Some(connection) = &mut self.connection else {
                self.connect().await?;
                continue;
            };
            let frame = match timeout_at(connection.deadline, connection.socket.next()).await {
                Ok(Some(Ok(frame))) => frame,
                Err(_) if !connection.is_ping_sent => {
                    self.send_ping().await;
                    continue;
                }
                _ => {
                    self.on_disconnect();
                    continue;
                }
            };
            connection.deadline = Instant::now() + self.idle_timeout / 2;
            connection.is_ping_sent = false;
            match self.handle_frame(&frame) {
                Ok(FrameOutcome::Message(message)) => return Ok(message),
                Ok(FrameOutcome::Refused(reason)) => {
                    return Err(ClientError::Subscription { reason });
                }
                Ok(FrameOutcome::Ignored) => {}
                Err(error) => {
                    tracing::debug!(%error, "a message of the node cannot be read; asking for JSON");
                    self.uses_json_fallback = true;
                    self.on_disconnect();
                }
            }
        }
    }

    /// Replaces the subscription with `subscription`, without waiting for the node's reply. If the node rejects it, [`Self::next`] returns
    /// the error, and the caller must subscribe again. If `subscription` has a start position, the client reconnects, so that in-flight
    /// events of the old subscription are not mistaken for events of the new one.
    pub async fn subscribe(&mut self, subscription: Subscribe) -> Result<(), ClientError> {
        self.subscription = subscription;
        if self.subscription.from.is_some() {
            let known_epoch = self.position.epoch;
            self.position = FeedPosition::from_subscription(&self.subscription);
            self.position.epoch = self.position.epoch.or(known_epoch);
            self.on_disconnect();
            return Ok(());
        }
        let Some(connection) = &mut self.connection else { return Ok(()) };
        let metadata =
            MessageMetadata { source: Some("client".to_owned()), ..MessageMetadata::default() };
        let envelope =
            Envelope::new("subscribe", self.subscription.clone()).with_metadata(metadata);
        let frame = if self.uses_json_fallback || self.encoding == Encoding::Json {
            let text = serde_json::json!({ "id": envelope.id, "subscribe": envelope.payload });
            Frame::text(text.to_string())
        } else {
            Frame::binary(envelope.encode(&self.pool).map_err(ClientError::Codec)?.freeze())
        };
        if !matches!(timeout(self.idle_timeout, connection.socket.send(frame)).await, Ok(Ok(()))) {
            // The send failed, so drop the connection. The client requests the new subscription when it reconnects.
            self.on_disconnect();
        }
        Ok(())
    }

    /// Sends a ping to a silent node.
    async fn send_ping(&mut self) {
        let Some(connection) = &mut self.connection else { return };
        connection.deadline = Instant::now() + self.idle_timeout / 2;
        connection.is_ping_sent = true;
        let ping = connection.socket.send(Frame::ping(Bytes::new()));
        if !matches!(timeout_at(connection.deadline, ping).await, Ok(Ok(()))) {
            self.on_disconnect();
        }
    }

    fn on_disconnect(&mut self) {
        if let Some(connection) = self.connection.take() {
            self.reconnects += 1;
            self.backoff.on_disconnect(connection.connected_at.elapsed());
        }
    }

    /// Connects to the feed, retrying with backoff. Fails without retrying if this is the first connection, or if the node rejects the
    /// request permanently.
    async fn connect(&mut self) -> Result<(), ClientError> {
        loop {
            if let Some(retry_at) = self.backoff.next_attempt_at() {
                sleep_until(retry_at).await;
            }
            self.backoff.begin_attempt();
            match self.try_connect().await {
                Ok((socket, position)) => {
                    if let Some((epoch, first_offset)) = position {
                        self.position.on_connect(epoch, first_offset);
                    }
                    let connected_at = Instant::now();
                    let deadline = connected_at + self.idle_timeout / 2;
                    self.connection = Some(FeedConnection {
                        socket: Box::new(socket),
                        connected_at,
                        deadline,
                        is_ping_sent: false,
                    });
                    return Ok(());
                }
                Err(error @ ClientError::Refused { .. }) if !is_transient(&error) => {
                    return Err(error);
                }
                Err(error) if self.reconnects == 0 => return Err(error),
                Err(error) => tracing::debug!(%error, "the node cannot be reached"),
            }
            self.backoff.restart_delay();
        }
    }

    /// Makes one attempt to open the WebSocket. Also returns the feed's `(epoch, first offset)`, if the node reports them.
    async fn try_connect(&self) -> Result<(Socket, Option<(u64, u64)>), ClientError> {
        let use_json = self.uses_json_fallback || self.encoding == Encoding::Json;
        let subprotocols = if use_json {
            HeaderValue::from_static(JSON_SUBPROTOCOL)
        } else {
            let subprotocols =
                format!("{RKYV_ZSTD_SUBPROTOCOL}, {RKYV_SUBPROTOCOL}, {JSON_SUBPROTOCOL}");
            HeaderValue::try_from(subprotocols)
                .map_err(|_| ClientError::Header { what: "subprotocol" })?
        };
        let (io, authority) = self.client.open().await?;
        let path = self.path();
        let uri = format!("ws://{authority}{path}");
        let url_error = |reason: String| ClientError::Url { url: uri.clone(), reason };
        let uri =
            uri.parse().map_err(|error: http::uri::InvalidUri| url_error(error.to_string()))?;
        let limits = Limits::default().max_payload_len(Some(MAX_MESSAGE_BYTES));
        let mut builder = ClientBuilder::from_uri(uri).limits(limits);
        builder = builder
            .add_header(SEC_WEBSOCKET_PROTOCOL, subprotocols)
            .map_err(|_| ClientError::Header { what: "subprotocol" })?;
        if let Some(bearer) = self.client.authorization_header() {
            let bearer = bearer.map_err(|_| ClientError::Header { what: "token" })?;
            builder = builder
                .add_header(AUTHORIZATION, bearer)
                .map_err(|_| ClientError::Header { what: "token" })?;
        }
        let handshake_timeout = CONNECT_TIMEOUT.min(self.idle_timeout);
        match timeout(handshake_timeout, builder.connect_on(io)).await {
            Ok(Ok((socket, upgrade_response))) => {
                Ok((socket, parse_start_position(upgrade_response.headers())))
            }
            Err(_) => Err(ClientError::Silent {
                authority,
                what: "answered",
                seconds: handshake_timeout.as_secs(),
            }),
            // The WebSocket handshake error does not include the node's explanation. Repeat the request as a plain GET to read it.
            Ok(Err(error)) => {
                let reason = error.to_string();
                let response =
                    self.client.send(http::Method::GET, &path, http::HeaderMap::new(), None);
                match response.await {
                    Ok(response) if response.status == http::StatusCode::UPGRADE_REQUIRED => {
                        Err(ClientError::Upgrade { authority, reason })
                    }
                    Ok(response) => {
                        Err(super::connection::error_from_reply(http::Method::GET, &path, response)
                            .await)
                    }
                    Err(error) => Err(error),
                }
            }
        }
    }

    fn path(&self) -> String {
        let mut query = Vec::new();
        let mut add = |name: &str, value: &str| {
            query.push(format!("{name}={}", utf8_percent_encode(value, NON_ALPHANUMERIC)));
        };
        self.parameters.iter().for_each(|(name, value)| add(name, value));
        self.subscription.kinds.iter().for_each(|kind| add("kind", kind));
        self.subscription.tags.iter().for_each(|tag| add("tag", tag));
        if !self.subscription.prefix.is_empty() {
            add("prefix", &self.subscription.prefix);
        }
        if self.subscription.on_lag == OnLag::Disconnect {
            add("on_lag", "disconnect");
        }
        if let Some(next_offset) = self.position.next_offset {
            add("from", &next_offset.to_string());
        }
        if let Some(epoch) = self.position.epoch.filter(|_| self.position.next_offset.is_some()) {
            add("epoch", &epoch.to_string());
        }
        if query.is_empty() { "/events".to_owned() } else { format!("/events?{}", query.join("&")) }
    }

    fn handle_frame(&mut self, frame: &Frame) -> Result<FrameOutcome, CodecError> {
        if frame.is_text() {
            return Ok(self.handle_text(frame.as_payload()).unwrap_or(FrameOutcome::Ignored));
        }
        if !frame.is_binary() {
            return Ok(FrameOutcome::Ignored);
        }
        let message: Bytes = frame.as_payload().clone().into();
        let (header, _) = Header::parse(&message)?;
        if header.flags.has(Flags::EXTENDED) {
            let envelope = Envelope::<Subscribed>::read(&message, &self.registry)?;
            let rejection = envelope.payload.error.as_ref();
            return Ok(rejection.map_or(FrameOutcome::Ignored, |reason| {
                FrameOutcome::Refused(reason.as_str().to_owned())
            }));
        }
        let payload = if header.flags.has(Flags::ZSTD) {
            // Size the buffer to fit the decompressed payload. The caller may hold on to the message, so a larger buffer would waste
            // memory.
            let len = plain_len(&message[HEADER_BYTES..]).unwrap_or(MAX_DECOMPRESSED_BYTES);
            let mut decompressed = self.pool.acquire(len.clamp(1, MAX_DECOMPRESSED_BYTES))?;
            EVENTS.decompress(&message[HEADER_BYTES..], &mut decompressed)?;
            decompressed.freeze()
        } else {
            message.slice(HEADER_BYTES..)
        };
        if header.type_id == type_id(Hello::NAME) {
            self.handle_hello(&header, &payload)?;
            return Ok(FrameOutcome::Ignored);
        }
        let message =
            FeedMessage(MessageForm::Archive { header, payload, registry: self.registry.clone() });
        let is_new = match message.view()? {
            FeedView::Stats(_) => true,
            FeedView::Gap(gap) => {
                let has_restarted = gap.reason == ArchivedGapReason::Restarted;
                self.position.skip(gap.to.to_native(), has_restarted);
                true
            }
            _ => self.position.record_event(header.offset, header.flags.has(Flags::URGENT)),
        };
        Ok(if is_new { FrameOutcome::Message(message) } else { FrameOutcome::Ignored })
    }

    fn handle_text(&mut self, text: &[u8]) -> Option<FrameOutcome> {
        let value: serde_json::Value = JsonCodec.decode(text).ok()?;
        if let Some(reason) = value["subscribed"]["error"].as_str() {
            return Some(FrameOutcome::Refused(reason.to_owned()));
        }
        let offset = value["offset"].as_u64()?;
        let is_new = match value["kind"].as_str()? {
            "stats" => {
                self.position.next_offset.get_or_insert(offset);
                true
            }
            "gap" => {
                self.position.skip(offset, value["reason"] == "restarted");
                true
            }
            _ => self.position.record_event(offset, value["urgent"].as_bool() == Some(true)),
        };
        Some(if is_new {
            FrameOutcome::Message(FeedMessage(MessageForm::Text(value)))
        } else {
            FrameOutcome::Ignored
        })
    }

    /// Handles the node's `Hello` message and updates the feed position. Fails if the node's message layouts differ from this build's,
    /// which rkyv's validation alone cannot always detect.
    fn handle_hello(&mut self, header: &Header, payload: &[u8]) -> Result<(), CodecError> {
        let hello = self.registry.check(header, payload)?.view::<Hello>()?;
        for remote_type in hello.types.iter() {
            let Some(local_type) = self.registry.get_type_info(&remote_type.name) else { continue };
            let is_same_layout = local_type.version == remote_type.version.to_native()
                && local_type.fingerprint == remote_type.fingerprint.to_native();
            if !is_same_layout {
                return Err(CodecError::UnknownVersion {
                    name: local_type.name,
                    version: remote_type.version.to_native(),
                    known: local_type.version,
                });
            }
        }
        self.position.on_connect(hello.epoch.to_native(), hello.head.to_native());
        Ok(())
    }
}

/// Parses the feed's start position (epoch and first offset) from the headers of the WebSocket upgrade response.
fn parse_start_position(headers: &http::HeaderMap) -> Option<(u64, u64)> {
    let (epoch, last_offset) = headers.get("last-event-id")?.to_str().ok()?.split_once('-')?;
    Some((epoch.parse().ok()?, last_offset.parse::<u64>().ok()?.checked_add(1)?))
}

/// Whether `error` is temporary, so that connecting again may succeed.
fn is_transient(error: &ClientError) -> bool {
    matches!(error, ClientError::Refused { status, .. } if status.is_server_error() || status.as_u16() == 429)
}
