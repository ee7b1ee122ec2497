//! A value with its metadata, as one archive.
use std::cmp::Reverse;
use std::time::{SystemTime, UNIX_EPOCH};

use rkyv::{Archive, Deserialize, Serialize};

use crate::encoding::Encoding;

/// A value with its metadata. Encode it with an [`RkyvCodec`](super::RkyvCodec), like any other value.
///
/// [`Envelope`](crate::Envelope) has the same fields and builders, but a different wire format, so neither type can read the other's
/// messages:
///
/// | | `ZeroCopyMessage` | `Envelope` |
/// |---|---|---|
/// | payload | any [`Archivable`](super::Archivable) type | a [`WireType`](crate::WireType) |
/// | bytes | one archive | a header that names type and version, then the payload |
/// | `timestamp` | seconds | milliseconds |
/// | content type and compression | texts that are only passed on | choose how the payload is written |
#[doc(alias = "Envelope")]
#[derive(
    Debug,
    Clone,
    PartialEq,
    Eq,
    Archive,
    Serialize,
    Deserialize,
    serde::Serialize,
    serde::Deserialize,
)]
pub struct ZeroCopyMessage<T> {
    /// The message's ID, which replies can refer to.
    pub id: String,
    /// When the message was created, in seconds since the Unix epoch.
    pub timestamp: u64,
    /// The value that the message carries.
    pub payload: T,
    /// The message's metadata.
    pub metadata: MessageMetadata,
    /// The version of the value's type.
    pub version: u32,
}

/// The metadata of a [`ZeroCopyMessage`].
#[derive(
    Debug,
    Clone,
    PartialEq,
    Eq,
    Archive,
    Serialize,
    Deserialize,
    serde::Serialize,
    serde::Deserialize,
)]
pub struct MessageMetadata {
    /// The media type; `application/rkyv` by default.
    pub content_type: String,
    /// The name of a compression that the sender has applied to the payload.
    pub compression: Option<String>,
    /// The message's priority. Higher values are more urgent.
    pub priority: u8,
    /// Lifetime in seconds.
    pub ttl: Option<u64>,
    /// The sender.
    pub source: Option<String>,
    /// The receiver.
    pub destination: Option<String>,
}

impl Default for MessageMetadata {
    fn default() -> Self {
        Self {
            content_type: Encoding::Rkyv.content_type().to_owned(),
            compression: None,
            priority: 0,
            ttl: None,
            source: None,
            destination: None,
        }
    }
}

impl<T> ZeroCopyMessage<T> {
    /// Creates a message of version 1, with the current time and the default metadata.
    pub fn new(id: String, payload: T) -> Self {
        let timestamp = unix_seconds();
        Self { id, timestamp, payload, metadata: MessageMetadata::default(), version: 1 }
    }

    /// Replaces the metadata.
    #[must_use]
    pub fn with_metadata(self, metadata: MessageMetadata) -> Self {
        Self { metadata, ..self }
    }

    /// Sets the priority. Higher values go first in [`Self::in_delivery_order`].
    #[must_use]
    pub fn with_priority(mut self, priority: u8) -> Self {
        self.metadata.priority = priority;
        self
    }

    /// Sets the lifetime in seconds, after which [`Self::in_delivery_order`] drops the message.
    #[must_use]
    pub fn with_ttl(mut self, ttl: u64) -> Self {
        self.metadata.ttl = Some(ttl);
        self
    }

    /// Whether the lifetime is over by this machine's clock. A lifetime above zero ends up to a second late, because `timestamp` is
    /// rounded down. The codecs do not check this, so that stored messages stay readable.
    pub fn is_expired(&self) -> bool {
        self.is_expired_at(unix_seconds())
    }

    /// Orders pending messages for sending or handling, highest priority first. Messages of equal priority stay in their order. A message
    /// is dropped if it [has expired](Self::is_expired) when its turn comes.
    pub fn in_delivery_order(mut messages: Vec<Self>) -> impl Iterator<Item = Self> {
        messages.sort_by_key(|message| Reverse(message.metadata.priority));
        messages.into_iter().filter(|message| !message.is_expired())
    }

    fn is_expired_at(&self, now: u64) -> bool {
        self.metadata.ttl.is_some_and(|ttl| ttl == 0 || now.saturating_sub(self.timestamp) > ttl)
    }
}

fn unix_seconds() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |now| now.as_secs())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lifetime_never_ends_early() {
        let message = ZeroCopyMessage { timestamp: 100, ..ZeroCopyMessage::new(String::new(), ()) };
        assert!(!message.is_expired_at(u64::MAX));
        for (ttl, now, is_expired) in [
            (1, 0, false),
            (1, 101, false),
            (1, 102, true),
            (0, 100, true),
            (u64::MAX, u64::MAX, false),
        ] {
            assert_eq!(message.clone().with_ttl(ttl).is_expired_at(now), is_expired, "{ttl} {now}");
        }
    }
}
