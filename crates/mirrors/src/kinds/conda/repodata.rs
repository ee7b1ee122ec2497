//! [`RepodataRewriter`]: replaces the base URLs in an index of a conda channel.
//!
//! They are in the object `info`, which precedes the packages. So the start of an index shows whether it needs a change.
use std::cell::Cell;
use std::io;

use super::codec::{Decoder, Encoder};
use crate::document::json::{JsonScanner, MemberEdit};
use crate::document::{DocumentError, MAX_BYTES, RepodataFormat};

/// The largest window of zstd's levels up to 19.
const SMALL_WINDOW_BYTES: u64 = 8 << 20;

impl RepodataFormat {
    fn decoder(self) -> io::Result<Decoder> {
        Ok(match self {
            Self::Shards | Self::Zstd => Decoder::Zstd(zstd::stream::raw::Decoder::new()?),
            Self::Bzip2 => Decoder::Bzip2(bzip2::Decompress::new(false)),
            Self::Json => Decoder::Plain,
        })
    }
}

/// Rewrites one index as a stream, in its own compression.
pub struct RepodataRewriter {
    decoder: Decoder,
    encoder: Encoder,
    /// The text that replaces the first `replaced_bytes` of the decoded index. Empty once it is encoded.
    new_start: Vec<u8>,
    replaced_bytes: usize,
    decoded_bytes: usize,
    may_end: bool,
    /// Whether the decoder is in the first frame, and that frame declares a small window.
    has_small_window: bool,
}

impl RepodataRewriter {
    /// Returns a rewriter, unless no URL is replaced. `map` replaces `base_url`, and `map_shards` replaces `shards_base_url`. `prefix` is
    /// the whole file, or at least its first [`RepodataFormat::prefix_bytes`].
    pub fn new(
        format: RepodataFormat,
        mut prefix: &[u8],
        map: &dyn Fn(&str) -> Option<String>,
        map_shards: &dyn Fn(&str) -> Option<String>,
    ) -> Result<Option<Self>, DocumentError> {
        let limit = format.prefix_bytes();
        let is_short = prefix.len() < limit;
        let has_small_window =
            declared_window(prefix).is_some_and(|bytes| bytes <= SMALL_WINDOW_BYTES);
        let mut decoder = format.decoder()?;
        let mut start = Vec::new();
        while start.len() < limit
            && let Some((text, _)) = decoder.step(&mut prefix)?
        {
            start.extend(text);
        }
        let Some(new_start) = replace_base_urls(format, &start, map, map_shards) else {
            return Ok(None);
        };
        let len = (is_short && start.len() < limit).then_some(new_start.len() as u64);
        Ok(Some(Self {
            decoder: format.decoder()?,
            encoder: decoder.encoder(len)?,
            new_start,
            replaced_bytes: start.len(),
            decoded_bytes: 0,
            may_end: false,
            has_small_window,
        }))
    }

    /// Advances `input`, and returns the next output, which may be empty. Returns `None` if more input is needed. The input begins with the
    /// file's first byte.
    pub fn step(&mut self, input: &mut &[u8]) -> Result<Option<Vec<u8>>, DocumentError> {
        let Some((text, may_end)) = self.decoder.step(input)? else { return Ok(None) };
        let skipped_bytes = self.replaced_bytes.saturating_sub(self.decoded_bytes).min(text.len());
        self.has_small_window &= !self.may_end;
        self.may_end = may_end;
        self.decoded_bytes += text.len();
        if self.decoded_bytes as u64 > MAX_BYTES {
            return Err(DocumentError::TooLong(MAX_BYTES));
        }
        let mut new_text = std::mem::take(&mut self.new_start);
        new_text.extend_from_slice(&text[skipped_bytes..]);
        Ok(Some(self.encoder.push(new_text)?))
    }

    /// Whether the decoder's window may have grown beyond 8 MiB. It grows with the text, to at most 128 MiB.
    pub fn may_hold_large_window(&self) -> bool {
        matches!(self.decoder, Decoder::Zstd(_))
            && !self.has_small_window
            && self.decoded_bytes as u64 > SMALL_WINDOW_BYTES
    }

    /// Returns the last output. Fails if the compressed file was truncated.
    pub fn finish(self) -> Result<Vec<u8>, DocumentError> {
        if !self.may_end {
            return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
        }
        Ok(self.encoder.finish()?)
    }
}

/// The window in the header of a zstd frame (RFC 8878, section 3.1.1.1.2). A frame with a single segment declares none.
fn declared_window(frame: &[u8]) -> Option<u64> {
    const SINGLE_SEGMENT: u8 = 0x20;
    let &[0x28, 0xb5, 0x2f, 0xfd, flags, window, ..] = frame else { return None };
    let base = 1024_u64 << (window >> 3);
    (flags & SINGLE_SEGMENT == 0).then_some(base + base / 8 * u64::from(window & 7))
}

/// Returns the decoded `start` of an index with its new base URLs, or `None` if none is replaced.
fn replace_base_urls(
    format: RepodataFormat,
    start: &[u8],
    map: &dyn Fn(&str) -> Option<String>,
    map_shards: &dyn Fn(&str) -> Option<String>,
) -> Option<Vec<u8>> {
    if format == RepodataFormat::Shards {
        let replaced = replace_in_msgpack(start, b"\xa8base_url", map);
        let text = replaced.as_deref().unwrap_or(start);
        return replace_in_msgpack(text, b"\xafshards_base_url", map_shards).or(replaced);
    }
    memchr::memmem::find(start, b"\"base_url\"")?;
    let is_changed = Cell::new(false);
    let mut text = Vec::new();
    let mut scanner = JsonScanner::new("base_url", MemberEdit::Value);
    scanner.push(start, &|url| map(url).inspect(|_| is_changed.set(true)), &mut text);
    text.extend(scanner.into_buffered());
    is_changed.get().then_some(text)
}

/// Replaces the string after the encoded `key`. A search suffices, because the rest of the index has only names and hashes, and because a
/// map states the number of its entries and not their length.
fn replace_in_msgpack(
    text: &[u8],
    key: &[u8],
    map: &dyn Fn(&str) -> Option<String>,
) -> Option<Vec<u8>> {
    memchr::memmem::find_iter(text, key).find_map(|offset| {
        let (before, value) = text.split_at(offset + key.len());
        let (len, rest) = match value {
            [marker @ 0xa0..=0xbf, rest @ ..] => (u16::from(marker & 0x1f), rest),
            [0xd9, len, rest @ ..] => (u16::from(*len), rest),
            [0xda, high, low, rest @ ..] => (u16::from_be_bytes([*high, *low]), rest),
            _ => return None,
        };
        let (url, after) = rest.split_at_checked(len.into())?;
        let new_url = map(str::from_utf8(url).ok()?)?;
        let new_len = u16::try_from(new_url.len()).ok()?.to_be_bytes();
        Some([before, &[0xda], &new_len, new_url.as_bytes(), after].concat())
    })
}
