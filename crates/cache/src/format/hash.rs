//! The keyed hash that stands for a key in the index and in the headers of extents.
use std::hash::Hasher;

use siphasher::sip::SipHasher13;

/// Hashes an object's key with SipHash. Clients do not know `secret`, so they cannot craft collisions.
pub(crate) fn hash_key(secret: &[u8; 16], key: &str) -> u64 {
    hash_bytes(secret, key.as_bytes())
}

/// Hashes a key given as bytes, such as the internal key of a body part, with SipHash keyed by `secret`.
pub(crate) fn hash_bytes(secret: &[u8; 16], key: &[u8]) -> u64 {
    let mut hasher = SipHasher13::new_with_key(secret);
    hasher.write(key);
    hasher.finish()
}
