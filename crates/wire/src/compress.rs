//! Compression of payloads. It is used only if both sides support it, and only for payloads that shrink enough.
use bytes::Bytes;
use zstd::bulk;

use crate::error::WireError;
use crate::frame::Frame;
use crate::header::{Compressed, Compression, MessageHeader};
use crate::limits::Limits;

/// The feature bit in [`crate::Hello`] by which a peer announces that it can decompress zstd payloads.
pub const FEATURE_ZSTD: u64 = 1;
/// The feature bit in [`crate::Hello`] by which a peer announces that it can decompress LZ4 payloads.
pub const FEATURE_LZ4: u64 = 2;
/// Minimum payload length for compression, in bytes.
pub const COMPRESS_FROM: usize = 4 << 10;

const LEVEL: i32 = 1;

/// Compresses payloads for one connection.
pub struct Compressor {
    codec: Compression,
    zstd: Option<bulk::Compressor<'static>>,
}

impl std::fmt::Debug for Compressor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Compressor").field("codec", &self.codec).finish_non_exhaustive()
    }
}

impl Compressor {
    /// Creates a compressor from the feature bits that both peers support, preferring zstd to LZ4. Returns `None` if `features` includes
    /// neither.
    ///
    /// # Errors
    /// [`WireError::Compression`] if zstd cannot be set up.
    pub fn agreed(features: u64) -> Result<Option<Self>, WireError> {
        if features & FEATURE_ZSTD != 0 {
            let zstd = bulk::Compressor::new(LEVEL)
                .map_err(|_| codec_error(Compression::Zstd, "cannot be made: no memory"))?;
            return Ok(Some(Self { codec: Compression::Zstd, zstd: Some(zstd) }));
        }
        let lz4 = features & FEATURE_LZ4 != 0;
        Ok(lz4.then_some(Self { codec: Compression::Lz4, zstd: None }))
    }

    /// Compresses `payload`, and records the codec in `header`. Returns `None` if the payload is short, is already compressed, or would
    /// shrink by less than an eighth. The caller should then send the original payload.
    pub fn compress(&mut self, header: &mut MessageHeader, payload: &[u8]) -> Option<Bytes> {
        if payload.len() < COMPRESS_FROM || header.compressed.is_some() {
            return None;
        }
        let uncompressed_len = u32::try_from(payload.len()).ok()?;
        let max_len = payload.len() - payload.len().div_ceil(8);
        let smaller = if let Some(zstd) = &mut self.zstd {
            // Limit the buffer to `max_len`, so that zstd gives up once the output is too large to be worth sending.
            let mut smaller = Vec::with_capacity(max_len);
            zstd.compress_to_buffer(payload, &mut smaller).ok()?;
            smaller
        } else {
            lz4_flex::block::compress(payload)
        };
        if smaller.len() > max_len {
            return None;
        }
        header.compressed = Some(Compressed { codec: self.codec, uncompressed_len });
        Some(Bytes::from(smaller))
    }
}

/// Decompresses payloads whose codec both sides have agreed on.
pub struct Decompressor {
    features: u64,
    zstd: Option<bulk::Decompressor<'static>>,
}

impl std::fmt::Debug for Decompressor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Decompressor").finish_non_exhaustive()
    }
}

impl Decompressor {
    /// Creates a decompressor from the feature bits that both peers support. It allocates nothing before its first use.
    pub fn new(features: u64) -> Self {
        Self { features, zstd: None }
    }

    /// Decompresses a message, or returns it unchanged if it is not compressed. A declared length above `limits.max_message` is rejected
    /// before any memory is allocated.
    ///
    /// # Errors
    /// [`WireError::TooLarge`], [`WireError::Compression`].
    pub fn open(&mut self, message: Frame, limits: &Limits) -> Result<Frame, WireError> {
        let Frame { mut header, payload } = message;
        let Some(Compressed { codec, uncompressed_len }) = header.compressed.take() else {
            return Ok(Frame { header, payload });
        };
        if uncompressed_len > limits.max_message {
            return Err(WireError::TooLarge {
                what: "an uncompressed message",
                len: uncompressed_len.into(),
                limit: limits.max_message.into(),
            });
        }
        let feature = match codec {
            Compression::Zstd => FEATURE_ZSTD,
            Compression::Lz4 => FEATURE_LZ4,
        };
        if self.features & feature == 0 {
            return Err(codec_error(codec, "was not agreed on"));
        }
        let len = uncompressed_len as usize;
        // One byte of LZ4 expands to at most 255 bytes. Reject a declared length that exceeds this ratio before allocating memory for it.
        if codec == Compression::Lz4 && len / 255 > payload.len() {
            return Err(codec_error(codec, "is shorter than it says"));
        }
        let plain = match codec {
            Compression::Zstd => self.zstd(&payload, len)?,
            Compression::Lz4 => lz4_flex::block::decompress(&payload, len)
                .map_err(|_| codec_error(codec, "is damaged or longer than it says"))?,
        };
        if plain.len() != len {
            return Err(codec_error(codec, "is shorter than it says"));
        }
        header.payload_len = uncompressed_len;
        header.payload_crc = None;
        Ok(Frame { header, payload: plain.into() })
    }

    fn zstd(&mut self, payload: &[u8], len: usize) -> Result<Vec<u8>, WireError> {
        const CODEC: Compression = Compression::Zstd;
        if self.zstd.is_none() {
            let made = bulk::Decompressor::new();
            self.zstd = Some(made.map_err(|_| codec_error(CODEC, "cannot be read: no memory"))?);
        }
        let Some(zstd) = &mut self.zstd else { return Ok(Vec::new()) };
        // Size the buffer from the header's length, which has been checked against the limit. zstd's `decompress` would trust the unchecked
        // length inside the payload.
        let mut plain = Vec::with_capacity(len);
        let damaged = |_| codec_error(CODEC, "is damaged or longer than it says");
        zstd.decompress_to_buffer(payload, &mut plain).map_err(damaged)?;
        Ok(plain)
    }
}

pub(crate) fn codec_error(codec: Compression, reason: &'static str) -> WireError {
    let codec = match codec {
        Compression::Zstd => "zstd",
        Compression::Lz4 => "LZ4",
    };
    WireError::Compression { codec, reason }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::kind::MessageType;

    fn compressed(features: u64, payload: &[u8]) -> Option<Frame> {
        let mut header = MessageHeader::new(MessageType::RaftMessage);
        let mut compressor = Compressor::agreed(features).expect("memory").expect("agreed");
        let payload = compressor.compress(&mut header, payload)?;
        Some(Frame { header, payload })
    }

    fn open(frame: Frame) -> Result<Frame, WireError> {
        Decompressor::new(FEATURE_ZSTD | FEATURE_LZ4).open(frame, &Limits::for_messages(1 << 20))
    }

    #[test]
    fn nothing_is_compressed_that_was_not_agreed_on() {
        assert!(Compressor::agreed(0).expect("nothing to do").is_none());
        assert!(Compressor::agreed(1 << 40).expect("nothing to do").is_none());
        let both = compressed(FEATURE_ZSTD | FEATURE_LZ4, &vec![0; 5000]).expect("smaller");
        assert_eq!(both.header.compressed.map(|how| how.codec), Some(Compression::Zstd));
        for (features, allowed) in [(0, false), (FEATURE_LZ4, false), (FEATURE_ZSTD, true)] {
            let opened = Decompressor::new(features).open(both.clone(), &Limits::default());
            assert_eq!(opened.is_ok(), allowed, "{opened:?}");
        }
    }

    #[test]
    fn a_payload_is_compressed_only_if_it_shrinks_by_an_eighth() {
        // This number of random bytes, then zeros.
        let mixed = |noise: usize| -> Vec<u8> {
            let mut state = 1_u32;
            let next = || {
                state = state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
                (state >> 24) as u8
            };
            let mut bytes: Vec<u8> = std::iter::repeat_with(next).take(noise).collect();
            bytes.resize(8000, 0);
            bytes
        };
        for features in [FEATURE_ZSTD, FEATURE_LZ4] {
            assert!(compressed(features, &mixed(0)[..COMPRESS_FROM - 1]).is_none(), "short");
            assert!(compressed(features, &mixed(7500)).is_none(), "not enough");
            let frame = compressed(features, &mixed(6500)).expect("smaller");
            assert!(frame.payload.len() <= 7000);
            let back = open(frame).expect("sound");
            assert_eq!(back.payload, mixed(6500));
            assert_eq!(back.header.compressed, None);
        }
    }

    #[test]
    fn a_payload_that_lies_about_its_length_is_refused() {
        for features in [FEATURE_ZSTD, FEATURE_LZ4] {
            let honest = compressed(features, &vec![7; 50_000]).expect("smaller");
            for lie in [0, 1, 49_999, 50_001, 1 << 20, (1 << 20) + 1, u32::MAX] {
                let mut frame = honest.clone();
                let how = frame.header.compressed.as_mut().expect("compressed");
                how.uncompressed_len = lie;
                let error = open(frame).expect_err("a lie");
                assert_eq!(
                    matches!(error, WireError::TooLarge { .. }),
                    lie > 1 << 20,
                    "{lie}: {error}"
                );
            }
        }
    }

    proptest! {
        #[test]
        fn any_bytes_are_opened_or_refused(payload: Vec<u8>, uncompressed_len in 0..5000_u32, zstd: bool) {
            let codec = if zstd { Compression::Zstd } else { Compression::Lz4 };
            let compressed = Some(Compressed { codec, uncompressed_len });
            let header = MessageHeader { compressed, ..MessageHeader::new(MessageType::RaftMessage) };
            if let Ok(frame) = open(Frame { header, payload: payload.into() }) {
                prop_assert_eq!(frame.payload.len(), uncompressed_len as usize);
            }
        }
    }
}
