//! Subscribers on their way from an HTTP connection to the feed's thread.
//!
//! A seat is reserved before the connection is upgraded, and taken together with the socket.
use std::net::TcpStream as StdTcpStream;

use bytes::Bytes;
use straightway_codec::Agreed;
use straightway_codec::event::Subscribe;

use super::filter::Filter;
use super::seats::{FeedPermit, SubscriberSeat};
use super::watchers::RequestWatcher;

/// An upgraded connection with the result of the negotiation.
#[derive(Debug)]
pub struct Subscriber {
    /// The socket.
    pub stream: StdTcpStream,
    /// Bytes that were read beyond the request.
    pub unread: Bytes,
    /// Encoding and compression.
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
    /// The offset of the next event when the seat was reserved. The subscriber gets all events from there on.
    pub(super) since: u64,
    pub(super) seat: SubscriberSeat,
}

/// A seat that was reserved for a subscriber before its connection was upgraded.
#[derive(Debug)]
pub struct Reserved {
    pub(super) filter: Filter,
    pub(super) since: u64,
    pub(super) seat: SubscriberSeat,
}

impl Reserved {
    /// The offset of the first event that the subscriber will get, unless it asks for earlier ones.
    pub(crate) fn since(&self) -> u64 {
        self.since
    }

    /// Sets the permit of the subscriber's token, so that it is disconnected when the token is withdrawn.
    pub(crate) fn set_permit(&mut self, permit: Option<FeedPermit>) {
        self.seat.permit = permit;
    }

    /// Keeps a watcher of requests for as long as the subscriber has its seat.
    pub(crate) fn keep(&mut self, watcher: Option<RequestWatcher>) {
        self.seat.watcher = watcher.map(Box::new);
    }
}
