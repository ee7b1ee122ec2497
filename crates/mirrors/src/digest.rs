//! Parses and verifies the file digests that upstream services publish.
use std::fmt;
use std::str::FromStr;

use data_encoding::{BASE64, HEXLOWER, HEXLOWER_PERMISSIVE};
use ring::digest::{Context, SHA256, SHA512};
use sha1::Digest as _;

/// A hash function.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Algorithm {
    /// SHA-256.
    Sha256,
    /// SHA-512.
    Sha512,
    /// SHA-1.
    Sha1,
    /// A SHA-1 from a checksum file uploaded by the publisher. It is only advisory, because clients accept a file whose checksum is wrong.
    UploadedSha1,
    /// A Git object ID: the SHA-1 of `blob LENGTH\0` followed by the content.
    GitSha1,
    /// As [`Self::GitSha1`], in a repository with Git's object format SHA-256.
    GitSha256,
    /// BLAKE2b with 256 bits.
    Blake2b256,
    /// A hub's Xet hash. The node cannot compute it, so it identifies a file only within the repository that states it.
    Xet,
}

/// Each algorithm with its name and its digest length in bytes.
const ALGORITHMS: [(Algorithm, &str, usize); 8] = [
    (Algorithm::Sha256, "sha256", 32),
    (Algorithm::Sha512, "sha512", 64),
    (Algorithm::Sha1, "sha1", 20),
    (Algorithm::UploadedSha1, "uploaded-sha1", 20),
    (Algorithm::GitSha1, "git-sha1", 20),
    (Algorithm::GitSha256, "git-sha256", 32),
    (Algorithm::Blake2b256, "blake2b-256", 32),
    (Algorithm::Xet, "xet", 32),
];

impl Algorithm {
    /// Whether this is the ID of a file that Git itself stores.
    pub fn is_git(self) -> bool {
        matches!(self, Self::GitSha1 | Self::GitSha256)
    }
}

/// A hash value and its algorithm, formatted as `ALGORITHM:HEX`.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Digest {
    algorithm: Algorithm,
    bytes: Box<[u8]>,
}

impl Digest {
    /// Parses a hex digest. Returns `None` if `hex` is not valid hex of the right length for `algorithm`.
    pub fn from_hex(algorithm: Algorithm, hex: &str) -> Option<Self> {
        Self::new(algorithm, HEXLOWER_PERMISSIVE.decode(hex.as_bytes()).ok()?)
    }

    /// Parses a Git object ID, whose length tells the algorithm.
    pub fn from_git_id(hex: &str) -> Option<Self> {
        Self::from_hex(Algorithm::GitSha1, hex)
            .or_else(|| Self::from_hex(Algorithm::GitSha256, hex))
    }

    /// Returns an all-zero placeholder digest, for creating a [`Hasher`] when the expected digest is unknown.
    pub fn zero(algorithm: Algorithm) -> Self {
        let len =
            ALGORITHMS.iter().find(|(known, ..)| *known == algorithm).map_or(0, |(.., len)| *len);
        Self { algorithm, bytes: vec![0; len].into() }
    }

    /// Computes the digest of `bytes` with the same algorithm.
    pub fn compute(&self, bytes: &[u8]) -> Option<Self> {
        let mut hasher = self.hasher(Some(bytes.len() as u64))?;
        hasher.update(bytes);
        Some(hasher.actual())
    }

    pub(crate) fn from_base64(algorithm: Algorithm, text: &str) -> Option<Self> {
        Self::new(algorithm, BASE64.decode(text.as_bytes()).ok()?)
    }

    fn new(algorithm: Algorithm, bytes: Vec<u8>) -> Option<Self> {
        let has_valid_len =
            ALGORITHMS.iter().any(|(known, _, len)| *known == algorithm && *len == bytes.len());
        has_valid_len.then(|| Self { algorithm, bytes: bytes.into() })
    }

    /// The digest's hash function.
    pub fn algorithm(&self) -> Algorithm {
        self.algorithm
    }

    /// Whether bytes can be checked against the digest.
    pub fn is_verifiable(&self) -> bool {
        self.algorithm != Algorithm::Xet
    }

    /// Makes the digest mandatory by converting an advisory [`Algorithm::UploadedSha1`] to [`Algorithm::Sha1`]. Other digests are
    /// unchanged.
    #[must_use]
    pub fn into_mandatory(self) -> Self {
        let is_uploaded = self.algorithm == Algorithm::UploadedSha1;
        if is_uploaded { Self { algorithm: Algorithm::Sha1, ..self } } else { self }
    }

    /// Returns the digest in lowercase hex, without the algorithm's name.
    pub fn hex(&self) -> String {
        HEXLOWER.encode(&self.bytes)
    }

    /// Creates a hasher that verifies a body of `len` bytes against this digest. Returns `None` if `len` is unknown and the algorithm is
    /// one of Git, which hashes the length first, and for a digest that is not verifiable.
    pub fn hasher(&self, len: Option<u64>) -> Option<Hasher> {
        let state = match self.algorithm {
            Algorithm::Sha256 => HasherState::Sha2(Sha2(Context::new(&SHA256))),
            Algorithm::Sha512 => HasherState::Sha2(Sha2(Context::new(&SHA512))),
            Algorithm::Sha1 | Algorithm::UploadedSha1 => HasherState::Sha1(sha1::Sha1::new()),
            Algorithm::GitSha1 => {
                HasherState::Sha1(sha1::Sha1::new_with_prefix(format!("blob {}\0", len?)))
            }
            Algorithm::GitSha256 => {
                let mut state = Context::new(&SHA256);
                state.update(format!("blob {}\0", len?).as_bytes());
                HasherState::Sha2(Sha2(state))
            }
            Algorithm::Blake2b256 => {
                HasherState::Blake2b256(blake2b_simd::Params::new().hash_length(32).to_state())
            }
            Algorithm::Xet => return None,
        };
        Some(Hasher { expected: Expectation::Digest(self.clone()), state, hashed_bytes: 0 })
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let known = ALGORITHMS.iter().find(|(known, ..)| *known == self.algorithm);
        write!(f, "{}:{}", known.map_or("", |(_, name, _)| name), self.hex())
    }
}

impl FromStr for Digest {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let (name, hex) = text.split_once(':').ok_or(())?;
        let (algorithm, ..) = ALGORITHMS.iter().find(|(_, known, _)| *known == name).ok_or(())?;
        Self::from_hex(*algorithm, hex).ok_or(())
    }
}

/// Checks bytes against a [`Digest`].
#[derive(Debug, Clone)]
pub struct Hasher {
    expected: Expectation,
    state: HasherState,
    hashed_bytes: u64,
}

#[derive(Debug, Clone)]
enum Expectation {
    Digest(Digest),
    /// Only the length can be checked, if it is known.
    Length(Option<u64>),
}

#[derive(Debug, Clone)]
enum HasherState {
    Sha2(Sha2),
    Sha1(sha1::Sha1),
    Blake2b256(blake2b_simd::State),
}

/// A running SHA-2 hash. It uses `ring`, which is much faster than the `sha2` crate on processors without SHA instructions.
#[derive(Clone)]
struct Sha2(Context);

impl fmt::Debug for Sha2 {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.algorithm().fmt(f)
    }
}

impl Hasher {
    /// Creates a hasher for a file of `len` bytes that has no verifiable digest. It checks the length, and computes the SHA-256.
    pub fn for_length(len: Option<u64>) -> Self {
        let state = HasherState::Sha2(Sha2(Context::new(&SHA256)));
        Self { expected: Expectation::Length(len), state, hashed_bytes: 0 }
    }

    /// The SHA-256 of the bytes so far, if the hasher is from [`Self::for_length`].
    pub fn computed_digest(&self) -> Option<Digest> {
        matches!(self.expected, Expectation::Length(_)).then(|| self.actual())
    }

    /// Hashes the next chunk of input.
    pub fn update(&mut self, bytes: &[u8]) {
        self.hashed_bytes += bytes.len() as u64;
        match &mut self.state {
            HasherState::Sha2(Sha2(state)) => state.update(bytes),
            HasherState::Sha1(state) => state.update(bytes),
            HasherState::Blake2b256(state) => _ = state.update(bytes),
        }
    }

    /// The number of bytes hashed so far.
    pub fn hashed_bytes(&self) -> u64 {
        self.hashed_bytes
    }

    /// Whether the bytes hashed so far match the expected digest.
    pub fn matches(&self) -> bool {
        match &self.expected {
            Expectation::Digest(digest) => self.actual() == *digest,
            Expectation::Length(len) => len.is_none_or(|len| len == self.hashed_bytes),
        }
    }

    /// Whether a digest mismatch is an error. False for a SHA-1 uploaded by the publisher, which may itself be wrong.
    pub fn is_mandatory(&self) -> bool {
        self.algorithm() != Algorithm::UploadedSha1
    }

    /// The digest of the bytes so far.
    pub fn actual(&self) -> Digest {
        let bytes = match self.state.clone() {
            HasherState::Sha2(Sha2(state)) => state.finish().as_ref().into(),
            HasherState::Sha1(state) => state.finalize()[..].into(),
            HasherState::Blake2b256(state) => state.finalize().as_bytes().into(),
        };
        Digest { algorithm: self.algorithm(), bytes }
    }

    fn algorithm(&self) -> Algorithm {
        match &self.expected {
            Expectation::Digest(digest) => digest.algorithm,
            Expectation::Length(_) => Algorithm::Sha256,
        }
    }
}

/// Whether a text consists of this many hexadecimal digits.
pub(crate) fn is_hex(text: &str, digits: usize) -> bool {
    text.len() == digits && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}
