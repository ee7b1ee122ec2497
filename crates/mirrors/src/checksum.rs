//! [`Checksum`]: the hashes that older tools write beside a file. Unlike a [`Digest`](crate::Digest), none identifies content.
use data_encoding::HEXLOWER;
use ring::digest::{Context, SHA1_FOR_LEGACY_USE_ONLY, SHA256, SHA512};
use sha1::Digest as _;

/// A hash function of checksum files and locks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum ChecksumAlgorithm {
    /// MD5.
    Md5,
    /// SHA-1.
    Sha1,
    /// SHA-256.
    Sha256,
    /// SHA-512.
    Sha512,
}

/// Computes the checksum of a stream.
pub struct Checksum(State);

enum State {
    Md5(md5::Md5),
    Sha(Box<Context>),
}

impl ChecksumAlgorithm {
    /// Each algorithm with the extension of its files.
    pub(crate) const EXTENSIONS: [(Self, &str); 4] = [
        (Self::Md5, "md5"),
        (Self::Sha1, "sha1"),
        (Self::Sha256, "sha256"),
        (Self::Sha512, "sha512"),
    ];

    /// The checksum of `bytes` in hexadecimal digits.
    pub(crate) fn hex_of(self, bytes: &[u8]) -> String {
        let mut checksum = Checksum::new(self);
        checksum.update(bytes);
        checksum.into_hex()
    }
}

impl Checksum {
    /// Begins a stream.
    pub fn new(algorithm: ChecksumAlgorithm) -> Self {
        let sha = |algorithm| State::Sha(Box::new(Context::new(algorithm)));
        Self(match algorithm {
            ChecksumAlgorithm::Md5 => State::Md5(md5::Md5::new()),
            ChecksumAlgorithm::Sha1 => sha(&SHA1_FOR_LEGACY_USE_ONLY),
            ChecksumAlgorithm::Sha256 => sha(&SHA256),
            ChecksumAlgorithm::Sha512 => sha(&SHA512),
        })
    }

    /// Adds the next bytes.
    pub fn update(&mut self, bytes: &[u8]) {
        match &mut self.0 {
            State::Md5(state) => state.update(bytes),
            State::Sha(state) => state.update(bytes),
        }
    }

    /// Ends the stream, and returns its checksum in hexadecimal digits in lower case.
    pub fn into_hex(self) -> String {
        match self.0 {
            State::Md5(state) => HEXLOWER.encode(&state.finalize()),
            State::Sha(state) => HEXLOWER.encode(state.finish().as_ref()),
        }
    }
}

impl std::fmt::Debug for Checksum {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Checksum").finish_non_exhaustive()
    }
}
