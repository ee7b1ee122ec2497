//! [`DocumentFilter`]: decodes and rewrites a document, and refuses one that is too long.
use std::io::{self, Write as _};

use flate2::write::MultiGzDecoder;
use thiserror::Error;

use super::gzip::GzipWriter;
use super::rewrite::Rewriter;

/// Maximum document size in bytes, both before and after decompression.
pub(crate) const MAX_BYTES: u64 = 1 << 30;
/// Maximum size in bytes of a document that is rewritten. The largest known documents are 40 MB.
const MAX_REWRITTEN_BYTES: u64 = 256 << 20;
/// Documents up to this size in bytes are exempt from the compression ratio limit, [`MAX_COMPRESSION_RATIO`].
const RATIO_EXEMPT_BYTES: u64 = 64 << 20;
/// Maximum compression ratio, as protection against decompression bombs. Real documents reach a ratio of 30.
const MAX_COMPRESSION_RATIO: u64 = 200;
/// The number of bytes allowed for gzip overhead, enough for the largest gzip header (192 KiB). A document is rejected once
/// `compressed > 2 * decoded_bytes + MAX_PADDING_BYTES`, which stops an endless stream of empty gzip blocks.
const MAX_PADDING_BYTES: u64 = 256 << 10;
/// Maximum number of input bytes processed per call to `step`. The decoder's output per call is at most a few times as large.
const STEP_BYTES: usize = 32 * 1024;

/// Why a document is refused.
#[derive(Debug, Error)]
pub enum DocumentError {
    /// The document is longer than this many bytes, or never ends.
    #[error("the document is longer than {} MiB", .0 >> 20)]
    TooLong(u64),
    /// The compression ratio is implausibly high, as in a decompression bomb.
    #[error("the document grows to more than {MAX_COMPRESSION_RATIO} times its size")]
    TooCompressed,
    /// The document is not valid in its compression.
    #[error("the document cannot be decompressed: {0}")]
    Undecodable(#[from] io::Error),
}

/// Decompresses and rewrites a document as it streams from the origin into the cache.
#[derive(Debug)]
pub struct DocumentFilter {
    decoder: Option<Box<MultiGzDecoder<Vec<u8>>>>,
    rewriter: Option<Rewriter>,
    encoder: Option<Box<GzipWriter>>,
    max_ratio: u64,
    input_bytes: u64,
    decoded_bytes: u64,
    output_bytes: u64,
}

impl DocumentFilter {
    /// Creates a filter for one document. It decompresses the input if `is_gzip` is set, and then applies `rewriter`, if any.
    pub fn new(is_gzip: bool, rewriter: Option<Rewriter>) -> Self {
        let decoder = is_gzip.then(|| Box::new(MultiGzDecoder::new(Vec::new())));
        Self {
            decoder,
            rewriter,
            encoder: None,
            max_ratio: MAX_COMPRESSION_RATIO,
            input_bytes: 0,
            decoded_bytes: 0,
            output_bytes: 0,
        }
    }

    /// Makes the output gzip. The limits still apply to the text.
    #[must_use]
    pub fn compressed(self) -> Self {
        Self { encoder: Some(Box::default()), ..self }
    }

    /// Accepts any compression ratio, for input that the node has compressed or checked itself.
    #[must_use]
    pub fn trusted(self) -> Self {
        Self { max_ratio: u64::MAX, ..self }
    }

    /// Processes a prefix of `input`, and returns the number of bytes consumed. Appends any output to `out`.
    pub fn step(&mut self, input: &[u8], out: &mut Vec<u8>) -> Result<usize, DocumentError> {
        let input = &input[..input.len().min(STEP_BYTES)];
        let Some(decoder) = &mut self.decoder else {
            return self.write_decoded(input.len(), input, out).map(|()| input.len());
        };
        let consumed_bytes = decoder.write(input)?;
        if consumed_bytes == 0 && !input.is_empty() {
            return Err(io::Error::other("it has bytes after its end").into());
        }
        let decoded = std::mem::take(decoder.get_mut());
        self.write_decoded(consumed_bytes, &decoded, out).map(|()| consumed_bytes)
    }

    /// Flushes the remaining output to `out`. Call this after the last input byte.
    pub fn finish(mut self, out: &mut Vec<u8>) -> Result<(), DocumentError> {
        // Skip the decoder if it got no input. An origin may label an empty body as gzip, although that is not a valid gzip stream.
        if let Some(decoder) = self.decoder.take().filter(|_| self.input_bytes > 0) {
            self.write_decoded(0, &decoder.finish()?, out)?;
        }
        if let Some(rewriter) = self.rewriter {
            rewriter.finish(self.encoder.as_mut().map_or(out, |encoder| &mut encoder.text));
        }
        if let Some(mut encoder) = self.encoder {
            encoder.compress(true, out)?;
        }
        Ok(())
    }

    fn write_decoded(
        &mut self,
        consumed_bytes: usize,
        decoded: &[u8],
        out: &mut Vec<u8>,
    ) -> Result<(), DocumentError> {
        let text = self.encoder.as_mut().map_or(&mut *out, |encoder| &mut encoder.text);
        let len_before = text.len();
        // Leave room for links that grow.
        text.reserve(decoded.len() + decoded.len() / 8);
        let limit = if let Some(rewriter) = &mut self.rewriter {
            rewriter.push(decoded, text);
            MAX_REWRITTEN_BYTES
        } else {
            text.extend_from_slice(decoded);
            MAX_BYTES
        };
        self.input_bytes += consumed_bytes as u64;
        self.decoded_bytes += decoded.len() as u64;
        self.output_bytes += (text.len() - len_before) as u64;
        if let Some(encoder) = &mut self.encoder {
            encoder.compress(false, out)?;
        }
        let largest_total = self.input_bytes.max(self.decoded_bytes).max(self.output_bytes);
        if largest_total > limit {
            Err(DocumentError::TooLong(limit))
        } else if largest_total
            > RATIO_EXEMPT_BYTES.max(self.input_bytes.saturating_mul(self.max_ratio))
        {
            Err(DocumentError::TooCompressed)
        } else if self.input_bytes > 2 * self.decoded_bytes + MAX_PADDING_BYTES {
            Err(io::Error::other("it goes on without any content").into())
        } else {
            Ok(())
        }
    }
}
