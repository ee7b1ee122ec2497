//! The part of an [`Envelope`](crate::Envelope) that does not fit into the header. It is between header and payload:
//!
//! ```text
//!  0  length u32, of all that follows here
//!  4  lifetime in seconds u64   12  version u32                  only with Flags::TERMS
//!     rkyv archive of id, source, destination and encoding, its root at the end
//! ```
//! An exact TTL and version, flagged by [`Flags::TERMS`], may precede the extension's archive. Readers that do not know this flag can still
//! read the archive, because rkyv puts the root at the end. They take TTL and version from the header, which caps the TTL at 49 days.
use rkyv::ser::allocator::Arena;
use rkyv::with::{AsString, Map};
use rkyv::{Archive, Deserialize, Serialize};

use crate::archive::{WireType, view, write_archive};
use crate::encoding::Encoding;
use crate::error::CodecError;
use crate::header::{Flags, HEADER_BYTES, Header};
use crate::output::MAX_MESSAGE_BYTES;
use crate::sink::Sink;

const TERMS_BYTES: usize = 12;
/// Maximum length in bytes of a header plus its extension, excluding the id, source and destination strings.
pub(crate) const FIXED_BYTES: usize =
    HEADER_BYTES + 4 + TERMS_BYTES + size_of::<ArchivedExtension>();

/// The envelope fields that do not fit into the fixed-size message header.
#[derive(Debug, Default, Archive, Serialize, Deserialize, serde::Serialize, serde::Deserialize)]
pub(crate) struct Extension {
    pub(crate) id: String,
    pub(crate) source: Option<String>,
    pub(crate) destination: Option<String>,
    pub(crate) encoding: Encoding,
}

/// A borrowed form of [`Extension`]. Both serialise to identical archives.
#[derive(Archive, Serialize)]
pub(crate) struct ExtensionRef<'a> {
    #[rkyv(with = AsString)]
    pub(crate) id: &'a str,
    #[rkyv(with = Map<AsString>)]
    pub(crate) source: Option<&'a str>,
    #[rkyv(with = Map<AsString>)]
    pub(crate) destination: Option<&'a str>,
    pub(crate) encoding: Encoding,
}

impl WireType for Extension {
    const NAME: &'static str = "straightway.extension";
    const VERSION: u16 = 1;

    fn example() -> Self {
        Self::default()
    }
}

/// A message's exact TTL and version, as set by its sender. The fixed-size [`Header`] cannot always represent them. Its TTL is capped at 49
/// days, and its version is always that of the payload type.
///
/// ```
/// use straightway_buffer::{BufferPool, PoolConfig};
/// use straightway_codec::event::Gap;
/// use straightway_codec::{Envelope, Terms};
///
/// let year = 365 * 24 * 3600;
/// let message = Envelope::new("42", Gap::default()).with_ttl(year);
/// let bytes = message.encode(&BufferPool::new(PoolConfig::tiered())?)?;
/// assert_eq!(Terms::read(&bytes)?.ttl, Some(year));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Terms {
    /// Lifetime in seconds.
    pub ttl: Option<u64>,
    /// The version that the sender set on the message's `Envelope`. For a message without an `Envelope`, this is the version of the payload
    /// type.
    pub version: u32,
    /// When the lifetime ends, in milliseconds since the Unix epoch.
    pub expires_ms: Option<u64>,
}

impl Terms {
    /// Reads the TTL and version of an encoded message. The message need not have been wrapped in an `Envelope`.
    ///
    /// # Errors
    /// Those of [`Header::parse`], and [`CodecError::Truncated`].
    pub fn read(message: &[u8]) -> Result<Self, CodecError> {
        let (header, rest) = Header::parse(message)?;
        let ttl = (header.ttl_ms != 0).then(|| u64::from(header.ttl_ms / 1000));
        let version = u32::from(header.version);
        let from_header = Self { ttl, version, expires_ms: header.expires_ms() };
        if !header.flags.has(Flags::EXTENDED.with(Flags::TERMS)) {
            return Ok(from_header);
        }
        let (extension, _) = split(rest)?;
        let (terms, _) = extension.split_first_chunk::<TERMS_BYTES>().ok_or_else(|| {
            let start = HEADER_BYTES + 4;
            CodecError::Truncated { needed: start + TERMS_BYTES, found: start + extension.len() }
        })?;
        let [ttl @ .., a, b, c, d] = *terms;
        let ttl = from_header.ttl.map(|_| u64::from_le_bytes(ttl));
        let ends = |ttl: u64| (header.time_us / 1000).saturating_add(ttl.saturating_mul(1000));
        let version = u32::from_le_bytes([a, b, c, d]);
        Ok(Self { ttl, version, expires_ms: ttl.map(ends) })
    }
}

/// Writes the header extension with a placeholder length, and returns the actual length to pass to [`set_extension_len`]. `terms` is `(TTL
/// in seconds, version)`, and is needed only if the fixed header cannot represent those values.
pub(crate) fn write_extension(
    extension: &ExtensionRef<'_>,
    terms: Option<(u64, u32)>,
    sink: &mut Sink<'_>,
    arena: &mut Arena,
) -> Result<usize, CodecError> {
    sink.append(&[0; 4]);
    let start = sink.len();
    if let Some((ttl, version)) = terms {
        sink.append(&ttl.to_le_bytes());
        sink.append(&version.to_le_bytes());
    }
    write_archive(extension, sink, arena)?;
    Ok(sink.len() - start)
}

/// Fills in the length of the extension that follows the header of a message.
pub(crate) fn set_extension_len(message: &mut [u8], len: usize) -> Result<(), CodecError> {
    let len = u32::try_from(len).map_err(|_| CodecError::TooLarge { limit: MAX_MESSAGE_BYTES })?;
    message[HEADER_BYTES..][..4].copy_from_slice(&len.to_le_bytes());
    Ok(())
}

/// Splits the bytes after a header into the extension, if there is one, and the payload.
pub(crate) fn split_extension<'a>(
    header: &Header,
    rest: &'a [u8],
) -> Result<(Option<&'a ArchivedExtension>, &'a [u8]), CodecError> {
    if !header.flags.has(Flags::EXTENDED) {
        return Ok((None, rest));
    }
    let (extension, payload) = split(rest)?;
    Ok((Some(view::<Extension>(extension)?), payload))
}

/// Splits the bytes after the header into `(extension, payload)`, dropping the extension's length prefix.
fn split(rest: &[u8]) -> Result<(&[u8], &[u8]), CodecError> {
    let truncated = |needed| CodecError::Truncated { needed, found: HEADER_BYTES + rest.len() };
    let (len, rest) = rest.split_first_chunk::<4>().ok_or_else(|| truncated(HEADER_BYTES + 4))?;
    let len = usize::try_from(u32::from_le_bytes(*len)).unwrap_or(usize::MAX);
    rest.split_at_checked(len).ok_or_else(|| truncated((HEADER_BYTES + 4).saturating_add(len)))
}
