//! A value with its metadata: [`Envelope`]. The header holds most of the metadata. Id, source, destination and content type
//! follow in an extension.
use rkyv::ser::allocator::Arena;
use straightway_buffer::{BufferPool, PooledBuffer, Reason};

use crate::archive::{Archived, WireType, deserialize_archived, write_archive};
use crate::codec::Codec;
use crate::encoding::{ArchivedEncoding, Compression, Encoding};
use crate::error::CodecError;
use crate::extension::{
    ArchivedExtension, ExtensionRef, FIXED_BYTES, Terms, set_extension_len, split_extension,
    write_extension,
};
use crate::header::{Flags, Header, Priority};
use crate::json::{JsonCodec, write_json};
use crate::name::type_id;
use crate::output::{FIRST_BUFFER_BYTES, MAX_MESSAGE_BYTES, to_buffer};
use crate::packing::{pack, unpack};
use crate::registry::TypeRegistry;
use crate::sink::Sink;

/// The metadata of a message.
#[derive(Debug, Clone, PartialEq, Eq, Default, serde::Serialize, serde::Deserialize)]
#[serde(default)]
pub struct MessageMetadata {
    /// The encoding of the payload.
    pub content_type: Encoding,
    /// The compression to apply to the payload. It is skipped if the payload would not shrink.
    pub compression: Option<Compression>,
    /// The message's priority. Higher values are more urgent.
    pub priority: Priority,
    /// Lifetime in seconds.
    pub ttl: Option<u64>,
    /// The sender.
    pub source: Option<String>,
    /// The receiver.
    pub destination: Option<String>,
}

/// A value to send, with its metadata.
///
/// [`compat::ZeroCopyMessage`](crate::compat::ZeroCopyMessage) is a similar type for any rkyv payload.
/// Its documentation lists the differences.
///
/// ```
/// use straightway_codec::event::Gap;
/// use straightway_codec::Envelope;
///
/// let envelope = Envelope::new("42", Gap::default()).with_priority(3).with_ttl(60);
/// assert_eq!((envelope.version, envelope.metadata.ttl), (1, Some(60)));
/// ```
#[doc(alias = "ZeroCopyMessage")]
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Envelope<T> {
    /// The message's ID, which replies can refer to.
    pub id: String,
    /// When the envelope was created, in milliseconds since the Unix epoch.
    pub timestamp: u64,
    /// The value that the message carries.
    pub payload: T,
    /// The message's metadata.
    #[serde(default)]
    pub metadata: MessageMetadata,
    /// The version of the value's type.
    pub version: u32,
}

/// A zero-copy view of a received [`Envelope`].
pub struct Received<'a, T: WireType> {
    /// The message's header.
    pub header: Header,
    /// The envelope's ID, or an empty string if the message has no envelope.
    pub id: &'a str,
    /// The sender.
    pub source: Option<&'a str>,
    /// The receiver.
    pub destination: Option<&'a str>,
    /// The archived value, borrowed from the received bytes.
    pub payload: &'a Archived<T>,
}

impl<T: WireType> Envelope<T> {
    /// Creates an envelope with the current time, the version of the value's type, and no metadata.
    pub fn new(id: impl Into<String>, payload: T) -> Self {
        let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
        let timestamp = now.map_or(0, |now| u64::try_from(now.as_millis()).unwrap_or(u64::MAX));
        let metadata = MessageMetadata::default();
        Self { id: id.into(), timestamp, payload, metadata, version: u32::from(T::VERSION) }
    }
}

impl<T> Envelope<T> {
    /// Replaces the metadata.
    #[must_use]
    pub fn with_metadata(mut self, metadata: MessageMetadata) -> Self {
        self.metadata = metadata;
        self
    }

    /// Sets the priority. Higher values go first.
    #[must_use]
    pub fn with_priority(mut self, priority: Priority) -> Self {
        self.metadata.priority = priority;
        self
    }

    /// Sets the lifetime in seconds.
    #[must_use]
    pub fn with_ttl(mut self, seconds: u64) -> Self {
        self.metadata.ttl = Some(seconds);
        self
    }
}

impl<T: WireType> Envelope<T> {
    /// Encodes the whole message: header, extension and payload, encoded and compressed as the metadata say.
    pub fn encode(&self, pool: &BufferPool) -> Result<PooledBuffer, CodecError> {
        if self.metadata.compression.is_none() {
            return self.encode_with(pool, 0, |sink, arena| self.write_payload(sink, arena));
        }
        let plain =
            to_buffer(pool, FIRST_BUFFER_BYTES, 0, |sink, arena| self.write_payload(sink, arena))?;
        // Reserve space for the uncompressed payload, so that the payload fits whether or not compression shrinks it.
        let mut message = self.encode_with(pool, plain.len(), |_, _| Ok(()))?;
        let is_packed = pack(&plain, &mut message)?;
        let unwritten = if is_packed { &[] } else { &plain[..] };
        if message.len() + unwritten.len() > MAX_MESSAGE_BYTES {
            return Err(CodecError::TooLarge { limit: MAX_MESSAGE_BYTES });
        }
        message.fill_from(unwritten, Reason::Gather);
        if is_packed {
            Header::set_flags(&mut message, Flags::ZSTD);
        }
        Ok(message)
    }

    fn write_payload(&self, sink: &mut Sink<'_>, arena: &mut Arena) -> Result<(), CodecError> {
        match self.metadata.content_type {
            Encoding::Rkyv => write_archive(&self.payload, sink, arena),
            Encoding::Json => write_json(&self.payload, sink),
        }
    }

    /// Writes the header and its extension (id, source, destination), then calls `write_rest` for the payload. The initial buffer reserves
    /// `spare_bytes` for the payload.
    fn encode_with(
        &self,
        pool: &BufferPool,
        spare_bytes: usize,
        write_rest: impl FnOnce(&mut Sink<'_>, &mut Arena) -> Result<(), CodecError>,
    ) -> Result<PooledBuffer, CodecError> {
        let Self { timestamp, metadata, version, .. } = self;
        // In the header, 0 means that the message never expires, so a TTL of zero is sent as 1 ms.
        let ttl_ms = metadata.ttl.map_or(0, |seconds| seconds.saturating_mul(1000).max(1));
        let in_header = u32::try_from(ttl_ms).is_ok() && *version == u32::from(T::VERSION);
        let terms = (!in_header).then(|| (metadata.ttl.unwrap_or_default(), *version));
        let flags = if in_header { Flags::EXTENDED } else { Flags::EXTENDED.with(Flags::TERMS) };
        let header = Header {
            flags,
            type_id: type_id(T::NAME),
            version: T::VERSION,
            priority: metadata.priority,
            ttl_ms: u32::try_from(ttl_ms).unwrap_or(u32::MAX),
            offset: 0,
            time_us: timestamp.saturating_mul(1000),
        };
        let extension = ExtensionRef {
            id: &self.id,
            source: metadata.source.as_deref(),
            destination: metadata.destination.as_deref(),
            encoding: metadata.content_type,
        };
        let texts = [Some(extension.id), extension.source, extension.destination];
        let text_bytes: usize = texts.into_iter().flatten().map(str::len).sum();
        let hint = FIRST_BUFFER_BYTES.max(FIXED_BYTES + text_bytes + spare_bytes);
        let mut extension_len = 0;
        let mut message = to_buffer(pool, hint, 0, |sink, arena| {
            sink.append(&header.encode());
            extension_len = write_extension(&extension, terms, sink, arena)?;
            write_rest(sink, arena)
        })?;
        set_extension_len(&mut message, extension_len)?;
        Ok(message)
    }

    /// Validates `message` and returns a zero-copy view of it. Also accepts a message sent without an envelope. `registry` checks the type
    /// and version.
    ///
    /// # Errors
    /// Those of [`Header::parse`] and [`TypeRegistry::check`], [`CodecError::WrongType`], and [`CodecError::NotInPlace`] for
    /// messages that only [`Self::open`] can read.
    pub fn read<'a>(
        message: &'a [u8],
        registry: &TypeRegistry,
    ) -> Result<Received<'a, T>, CodecError> {
        let (header, rest) = Header::parse(message)?;
        let (extension, payload) = split_extension(&header, rest)?;
        if header.flags.has(Flags::ZSTD) {
            return Err(CodecError::NotInPlace { what: "compressed" });
        }
        if encoding_of(extension) == Encoding::Json {
            return Err(CodecError::NotInPlace { what: "JSON" });
        }
        let payload = registry.view::<T>(&header, payload)?;
        let id = extension.map_or("", |extension| extension.id.as_str());
        let text = |pick: fn(&ArchivedExtension) -> Option<&rkyv::string::ArchivedString>| {
            extension.and_then(pick).map(rkyv::string::ArchivedString::as_str)
        };
        Ok(Received {
            header,
            id,
            source: text(|extension| extension.source.as_ref()),
            destination: text(|extension| extension.destination.as_ref()),
            payload,
        })
    }

    /// Decodes `message` into an owned envelope, whether it is rkyv or JSON, compressed or not. A compressed payload is decompressed into a
    /// buffer from `pool`, and may expand to at most `limit` bytes.
    ///
    /// # Errors
    /// As [`Self::read`]; [`CodecError::Compression`], [`CodecError::Json`], [`CodecError::TooLarge`].
    pub fn open(
        message: &[u8],
        registry: &TypeRegistry,
        pool: &BufferPool,
        limit: usize,
    ) -> Result<Self, CodecError> {
        match Self::read(message, registry) {
            Err(CodecError::NotInPlace { .. }) => {}
            read => return Ok(read?.to_envelope()?.with_terms(Terms::read(message)?)),
        }
        let (header, rest) = Header::parse(message)?;
        let (extension, packed) = split_extension(&header, rest)?;
        let plain =
            header.flags.has(Flags::ZSTD).then(|| unpack(packed, pool, limit)).transpose()?;
        let payload = plain.as_deref().unwrap_or(packed);
        let content_type = encoding_of(extension);
        let compression = header.flags.has(Flags::ZSTD).then_some(Compression::Zstd);
        let value = match content_type {
            Encoding::Rkyv => deserialize_archived::<T>(registry.view::<T>(&header, payload)?)?,
            Encoding::Json => {
                let info = registry.version_of(header.type_id, header.version)?;
                if info.name != T::NAME {
                    return Err(CodecError::WrongType { found: info.name, wanted: T::NAME });
                }
                JsonCodec.decode(payload)?
            }
        };
        let text = |text: &rkyv::string::ArchivedString| text.as_str().to_owned();
        let id = extension.map_or_default(|extension| text(&extension.id));
        let source = extension.and_then(|extension| extension.source.as_ref()).map(text);
        let destination = extension.and_then(|extension| extension.destination.as_ref()).map(text);
        let metadata = MessageMetadata {
            content_type,
            compression,
            source,
            destination,
            ..header_metadata(&header)
        };
        let envelope = Self {
            id,
            timestamp: header.time_us / 1000,
            payload: value,
            metadata,
            version: u32::from(header.version),
        };
        Ok(envelope.with_terms(Terms::read(message)?))
    }

    fn with_terms(mut self, terms: Terms) -> Self {
        self.metadata.ttl = terms.ttl;
        self.version = terms.version;
        self
    }
}

/// Builds a message's metadata from the priority and TTL in `header`. The other fields get their defaults.
fn header_metadata(header: &Header) -> MessageMetadata {
    let ttl = (header.ttl_ms != 0).then(|| u64::from(header.ttl_ms / 1000));
    MessageMetadata { priority: header.priority, ttl, ..MessageMetadata::default() }
}

fn encoding_of(extension: Option<&ArchivedExtension>) -> Encoding {
    match extension.map(|extension| &extension.encoding) {
        Some(ArchivedEncoding::Json) => Encoding::Json,
        Some(ArchivedEncoding::Rkyv) | None => Encoding::Rkyv,
    }
}

impl<T: WireType> Received<'_, T> {
    /// Copies the message into an owned [`Envelope`]. The TTL and version come from the header, so the TTL is capped at 49 days and the
    /// version is the payload type's. Use [`Envelope::open`] or [`Terms::read`] for the sender's exact values.
    pub fn to_envelope(&self) -> Result<Envelope<T>, CodecError> {
        Ok(Envelope {
            id: self.id.to_owned(),
            timestamp: self.header.time_us / 1000,
            payload: deserialize_archived::<T>(self.payload)?,
            metadata: MessageMetadata {
                source: self.source.map(str::to_owned),
                destination: self.destination.map(str::to_owned),
                ..header_metadata(&self.header)
            },
            version: u32::from(self.header.version),
        })
    }
}
