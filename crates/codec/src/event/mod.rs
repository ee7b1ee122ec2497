//! The events on a node's feed.
//!
//! In JSON, every message has `kind`, `offset`, `key`, `timestamp` (milliseconds) and `node`. In rkyv, offset and time are
//! in the header. A published type never changes. A changed type gets a new version.
mod control;

use rkyv::rancor::{Fallible, Source};
use rkyv::ser::{Allocator, Writer};
use rkyv::string::{ArchivedString, StringResolver};
use rkyv::vec::{ArchivedVec, VecResolver};
use rkyv::with::{ArchiveWith, Map, SerializeWith};
use rkyv::{Archive, Deserialize, Place, Serialize, SerializeUnsized};

use crate::archive::WireType;
use crate::error::CodecError;
use crate::registry::TypeRegistry;

pub use control::{
    ArchivedHello, ArchivedOnLag, ArchivedSubscribe, ArchivedSubscribed, Hello, OnLag, Subscribe,
    Subscribed, TypeEntry,
};

/// The kind of an event.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    Hash,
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
pub enum Kind {
    /// An object was stored, or replaced.
    #[default]
    Stored,
    /// An object was removed on request.
    Removed,
    /// An object was found to have expired.
    Expired,
    /// An object was evicted to free space, or because its data was corrupt.
    Evicted,
    /// A key, a prefix, a tag or everything was purged.
    Purged,
    /// The node's statistics.
    Stats,
    /// A cluster member joined, left or changed.
    Member,
    /// The cluster's leader changed.
    Leader,
    /// The subscriber missed some events.
    Gap,
}

impl Kind {
    /// All kinds, in the order of their numbers.
    pub const ALL: [Self; 9] = [
        Self::Stored,
        Self::Removed,
        Self::Expired,
        Self::Evicted,
        Self::Purged,
        Self::Stats,
        Self::Member,
        Self::Leader,
        Self::Gap,
    ];

    /// The kind's name in JSON.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Stored => "stored",
            Self::Removed => "removed",
            Self::Expired => "expired",
            Self::Evicted => "evicted",
            Self::Purged => "purged",
            Self::Stats => "stats",
            Self::Member => "member",
            Self::Leader => "leader",
            Self::Gap => "gap",
        }
    }

    /// Parses an event kind from its JSON name. Returns `None` for an unknown name.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.name() == name)
    }

    /// The kind's bit in a set of kinds.
    pub const fn bit(self) -> u16 {
        1 << self as u8
    }
}

impl From<ArchivedKind> for Kind {
    fn from(archived: ArchivedKind) -> Self {
        Self::ALL[archived as usize]
    }
}

/// The scope of a purge: the meaning of `key` in a [`Kind::Purged`] event.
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
pub enum PurgeScope {
    /// One key.
    #[default]
    Key,
    /// All keys with this prefix.
    Prefix,
    /// All objects that bear the tag.
    Tag,
    /// All objects. The event's `key` is empty.
    All,
}

/// Aliases for [`PurgeScope`] and its rkyv companion types.
pub use self::{
    ArchivedPurgeScope as ArchivedScope, PurgeScope as Scope, PurgeScopeResolver as ScopeResolver,
};

/// An event about one object, or about a purge of many.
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
pub struct Event {
    /// The kind of event.
    pub kind: Kind,
    /// The object's key; for [`Kind::Purged`], its meaning depends on `scope`.
    pub key: String,
    /// The node's name.
    pub node: String,
    /// Body length in bytes.
    #[serde(skip_serializing_if = "is_zero")]
    pub len: u64,
    /// MIME type.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub content_type: Option<String>,
    /// The object's tags.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub tags: Vec<String>,
    /// Entity tag, quotes included.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub etag: Option<String>,
    /// When the object expires, in milliseconds since the Unix epoch.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires_ms: Option<u64>,
    /// The scope of a purge.
    #[serde(skip_serializing_if = "is_key")]
    pub scope: PurgeScope,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "the signature that serde asks for")]
fn is_zero(n: &u64) -> bool {
    *n == 0
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "the signature that serde asks for")]
fn is_key(scope: &PurgeScope) -> bool {
    *scope == PurgeScope::Key
}

/// A borrowed form of [`Event`], which avoids copying strings. Both serialise to identical archives.
#[derive(Debug, Clone, Copy, Default, Archive, Serialize)]
#[rkyv(as = ArchivedEvent)]
#[rkyv(serialize_bounds(__S: Writer + Allocator, __S::Error: Source))]
pub struct EventRef<'a> {
    /// The kind of event.
    pub kind: Kind,
    /// The object's key, as in [`Event::key`].
    #[rkyv(omit_bounds, with = StrAsString)]
    pub key: &'a str,
    /// The node's name.
    #[rkyv(omit_bounds, with = StrAsString)]
    pub node: &'a str,
    /// Body length in bytes.
    pub len: u64,
    /// MIME type.
    #[rkyv(omit_bounds, with = Map<StrAsString>)]
    pub content_type: Option<&'a str>,
    /// The object's tags.
    #[rkyv(omit_bounds, with = StringSliceAsVec)]
    pub tags: &'a [String],
    /// Entity tag.
    #[rkyv(omit_bounds, with = Map<StrAsString>)]
    pub etag: Option<&'a str>,
    /// When the object expires, in milliseconds since the Unix epoch.
    pub expires_ms: Option<u64>,
    /// The scope of a purge.
    pub scope: PurgeScope,
}

impl Event {
    /// Borrows the event as an [`EventRef`].
    pub fn as_ref(&self) -> EventRef<'_> {
        EventRef {
            kind: self.kind,
            key: &self.key,
            node: &self.node,
            len: self.len,
            content_type: self.content_type.as_deref(),
            tags: &self.tags,
            etag: self.etag.as_deref(),
            expires_ms: self.expires_ms,
            scope: self.scope,
        }
    }
}

impl EventRef<'_> {
    /// Returns an upper bound for the length of the event's archive, in bytes.
    pub fn size_hint(&self) -> usize {
        let texts = [Some(self.key), Some(self.node), self.content_type, self.etag];
        let tags: usize = self.tags.iter().map(|tag| size_of::<ArchivedString>() + tag.len()).sum();
        size_of::<ArchivedEvent>() + texts.into_iter().flatten().map(str::len).sum::<usize>() + tags
    }
}

/// An rkyv wrapper that archives a `&str` in the format of a `String`.
struct StrAsString;

impl ArchiveWith<&str> for StrAsString {
    type Archived = ArchivedString;
    type Resolver = StringResolver;

    fn resolve_with(field: &&str, resolver: StringResolver, out: Place<ArchivedString>) {
        ArchivedString::resolve_from_str(field, resolver, out);
    }
}

impl<S> SerializeWith<&str, S> for StrAsString
where
    S: Fallible<Error: Source> + ?Sized,
    str: SerializeUnsized<S>,
{
    fn serialize_with(field: &&str, serializer: &mut S) -> Result<StringResolver, S::Error> {
        ArchivedString::serialize_from_str(field, serializer)
    }
}

/// An rkyv wrapper that archives a `&[String]` in the format of a `Vec<String>`.
struct StringSliceAsVec;

impl ArchiveWith<&[String]> for StringSliceAsVec {
    type Archived = ArchivedVec<ArchivedString>;
    type Resolver = VecResolver;

    fn resolve_with(field: &&[String], resolver: VecResolver, out: Place<Self::Archived>) {
        ArchivedVec::resolve_from_slice(field, resolver, out);
    }
}

impl<S> SerializeWith<&[String], S> for StringSliceAsVec
where
    S: Fallible<Error: Source> + Writer + Allocator + ?Sized,
{
    fn serialize_with(field: &&[String], serializer: &mut S) -> Result<VecResolver, S::Error> {
        ArchivedVec::serialize_from_slice(field, serializer)
    }
}

macro_rules! numbers {
    ($(#[$meta:meta])* $name:ident { $($(#[$doc:meta])* $field:ident,)* }) => {
        $(#[$meta])*
        #[derive(Debug, Clone, PartialEq, Eq, Default, Archive, Serialize, Deserialize)]
        #[derive(serde::Serialize, serde::Deserialize)]
        #[serde(default)]
        pub struct $name {
            /// The node's name.
            pub node: String,
            $($(#[$doc])* pub $field: u64,)*
        }

        impl $name {
            /// Names and values of all statistics.
            pub fn numbers(&self) -> impl Iterator<Item = (&'static str, u64)> {
                [$((stringify!($field), self.$field),)*].into_iter()
            }

            #[cfg(test)]
            fn counted_up() -> Self {
                let mut n = 0;
                Self { node: "node".into(), $($field: { n += 1; n },)* }
            }
        }
    };
}

numbers! {
    /// A node's statistics at one moment. Totals are since the node started.
    Stats {
        /// Identifies the current run of the event stream. It changes whenever event offsets restart from 0.
        epoch,
        /// Time since the node started, in milliseconds.
        uptime_ms,
        /// Number of objects in the cache now.
        objects,
        /// Bytes that the stored objects take.
        bytes,
        /// Capacity of the cache in bytes.
        capacity,
        /// Lookups that found a live object.
        hits,
        /// Lookups that found no live object.
        misses,
        /// Objects stored since the node started.
        stores,
        /// Objects dropped to make room.
        evictions,
        /// Objects removed by purges.
        purged,
        /// Requests answered.
        requests,
        /// Bytes handed to sockets.
        sent_bytes,
        /// Body bytes received.
        received_bytes,
        /// Body bytes handed to readers.
        bytes_served,
        /// Body bytes copied in user space on their way to a reader.
        bytes_copied,
        /// Bytes served with `writev` from the memory-mapped cache file.
        writev_bytes,
        /// Bytes served by `sendfile`.
        sendfile_bytes,
        /// Bytes served by `pread`.
        pread_bytes,
        /// Reads that had to load their byte range from the disk before serving it.
        cold_reads,
        /// Number of pins currently held. A pin keeps stored bytes from being overwritten while they are read.
        pins_held,
        /// Connections open now.
        connections,
        /// Subscribers of the feed now.
        subscribers,
        /// Median request latency in microseconds.
        latency_p50_us,
        /// 99th percentile of request latency in microseconds.
        latency_p99_us,
        /// Buffer requests served from a pool without allocating.
        pool_hits,
        /// Buffers that had to be allocated.
        pool_misses,
        /// Number of times that stored data failed its checksum.
        checksum_failures,
    }
}

/// A range of events that the subscriber missed.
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
pub struct Gap {
    /// First offset that is missing.
    pub from: u64,
    /// The first offset after the gap.
    pub to: u64,
    /// Why the events are missing.
    pub reason: GapReason,
}

/// Why events are missing.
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
pub enum GapReason {
    /// The subscriber fell too far behind.
    #[default]
    Lagging,
    /// The requested events are older than the oldest event that the node retains.
    Expired,
    /// The node was restarted: offsets count from the start again.
    Restarted,
}

macro_rules! wire_types {
    ($($type:ident = $name:literal $version:literal, $example:expr;)*) => {
        $(impl WireType for $type {
            const NAME: &'static str = $name;
            const VERSION: u16 = $version;

            fn example() -> Self {
                $example
            }
        })*

        /// Builds the registry of the feed's types.
        ///
        /// # Errors
        /// [`CodecError::Registration`], if two of them had the same id.
        pub fn registry() -> Result<TypeRegistry, CodecError> {
            let mut builder = TypeRegistry::builder();
            $(builder.register_type::<$type>()?;)*
            Ok(builder.build())
        }
    };
}

wire_types! {
    Event = "straightway.event" 1, Event {
        kind: Kind::Purged,
        key: "a key of some length".into(),
        node: "a node of some length".into(),
        len: 1,
        content_type: Some("application/octet-stream".into()),
        tags: vec!["a tag of some length".into()],
        etag: Some("\"0123456789abcdef\"".into()),
        expires_ms: Some(2),
        scope: PurgeScope::All,
    };
    Stats = "straightway.stats" 1, Stats {
        node: "a node of some length".into(),
        uptime_ms: 1,
        objects: 2,
        checksum_failures: 3,
        ..Stats::default()
    };
    Gap = "straightway.gap" 1, Gap { from: 1, to: 2, reason: GapReason::Restarted };
    Hello = "straightway.hello" 1, Hello {
        node: "a node of some length".into(),
        epoch: 1,
        head: 2,
        oldest: 3,
        heartbeat_ms: 4,
        max_message: 5,
        dictionary: 6,
        types: vec![TypeEntry { name: "n".into(), id: 7, version: 8, fingerprint: 9 }],
    };
    Subscribe = "straightway.subscribe" 1, Subscribe {
        kinds: vec!["stored".into()],
        prefix: "a prefix of some length".into(),
        tags: vec!["tag".into()],
        from: Some(1),
        epoch: Some(2),
        on_lag: OnLag::Disconnect,
    };
    Subscribed = "straightway.subscribed" 1, Subscribed {
        epoch: 1,
        from: 2,
        resumed: true,
        error: Some("an error of some length".into()),
    };
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Codec, RkyvCodec, fingerprint};
    use straightway_buffer::{BufferPool, PoolConfig};

    #[test]
    fn the_borrowed_form_has_the_same_bytes() {
        let pool = BufferPool::new(PoolConfig::tiered()).expect("a pool");
        for event in [Event::default(), Event::example()] {
            let owned = RkyvCodec.encode(&event, &pool).expect("encoded");
            let mut borrowed = pool.acquire(1024).expect("a buffer");
            RkyvCodec.encode_any(&event.as_ref(), &mut borrowed).expect("encoded");
            assert_eq!(owned[..], borrowed[..]);
            assert!(event.as_ref().size_hint() >= owned.len());
        }
    }

    /// A published version never changes. If this fails, make a new version and a conversion, and add a line.
    #[test]
    fn fingerprints_are_frozen() {
        let found = [
            fingerprint::<Event>(),
            fingerprint::<Stats>(),
            fingerprint::<Gap>(),
            fingerprint::<Hello>(),
            fingerprint::<Subscribe>(),
            fingerprint::<Subscribed>(),
        ];
        assert_eq!(found, FINGERPRINTS, "{found:#010x?}");
    }

    const FINGERPRINTS: [u32; 6] =
        [0x5cea_c6ab, 0x9276_1db7, 0x89a3_d520, 0xc216_474f, 0xc2be_2c92, 0x5266_8c0f];

    #[test]
    fn kinds_have_one_name_and_one_bit_each() {
        for (n, kind) in Kind::ALL.into_iter().enumerate() {
            assert_eq!((kind as usize, Kind::from_name(kind.name())), (n, Some(kind)));
            assert_eq!(serde_json::to_string(&kind).expect("text"), format!("\"{}\"", kind.name()));
        }
        assert_eq!(Kind::from_name("stolen"), None);
    }

    #[test]
    fn statistics_come_back_from_both_encodings() {
        let pool = BufferPool::new(PoolConfig::tiered()).expect("a pool");
        let stats = Stats::counted_up();
        let archive = RkyvCodec.encode(&stats, &pool).expect("encoded");
        assert_eq!(Codec::<Stats>::decode(&RkyvCodec, &archive).expect("sound"), stats);
        let text = serde_json::to_string(&stats).expect("text");
        assert_eq!(serde_json::from_str::<Stats>(&text).expect("sound"), stats);
        assert_eq!(stats.numbers().count() as u64, stats.checksum_failures);
    }
}
