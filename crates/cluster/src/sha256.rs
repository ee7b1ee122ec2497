//! The SHA-256 of objects and snapshots.
use ring::digest::{Context, SHA256};

pub(crate) fn digest(bytes: &[u8]) -> [u8; 32] {
    let mut hasher = Context::new(&SHA256);
    hasher.update(bytes);
    finish(hasher)
}

pub(crate) fn finish(hasher: Context) -> [u8; 32] {
    let digest = hasher.finish();
    std::array::from_fn(|index| digest.as_ref()[index])
}
