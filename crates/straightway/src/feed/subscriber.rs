//! Hands new subscribers over from an HTTP connection to the feed's thread.
//!
//! Capacity for a subscriber is reserved before the WebSocket upgrade, and the reservation is handed over together with the socket.
use std::net::TcpStream as StdTcpStream;

use bytes::Bytes;
use straightway_codec::Agreed;
use straightway_codec::event::Subscribe;

use super::filter::Filter;
use super::seats::{SubscriberPermit, TokenValidity};
use super::watchers::RequestWatcher;

/// A connection that was upgraded to a WebSocket, with its negotiated options.
#[derive(Debug)]
pub struct Subscriber {
    /// The subscriber's TCP socket.
    pub stream: StdTcpStream,
    /// Bytes already read from the socket after the end of the upgrade request.
    pub unread: Bytes,
    /// The negotiated encoding and compression.
    pub agreed: Agreed,
    /// Whether permessage-deflate was negotiated.
    pub deflate: bool,
    /// The requested events.
    pub wanted: Subscribe,
}

#[derive(Debug)]
pub(super) struct JoiningSubscriber {
    pub(super) subscriber: Subscriber,
    pub(super) filter: Filter,
    /// The offset of the first event published after the subscriber was admitted. Delivery starts there, unless the subscriber requests
    /// another offset.
    pub(super) start_offset: u64,
    pub(super) seat: SubscriberPermit,
}

/// Capacity reserved for one subscriber before its connection is upgraded to a WebSocket.
#[derive(Debug)]
pub struct Reserved {
    pub(super) filter: Filter,
    pub(super) start_offset: u64,
    pub(super) seat: SubscriberPermit,
}

impl Reserved {
    /// The offset of the first event that the subscriber will get, unless it asks for earlier ones.
    pub(crate) fn start_offset(&self) -> u64 {
        self.start_offset
    }

    /// Ties the subscriber to its token, so that the subscriber is disconnected when the token is revoked.
    pub(crate) fn set_token_validity(&mut self, permit: Option<TokenValidity>) {
        self.seat.permit = permit;
    }

    /// Holds the guard `watcher` until the subscriber disconnects. While the guard exists, the node publishes the HTTP requests that match
    /// the subscriber's filter.
    pub(crate) fn set_watcher(&mut self, watcher: Option<RequestWatcher>) {
        self.seat.watcher = watcher.map(Box::new);
    }
}
