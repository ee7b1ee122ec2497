//! Entity tags (RFC 9110 §8.8.3): made from the digest of the body, compared strongly or weakly.
use straightway_cache::ObjectMeta;

pub use straightway_caching::etag::{Comparison, EntityTag, list};

/// The number of SHA-256 bytes used in an `ETag`: 128 bits, written as 32 hex digits.
const TAG_DIGEST_BYTES: usize = 16;

/// Returns a stored object's `ETag`, including the quotes. It is a strong tag derived from the digest. An object without a digest gets a
/// weak tag from its store time and length, so that clients cannot combine ranges of different versions.
pub fn of(meta: &ObjectMeta) -> String {
    meta.digest
        .as_ref()
        .map_or_else(|| format!("W/\"{:x}-{:x}\"", meta.stored_ms, meta.len), of_digest)
}

/// Returns the strong `ETag`, including the quotes, for a body with this SHA-256 digest.
pub fn of_digest(digest: &[u8; 32]) -> String {
    let mut tag = String::with_capacity(2 * TAG_DIGEST_BYTES + 2);
    tag.push('"');
    for byte in &digest[..TAG_DIGEST_BYTES] {
        for nibble in [byte >> 4, byte & 15] {
            tag.push(char::from_digit(u32::from(nibble), 16).unwrap_or('0'));
        }
    }
    tag.push('"');
    tag
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tags_come_from_the_first_half_of_the_digest() {
        let mut digest = [0xab; 32];
        digest[15] = 0x01;
        assert_eq!(of_digest(&digest), format!("\"{}01\"", "ab".repeat(15)));
    }
}
