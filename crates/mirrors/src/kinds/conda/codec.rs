//! The compressions of conda's indexes, in steps of a bounded size.
use std::io::{self, Write as _};

use bzip2::write::BzEncoder;
use zstd::stream::raw::Operation as _;

/// The most bytes that one step decodes.
const STEP_BYTES: usize = 64 << 10;

pub(super) enum Decoder {
    Plain,
    Zstd(zstd::stream::raw::Decoder<'static>),
    Bzip2(bzip2::Decompress),
}

pub(super) enum Encoder {
    Plain,
    Zstd(zstd::Encoder<'static, Vec<u8>>),
    Bzip2(BzEncoder<Vec<u8>>),
}

impl Decoder {
    /// Advances `input`, and returns the decoded bytes and whether the file may end there. Returns `None` if more input is needed.
    pub(super) fn step(&mut self, input: &mut &[u8]) -> io::Result<Option<(Vec<u8>, bool)>> {
        let mut text = Vec::with_capacity(STEP_BYTES);
        let (consumed_bytes, may_end) = match self {
            Self::Plain => (text.write(&input[..input.len().min(STEP_BYTES)])?, true),
            Self::Zstd(decoder) => {
                let mut source = zstd::stream::raw::InBuffer::around(input);
                let mut target = zstd::stream::raw::OutBuffer::around(&mut text);
                let expected_bytes = decoder.run(&mut source, &mut target)?;
                (source.pos(), expected_bytes == 0)
            }
            Self::Bzip2(decoder) => {
                let start = decoder.total_in();
                let has_ended =
                    decoder.decompress_vec(input, &mut text)? == bzip2::Status::StreamEnd;
                let consumed_bytes = decoder.total_in() - start;
                if has_ended {
                    // A parallel compressor writes several streams into one file.
                    *decoder = bzip2::Decompress::new(false);
                }
                (usize::try_from(consumed_bytes).map_err(io::Error::other)?, has_ended)
            }
        };
        *input = &input[consumed_bytes..];
        Ok((consumed_bytes > 0 || !text.is_empty()).then_some((text, may_end)))
    }

    /// Creates the fastest encoder of the same compression, for `len` bytes if that is known.
    pub(super) fn encoder(&self, len: Option<u64>) -> io::Result<Encoder> {
        Ok(match self {
            Self::Plain => Encoder::Plain,
            Self::Zstd(_) => {
                let mut encoder = zstd::Encoder::new(Vec::new(), 1)?;
                // Python's `zstandard.decompress` refuses a frame that does not state its length.
                encoder.set_pledged_src_size(len)?;
                Encoder::Zstd(encoder)
            }
            Self::Bzip2(_) => {
                Encoder::Bzip2(BzEncoder::new(Vec::new(), bzip2::Compression::fast()))
            }
        })
    }
}

impl Encoder {
    /// Encodes `text`, and returns the output that is ready.
    pub(super) fn push(&mut self, text: Vec<u8>) -> io::Result<Vec<u8>> {
        match self {
            Self::Plain => Ok(text),
            Self::Zstd(encoder) => {
                encoder.write_all(&text).map(|()| encoder.get_mut().split_off(0))
            }
            Self::Bzip2(encoder) => {
                encoder.write_all(&text).map(|()| encoder.get_mut().split_off(0))
            }
        }
    }

    pub(super) fn finish(self) -> io::Result<Vec<u8>> {
        match self {
            Self::Plain => Ok(Vec::new()),
            Self::Zstd(encoder) => encoder.finish(),
            Self::Bzip2(encoder) => encoder.finish(),
        }
    }
}
