//! zstd compression with a pre-shared dictionary, so that a message can be compressed once for all its receivers.
//!
//! A single event is too short to compress well on its own: deflate without context shrinks 424 bytes of JSON to 403. With a
//! dictionary trained on events, an archive shrinks to two fifths, and the result is the same for every subscriber.
use std::sync::LazyLock;

use parking_lot::Mutex;
use straightway_buffer::PooledBuffer;
use zstd::bulk::{Compressor, Decompressor};

use crate::error::CodecError;

/// The bundled dictionary, trained by `cargo run -p straightway-codec --example train_dictionary`.
pub static EVENTS: LazyLock<Dictionary> =
    LazyLock::new(|| Dictionary::new(1, include_bytes!("../dictionary/events-1.zdict")));

const LEVEL: i32 = 1;

/// The uncompressed length that a compressed message declares, if any. It is unverified until [`Dictionary::decompress`] checks it.
pub fn plain_len(packed: &[u8]) -> Option<usize> {
    let len = zstd::zstd_safe::get_frame_content_size(packed).ok().flatten()?;
    usize::try_from(len).ok()
}

/// A prepared zstd dictionary. Only one thread compresses at a time, which is enough because each event is compressed once.
pub struct Dictionary {
    number: u32,
    compressor: Mutex<Option<Compressor<'static>>>,
    decompressor: Mutex<Option<Decompressor<'static>>>,
}

impl std::fmt::Debug for Dictionary {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Dictionary").field("number", &self.number).finish_non_exhaustive()
    }
}

impl Dictionary {
    /// Creates a dictionary from its bytes. If zstd rejects them, every use of the dictionary returns an error.
    pub fn new(number: u32, bytes: &[u8]) -> Self {
        let compressor = Compressor::with_dictionary(LEVEL, bytes).ok();
        let decompressor = Decompressor::with_dictionary(bytes).ok();
        Self { number, compressor: Mutex::new(compressor), decompressor: Mutex::new(decompressor) }
    }

    /// The dictionary's number. Both sides compare it to make sure that they have the same
    /// dictionary.
    pub fn number(&self) -> u32 {
        self.number
    }

    /// Compresses `plain`, appends the result to `into`, and returns its length. Returns `None` and appends nothing if the result is not
    /// smaller than `plain` or does not fit.
    pub fn compress(
        &self,
        plain: &[u8],
        into: &mut PooledBuffer,
    ) -> Result<Option<usize>, CodecError> {
        let failed = || CodecError::Compression { what: "message", act: "compressed" };
        let start = into.len();
        let mut compressor = self.compressor.lock();
        let compressor = compressor.as_mut().ok_or_else(failed)?;
        // Limit the output to one byte less than the input, so that compression fails if it saves no space.
        let end = (start + plain.len().saturating_sub(1)).min(into.capacity());
        let room = &mut into.as_mut_capacity()[start..end];
        match compressor.compress_to_buffer(plain, room) {
            Ok(len) => {
                into.set_len(start + len)?;
                Ok(Some(len))
            }
            Err(_) => Ok(None),
        }
    }

    /// Decompresses `packed`, appends the result to `into`, and returns its length. Fails if the input is invalid or the result does not
    /// fit.
    pub fn decompress(&self, packed: &[u8], into: &mut PooledBuffer) -> Result<usize, CodecError> {
        let failed = || CodecError::Compression { what: "message", act: "decompressed" };
        let start = into.len();
        let mut decompressor = self.decompressor.lock();
        let decompressor = decompressor.as_mut().ok_or_else(failed)?;
        let room = &mut into.as_mut_capacity()[start..];
        let len = decompressor.decompress_to_buffer(packed, room).map_err(|_| failed())?;
        into.set_len(start + len)?;
        Ok(len)
    }
}
