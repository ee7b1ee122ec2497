//! The keyed hash that stands for a key in the index and in the headers of extents.
use std::hash::Hasher;

use siphasher::sip::SipHasher13;

/// The hash of an object's key. Without the cache's secret, no client can make two keys collide.
pub(crate) fn hash_key(secret: &[u8; 16], key: &str) -> u64 {
    hash_bytes(secret, key.as_bytes())
}

/// As [`hash_key`], for a key given as bytes, such as the internal key of a body part.
pub(crate) fn hash_bytes(secret: &[u8; 16], key: &[u8]) -> u64 {
    let mut hasher = SipHasher13::new_with_key(secret);
    hasher.write(key);
    hasher.finish()
}
