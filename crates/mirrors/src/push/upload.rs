//! [`Upload`]: how far the upload of one blob has come.
use std::fmt;
use std::str::FromStr;

use super::error::PushError;
use crate::record::is_lower_hex;

/// The limit of S3, whose clients' parts registries pass on as chunks.
const MAX_CHUNKS: u32 = 10_000;
const ID_DIGITS: usize = 32;

/// The last segment of an upload's path. Only the ID is trusted. The counts spare the node a walk over the earlier chunks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Upload {
    id: u128,
    /// The number of stored chunks.
    pub chunks: u32,
    /// Their total length in bytes.
    pub len: u64,
}

impl Upload {
    /// An upload without bytes. `id` must be random.
    pub fn new(id: u128) -> Self {
        Self { id, chunks: 0, len: 0 }
    }

    /// The upload before its first chunk.
    #[must_use]
    pub fn start(self) -> Self {
        Self::new(self.id)
    }

    /// The upload after one more chunk of `len` bytes.
    ///
    /// # Errors
    /// It has too many chunks.
    pub fn after(self, len: u64) -> Result<Self, PushError> {
        if self.chunks >= MAX_CHUNKS {
            return Err(PushError::TooManyChunks(MAX_CHUNKS));
        }
        Ok(Self { chunks: self.chunks + 1, len: self.len.saturating_add(len), ..self })
    }

    /// The value of `Docker-Upload-UUID`.
    pub fn id(self) -> String {
        format!("{:0ID_DIGITS$x}", self.id)
    }

    /// The value of `Range`, which is `0-0` also for no bytes.
    pub fn range(self) -> String {
        format!("0-{}", self.len.saturating_sub(1))
    }

    /// Checks that a chunk with this `Content-Range` comes next, and has `len` bytes if that is known.
    ///
    /// # Errors
    /// [`PushError::WrongRange`].
    pub fn check_next(self, content_range: &str, len: Option<u64>) -> Result<(), PushError> {
        let range = content_range.trim_start_matches("bytes").trim_start_matches([' ', '=']);
        let bounds = range.split('/').next().and_then(|range| range.split_once('-'));
        let is_next = bounds.is_some_and(|(first, last)| {
            let last_of = |len: u64| self.len.saturating_add(len).saturating_sub(1);
            first.parse() == Ok(self.len)
                && len.is_none_or(|len| len == 0 || last.parse() == Ok(last_of(len)))
        });
        if is_next { Ok(()) } else { Err(PushError::WrongRange(self.len)) }
    }
}

impl fmt::Display for Upload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}_{}_{}", self.id(), self.chunks, self.len)
    }
}

impl FromStr for Upload {
    type Err = PushError;

    fn from_str(text: &str) -> Result<Self, PushError> {
        let parse = || {
            let (id, counts) = text.split_once('_')?;
            let (chunks, len) = counts.split_once('_')?;
            let upload = Self {
                id: u128::from_str_radix(id, 16).ok()?,
                chunks: chunks.parse().ok()?,
                len: len.parse().ok()?,
            };
            (is_lower_hex(id, ID_DIGITS) && upload.chunks <= MAX_CHUNKS).then_some(upload)
        };
        parse().ok_or(PushError::UnknownUpload)
    }
}
