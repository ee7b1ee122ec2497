//! Fields of headers whose length has been checked.

/// Reads `N` bytes at offset `at`. The caller must check the length first, because an out-of-bounds read returns zeros instead of
/// panicking. For arrays of known size, the compiler removes the bounds check.
#[inline(always)]
#[expect(
    clippy::inline_always,
    reason = "it vanishes only when inlined: a header has a dozen fields"
)]
pub(crate) fn field<const N: usize>(bytes: &[u8], at: usize) -> [u8; N] {
    match bytes.get(at..).and_then(|rest| rest.first_chunk()) {
        Some(field) => *field,
        None => [0; N],
    }
}

/// Reads a big-endian number of 16 bits.
#[inline]
pub(crate) fn be16(bytes: &[u8], at: usize) -> u16 {
    u16::from_be_bytes(field(bytes, at))
}

/// Reads a big-endian number of 32 bits.
#[inline]
pub(crate) fn be32(bytes: &[u8], at: usize) -> u32 {
    u32::from_be_bytes(field(bytes, at))
}

/// Writes fields one after the other into a slice that is long enough.
pub struct FieldWriter<'a>(pub(crate) &'a mut [u8]);

impl FieldWriter<'_> {
    #[inline]
    pub(crate) fn put(&mut self, bytes: &[u8]) {
        let room = std::mem::take(&mut self.0);
        // The split always succeeds, because the caller has checked that the slice is long enough.
        if let Some((target, rest)) = room.split_at_mut_checked(bytes.len()) {
            target.copy_from_slice(bytes);
            self.0 = rest;
        }
    }
}
