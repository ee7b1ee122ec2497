//! The label in front of an archive, which names its type and says whether it is compressed.
//!
//! An archive does not say what type it has. So a label may precede it, which rkyv ignores because the root is at the end:
//!
//! ```text
//!  0  "SWtype"   6 zero u16   8 id of name and version u32   12 length of label and archive u32      16 archive
//! ```
//! Integers are little-endian. The label includes the message's length, so that an unlabelled archive is not taken for a labelled one just
//! because it starts with an embedded, labelled message.
//!
//! If the bits of the id are inverted, a zstd frame with the archive follows, made with the dictionary `events-1.zdict`. A reader that
//! knows no compression refuses such a message as one of another type, whereas it would take another magic number for the start of an
//! unlabelled archive.
use std::sync::LazyLock;

use straightway_buffer::{LargeBufferPool, PoolConfig};

use super::archive::ALIGNMENT;
use super::error::{CodecError, ValidationError};
use crate::name::type_id;
use crate::output::MAX_MESSAGE_BYTES;
use crate::packing::{pack, unpack};

const MAGIC: [u8; 8] = *b"SWtype\0\0";

/// Buffers for the output of zstd.
static BUFFERS: LazyLock<LargeBufferPool> =
    LazyLock::new(|| LargeBufferPool::new(PoolConfig::default()));

/// The label of one version of a type.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct TypeLabel(u32);

impl TypeLabel {
    pub(super) fn new(name: &str, version: u32) -> Self {
        // Multiplying by an odd number is a bijection on `u32`, so two versions of one name never get the same id.
        Self(type_id(name) ^ version.wrapping_mul(0x9e37_79b9))
    }

    /// Overwrites the first [`ALIGNMENT`] bytes of `message` with the label.
    #[inline]
    pub(super) fn write(self, message: &mut [u8]) {
        let len = u32::try_from(message.len()).unwrap_or(u32::MAX);
        message[..8].copy_from_slice(&MAGIC);
        message[8..12].copy_from_slice(&self.0.to_le_bytes());
        message[12..ALIGNMENT].copy_from_slice(&len.to_le_bytes());
    }

    /// Compresses a labelled message in place, unless it would not shrink or a reader would refuse to expand it.
    pub(super) fn compress(self, message: &mut Vec<u8>) -> Result<(), CodecError> {
        let archive = &message[ALIGNMENT..];
        if archive.len() > MAX_MESSAGE_BYTES {
            return Ok(());
        }
        let mut packed = BUFFERS.acquire(archive.len()).map_err(CodecError::serialization)?;
        if pack(archive, &mut packed).map_err(CodecError::serialization)? {
            message.truncate(ALIGNMENT);
            message.extend_from_slice(&packed);
            Self(!self.0).write(message);
        }
        Ok(())
    }

    /// Calls `read` with the uncompressed archive of `message`, which must have this label or none.
    pub(super) fn open<R>(
        self,
        message: &[u8],
        read: impl FnOnce(&[u8]) -> R,
    ) -> Result<R, CodecError> {
        match id_of(message) {
            Some(id) if id == !self.0 => unpack(&message[ALIGNMENT..], &BUFFERS, MAX_MESSAGE_BYTES)
                .map(|archive| read(&archive))
                .map_err(CodecError::deserialization),
            Some(id) if id != self.0 => {
                Err(CodecError::deserialization(ValidationError::InvalidData))
            }
            _ => Ok(read(message)),
        }
    }
}

/// Returns the id in the label of `message`, or `None` if it has no label.
fn id_of(message: &[u8]) -> Option<u32> {
    let (id, rest) = message.strip_prefix(&MAGIC)?.split_first_chunk()?;
    let len = u32::try_from(message.len()).unwrap_or(u32::MAX);
    rest.starts_with(&len.to_le_bytes()).then_some(u32::from_le_bytes(*id))
}
