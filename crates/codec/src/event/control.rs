//! Messages that control the feed: greeting and subscription.
use rkyv::{Archive, Deserialize, Serialize};

/// The node's first message to a feed subscriber that reads rkyv. It announces the node's name, the position of the event stream, and the
/// message types that the node sends.
#[derive(
    Debug,
    Clone,
    PartialEq,
    Eq,
    Default,
    Archive,
    Serialize,
    Deserialize,
    serde::Serialize,
    serde::Deserialize,
)]
#[serde(default)]
pub struct Hello {
    /// The node's name.
    pub node: String,
    /// Identifies the current run of the event stream. It changes whenever event offsets restart from 0.
    pub epoch: u64,
    /// The stream offset of the next event that the subscriber will receive, unless a [`Gap`](super::Gap) message reports missed events
    /// first.
    pub head: u64,
    /// The stream offset of the oldest event that the node still retains.
    pub oldest: u64,
    /// The idle time in milliseconds after which the node sends a ping.
    pub heartbeat_ms: u32,
    /// Maximum size in bytes of a message that the node accepts.
    pub max_message: u32,
    /// The id of the zstd dictionary that is needed to decompress messages, or 0 if no messages are compressed.
    pub dictionary: u32,
    /// The types that the node may send.
    pub types: Vec<TypeEntry>,
}

/// The description of a message type that one side announces to the other.
#[derive(
    Debug,
    Clone,
    PartialEq,
    Eq,
    Default,
    Archive,
    Serialize,
    Deserialize,
    serde::Serialize,
    serde::Deserialize,
)]
#[serde(default)]
pub struct TypeEntry {
    /// The type's name.
    pub name: String,
    /// The type's id in headers.
    pub id: u32,
    /// The version that the sender writes.
    pub version: u16,
    /// The checksum of the type's layout.
    pub fingerprint: u32,
}

/// A subscriber's request that selects which events it receives, and from which offset. It replaces the previous subscription.
#[derive(
    Debug,
    Clone,
    PartialEq,
    Eq,
    Default,
    Archive,
    Serialize,
    Deserialize,
    serde::Serialize,
    serde::Deserialize,
)]
#[serde(default, deny_unknown_fields)]
pub struct Subscribe {
    /// The names of the event kinds to receive. An empty list selects all kinds.
    pub kinds: Vec<String>,
    /// Selects only events whose key starts with this prefix.
    pub prefix: String,
    /// Selects only events for objects with one of these tags. An empty list selects all objects.
    pub tags: Vec<String>,
    /// The offset at which to resume the stream.
    pub from: Option<u64>,
    /// The stream epoch to which the offset `from` belongs. Offsets restart from 0 in each epoch.
    pub epoch: Option<u64>,
    /// What the node does when the subscriber falls too far behind.
    pub on_lag: OnLag,
}

/// What the node does when a subscriber falls too far behind the event stream.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    Default,
    Archive,
    Serialize,
    Deserialize,
    serde::Serialize,
    serde::Deserialize,
)]
#[rkyv(derive(Debug, Clone, Copy, PartialEq, Eq))]
#[serde(rename_all = "snake_case")]
#[repr(u8)]
pub enum OnLag {
    /// Drops the oldest events, and reports the dropped range to the subscriber in a [`Gap`](super::Gap) message.
    #[default]
    Drop,
    /// The subscriber is disconnected, and may resume.
    Disconnect,
}

/// The answer to [`Subscribe`].
#[derive(
    Debug,
    Clone,
    PartialEq,
    Eq,
    Default,
    Archive,
    Serialize,
    Deserialize,
    serde::Serialize,
    serde::Deserialize,
)]
#[serde(default)]
pub struct Subscribed {
    /// The stream's current epoch, which changes whenever event offsets restart from 0.
    pub epoch: u64,
    /// The offset of the next event.
    pub from: u64,
    /// Whether the stream continues exactly at the requested offset, with no event missing.
    pub resumed: bool,
    /// Why the request was refused, if it was. The old subscription then stays in force.
    pub error: Option<String>,
}
