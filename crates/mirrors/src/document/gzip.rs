//! Compresses a document for the cache. `docs/internals/pages.md` compares the alternatives.
use std::io::{self, Write as _};
use std::mem::take;

use flate2::Compression;
use flate2::write::GzEncoder;

/// Level 1 of zlib-rs has only fixed Huffman codes, which cannot shorten the digests that fill a page.
const LEVEL: Compression = Compression::new(2);
/// The encoder gets blocks of exactly this length, so that its output does not depend on how the input was split.
const BLOCK_BYTES: usize = 64 << 10;

/// Writes one gzip member, because some clients read no second one.
#[derive(Debug, Default)]
pub(super) struct GzipWriter {
    /// The caller appends its text here.
    pub(super) text: Vec<u8>,
    /// Created for the first block, because it is large. Most pages need it only at their end.
    encoder: Option<GzEncoder<Vec<u8>>>,
}

impl GzipWriter {
    /// Appends the output that is ready to `out`.
    pub(super) fn compress(&mut self, is_last: bool, out: &mut Vec<u8>) -> io::Result<()> {
        let len = self.text.len() - if is_last { 0 } else { self.text.len() % BLOCK_BYTES };
        if is_last || len > 0 {
            let encoder = self.encoder.get_or_insert_with(|| GzEncoder::new(Vec::new(), LEVEL));
            for block in self.text[..len].chunks(BLOCK_BYTES) {
                encoder.write_all(block)?;
            }
            self.text = self.text.split_off(len);
            if is_last {
                encoder.try_finish()?;
            }
            out.extend(take(encoder.get_mut()));
        }
        Ok(())
    }
}
