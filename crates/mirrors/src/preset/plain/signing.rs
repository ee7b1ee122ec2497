//! [`SigningKey`]: the key with which a mirror signs the indexes that it writes.
use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use ring::signature::{Ed25519KeyPair, KeyPair as _};

/// An Ed25519 key. Only its public half is shown and compared.
#[derive(Clone)]
pub struct SigningKey(Arc<Ed25519KeyPair>);

impl SigningKey {
    /// Reads a private key in the DER form of PKCS #8. Returns `None` if it is malformed or of another algorithm.
    pub fn from_pkcs8(der: &[u8]) -> Option<Self> {
        // OpenSSL writes version 1 of the format, which has no public key to check.
        Ed25519KeyPair::from_pkcs8_maybe_unchecked(der).ok().map(Arc::new).map(Self)
    }

    pub(crate) fn public_key(&self) -> &[u8] {
        self.0.public_key().as_ref()
    }

    /// Returns the 64 bytes of the signature, which depend only on the key and on `message`.
    pub(crate) fn sign(&self, message: &[u8]) -> Vec<u8> {
        self.0.sign(message).as_ref().to_vec()
    }
}

impl fmt::Debug for SigningKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("SigningKey").field(self.0.public_key()).finish()
    }
}

impl PartialEq for SigningKey {
    fn eq(&self, other: &Self) -> bool {
        self.public_key() == other.public_key()
    }
}

impl Eq for SigningKey {}

impl Hash for SigningKey {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.public_key().hash(state);
    }
}
