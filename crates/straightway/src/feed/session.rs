//! The WebSocket protocol between the feed's thread and a subscriber: the greeting, commands and their replies, and closing.
use std::io::{self, Read as _};
use std::net::TcpStream as StdTcpStream;

use bytes::Bytes;
use mio::net::TcpStream;
use mio::{Interest, Token};
use straightway_buffer::SharedPacket;
use straightway_codec::event::{GapReason, Hello, Subscribe, Subscribed, TypeEntry};
use straightway_codec::ws::{CloseCode, Incoming, Opcode, Violation, put_head};
use straightway_codec::{Codec, CodecError, Encoding, Envelope, FallbackReason, JsonCodec, Stamp};

use super::conn::SubscriberConnection;
use super::counts::count;
use super::filter::Filter;
use super::hub::{FeedHub, SWEEP_INTERVAL};
use super::limits::FeedLimits;
use super::subscriber::{JoiningSubscriber, Subscriber};
use crate::clock::now_ms;

/// Maximum number of consecutive reads from one socket.
const MAX_CONSECUTIVE_READS: usize = 4;
/// Size of a subscriber's send buffer in the kernel.
const SEND_BUFFER_BYTES: usize = 128 * 1024;

impl FeedHub {
    /// Takes the new subscribers from the join queue, and adds their connections to the event loop.
    pub(super) fn accept_subscribers(&mut self) {
        let joining = self.shared.join_queue.lock().as_mut().map_or_default(std::mem::take);
        if joining.is_empty() {
            return;
        }
        self.catch_up();
        for joining in joining {
            if let Err(error) = self.add_subscriber(joining) {
                tracing::debug!(%error, "a new subscriber could not be added");
            }
        }
    }

    fn add_subscriber(&mut self, new_subscriber: JoiningSubscriber) -> io::Result<()> {
        let JoiningSubscriber { subscriber, filter, start_offset, seat } = new_subscriber;
        let Subscriber {
            stream,
            unread: buffered_input,
            agreed: negotiated,
            deflate,
            wanted: mut subscription,
        } = subscriber;
        if subscription.from.is_none() {
            subscription.from = Some(start_offset);
            subscription.epoch = None;
        }
        stream.set_nonblocking(true)?;
        set_socket_limits(&stream, &self.shared.limits)?;
        let mut socket = TcpStream::from_std(stream);
        let index = self.free_indexes.pop().unwrap_or_else(|| {
            self.conns.push(None);
            self.conns.len() - 1
        });
        let interest = Interest::READABLE | Interest::WRITABLE;
        if let Err(error) = self.poll.registry().register(&mut socket, Token(index), interest) {
            self.free_indexes.push(index);
            return Err(error);
        }
        let max_message = self.shared.limits.max_message;
        let mut conn = SubscriberConnection::new(
            socket,
            index,
            negotiated.encoding,
            negotiated.zstd,
            deflate,
            max_message,
            seat,
        );
        conn.command_budget = self.max_command_budget();
        conn.filter_index = self.filters.acquire(filter);
        if self.drain_deadline.is_some() {
            conn.close(CloseCode::Restart, "the node stops; come back in a second");
        }
        let outcome = self.greet(&mut conn, &subscription, negotiated.encoding, buffered_input);
        self.reinsert_or_remove(index, Box::new(conn), outcome);
        Ok(())
    }

    fn greet(
        &mut self,
        conn: &mut SubscriberConnection,
        subscription: &Subscribe,
        encoding: Encoding,
        buffered_input: Bytes,
    ) -> io::Result<()> {
        if encoding == Encoding::Rkyv {
            let next_offset = self.view.next_offset();
            let start_offset = subscription.from.map_or(next_offset, |from| from.min(next_offset));
            let hello = self.encode_hello(start_offset).map_err(io::Error::other)?;
            conn.queue_frame(hello)?;
        }
        self.seek_cursor(conn, subscription)?;
        let mut buffered_input = Vec::from(buffered_input);
        self.handle_input(conn, &mut buffered_input);
        self.send_pending(conn)
    }

    /// Moves the subscriber's cursor to its requested position. If events from that position are no longer available, notifies the
    /// subscriber and returns `false`.
    fn seek_cursor(
        &self,
        conn: &mut SubscriberConnection,
        subscription: &Subscribe,
    ) -> io::Result<bool> {
        conn.on_lag = subscription.on_lag;
        conn.max_lag = self.shared.limits.max_lag;
        let oldest_offset = self.view.oldest_offset();
        let next_offset = self.view.next_offset();
        let Some(start_offset) = subscription.from else {
            conn.cursor = next_offset;
            return Ok(true);
        };
        conn.cursor = start_offset;
        // A different epoch, or an offset that the feed has not reached yet, means that the subscriber's position is from before a restart.
        if subscription.epoch.is_some_and(|epoch| epoch != self.shared.epoch)
            || start_offset > next_offset
        {
            self.send_gap(conn, oldest_offset, GapReason::Restarted)?;
            conn.max_lag += next_offset - oldest_offset;
            return Ok(false);
        }
        if start_offset < oldest_offset {
            self.send_gap(conn, oldest_offset, GapReason::Expired)?;
            conn.max_lag += next_offset - oldest_offset;
            return Ok(false);
        }
        conn.cursor = start_offset;
        // Raise the lag limit by the number of events to replay, so that a resuming subscriber is not treated as too slow.
        conn.max_lag += next_offset - conn.cursor;
        Ok(true)
    }

    fn encode_hello(&self, head: u64) -> Result<SharedPacket, CodecError> {
        let shared = &self.shared;
        let encode = || {
            let types = shared.registry.types().map(|info| TypeEntry {
                name: info.name.to_owned(),
                id: info.id,
                version: info.version,
                fingerprint: info.fingerprint,
            });
            let heartbeat_ms = shared.limits.heartbeat.as_millis();
            let hello = Hello {
                node: shared.node.clone(),
                epoch: shared.epoch,
                head,
                oldest: self.view.oldest_offset(),
                heartbeat_ms: u32::try_from(heartbeat_ms).unwrap_or(u32::MAX),
                max_message: u32::try_from(shared.limits.max_message).unwrap_or(u32::MAX),
                dictionary: straightway_codec::compress::EVENTS.number(),
                types: types.collect(),
            };
            let stamp = Stamp { offset: hello.head, time_us: now_ms() * 1000, ..Stamp::default() };
            let mut message = shared.event_encoder.encoder.encode(stamp, &hello)?;
            put_head(&mut message, Opcode::Binary)?;
            Ok(message)
        };
        // Cache the encoded greeting, because it is the same for all subscribers that join before the next event.
        shared.event_encoder.encoder.cached::<Hello>(head, SWEEP_INTERVAL, encode)
    }

    /// Reads messages from a subscriber.
    pub(super) fn read_messages(&mut self, index: usize) {
        let Some(mut conn) = self.conns.get_mut(index).and_then(Option::take) else { return };
        conn.is_rescheduled = false;
        let mut scratch = std::mem::take(&mut self.scratch);
        let mut outcome = Ok(());
        let mut read_count = 0;
        loop {
            if read_count == MAX_CONSECUTIVE_READS {
                self.reschedule(&mut conn);
                break;
            }
            read_count += 1;
            match conn.socket.read(&mut scratch) {
                // Treat EOF during the closing handshake as the peer's close frame, so that the queued frames are still sent.
                Ok(0) if conn.closing.is_some() => {
                    conn.acknowledge_close(None);
                    break;
                }
                Ok(0) => {
                    outcome = Err(io::ErrorKind::UnexpectedEof.into());
                    break;
                }
                // Keep reading and discarding input while closing. Unread data would make the kernel reset the connection, and the peer
                // might then miss the close frame with its reason.
                Ok(_) if conn.closing.is_some_and(|closing| closing.discards_input) => {}
                Ok(read_len) => self.handle_input(&mut conn, &mut scratch[..read_len]),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => {
                    outcome = Err(error);
                    break;
                }
            }
        }
        self.scratch = scratch;
        let outcome = outcome.and_then(|()| self.send_pending(&mut conn));
        self.reinsert_or_remove(index, conn, outcome);
    }

    /// Parses and handles received bytes.
    fn handle_input(&mut self, conn: &mut SubscriberConnection, bytes: &mut [u8]) {
        conn.idle_secs = 0;
        conn.is_ping_sent = false;
        let mut offset = 0;
        while offset < bytes.len() {
            // Move the reader out of `conn` for now. The parsed message borrows from the reader, while `handle_message` needs `conn`
            // mutably.
            let mut reader = conn.reader.take();
            let read_result = reader.read(&mut bytes[offset..]);
            let (consumed, result) = match read_result {
                Ok((consumed, None)) => (consumed, Ok(())),
                Ok((consumed, Some(incoming))) => (consumed, self.handle_message(conn, &incoming)),
                Err(violation) => (bytes.len() - offset, Err(violation)),
            };
            conn.reader = reader;
            offset += consumed;
            if let Err(violation) = result {
                count(&self.shared.counters.violations, 1);
                tracing::debug!(%violation, "a subscriber broke the protocol");
                conn.close_and_ignore_input(violation.code, violation.what);
                return;
            }
        }
    }

    fn handle_message(
        &mut self,
        conn: &mut SubscriberConnection,
        incoming: &Incoming<'_>,
    ) -> Result<(), Violation> {
        if conn.closing.is_some() && !matches!(incoming, Incoming::Close(_)) {
            return Ok(());
        }
        let (code, limit_message) = match incoming {
            Incoming::Pong(_) => return Ok(()),
            Incoming::Close(close_reason) => {
                conn.acknowledge_close(close_reason.map(|(code, _)| code));
                return Ok(());
            }
            Incoming::Ping(_) => (CloseCode::Policy, "too many pings"),
            _ => (CloseCode::TooMany, "too many commands"),
        };
        conn.command_budget =
            conn.command_budget.checked_sub(1).ok_or(Violation { code, what: limit_message })?;
        match incoming {
            Incoming::Ping(payload) => conn.queue(Opcode::Pong, payload),
            Incoming::Text(text) => self.handle_text_command(conn, text),
            Incoming::Binary(bytes) => self.handle_binary_command(conn, bytes),
            Incoming::Pong(_) | Incoming::Close(_) => Ok(()),
        }
        .map_err(|_| Violation { code: CloseCode::Policy, what: "the answers are not read" })
    }

    fn handle_text_command(
        &mut self,
        conn: &mut SubscriberConnection,
        text: &str,
    ) -> io::Result<()> {
        #[derive(serde::Deserialize)]
        #[serde(deny_unknown_fields)]
        struct Command {
            #[serde(default)]
            id: String,
            subscribe: Subscribe,
        }
        match serde_json::from_str::<Command>(text) {
            Ok(command) => self.subscribe(conn, &command.id, &command.subscribe, Encoding::Json),
            Err(error) => {
                let error = format!("not a command: {error}; send {{\"subscribe\": {{...}}}}");
                self.reply(
                    conn,
                    "",
                    Subscribed { error: Some(error), ..Subscribed::default() },
                    Encoding::Json,
                )
            }
        }
    }

    /// Validates and handles an rkyv-encoded command from a subscriber. An invalid command gets a reply in JSON.
    fn handle_binary_command(
        &mut self,
        conn: &mut SubscriberConnection,
        bytes: &[u8],
    ) -> io::Result<()> {
        let shared = self.shared.clone();
        let pool = shared.event_encoder.pool();
        let limit = shared.limits.max_message;
        match Envelope::<Subscribe>::open(bytes, &shared.registry, pool, limit) {
            Ok(envelope) => {
                conn.peer.succeeded(&shared.fallback);
                self.subscribe(conn, &envelope.id, &envelope.payload, conn.peer.encoding())
            }
            Err(error) => {
                conn.peer.failed(&shared.fallback, FallbackReason::InvalidPayload);
                let rejection =
                    Subscribed { error: Some(error.to_string()), ..Subscribed::default() };
                self.reply(conn, "", rejection, Encoding::Json)
            }
        }
    }

    fn subscribe(
        &mut self,
        conn: &mut SubscriberConnection,
        id: &str,
        subscription: &Subscribe,
        encoding: Encoding,
    ) -> io::Result<()> {
        let filter = if conn.seat.watcher.is_some() {
            Err("the filter for requests cannot change; connect with another query".to_owned())
        } else {
            Filter::of(subscription).map_err(|error| error.to_string())
        };
        let filter = match filter {
            Ok(filter) => filter,
            Err(error) => {
                let rejection = Subscribed { error: Some(error), ..Subscribed::default() };
                return self.reply(conn, id, rejection, encoding);
            }
        };
        let filter_index = self.filters.acquire(filter);
        self.filters.release(std::mem::replace(&mut conn.filter_index, filter_index));
        conn.stats_version = 0;
        conn.last_urgent_offset = 0;
        let resumed = if subscription.from.is_none() {
            // The subscriber gave no start offset, so leave its cursor in place. Changing the filter then skips no events.
            conn.on_lag = subscription.on_lag;
            true
        } else {
            conn.early_offsets.clear();
            self.seek_cursor(conn, subscription)?
        };
        let epoch = self.shared.epoch;
        self.reply(
            conn,
            id,
            Subscribed { epoch, from: conn.cursor, resumed, error: None },
            encoding,
        )
    }

    fn reply(
        &self,
        conn: &mut SubscriberConnection,
        id: &str,
        reply: Subscribed,
        encoding: Encoding,
    ) -> io::Result<()> {
        let pool = self.shared.event_encoder.pool();
        let frame = match encoding {
            Encoding::Rkyv => {
                let envelope = Envelope::new(id, reply);
                envelope.encode(pool).map(|message| (Opcode::Binary, message))
            }
            Encoding::Json => {
                let text =
                    serde_json::json!({ "type": "subscribed", "id": id, "subscribed": reply });
                JsonCodec.encode(&text, pool).map(|message| (Opcode::Text, message))
            }
        };
        let (opcode, message) = frame.map_err(io::Error::other)?;
        conn.queue(opcode, &message)
    }
}

/// Limits the send buffer and the TCP retransmission time of a subscriber's socket. By default, the kernel may buffer megabytes for a peer
/// that does not read, and retransmit for 15 minutes to a dead peer.
fn set_socket_limits(stream: &StdTcpStream, limits: &FeedLimits) -> io::Result<()> {
    rustix::net::sockopt::set_socket_send_buffer_size(stream, SEND_BUFFER_BYTES)?;
    // The socket of a subscriber with TLS leads to a relay in this process.
    if rustix::net::getsockname(stream)?.address_family() == rustix::net::AddressFamily::UNIX {
        return Ok(());
    }
    // Disable Nagle's algorithm, which would delay a short reply until the previous one is acknowledged.
    stream.set_nodelay(true)?;
    crate::sys::set_user_timeout(stream, limits.heartbeat.saturating_add(limits.pong_timeout))
}
