//! `BufMut` for the buffers of this crate. The trait is unsafe, so its implementations are written here.

/// A buffer of a fixed capacity that is filled from its start. All of its memory is initialised.
pub(crate) trait FixedBuffer {
    /// The length of [`Self::spare`].
    fn spare_len(&self) -> usize;
    /// The memory after the filled bytes.
    fn spare(&mut self) -> &mut [u8];
    /// Counts the first `len` bytes of [`Self::spare`] as filled. The caller has checked that there are that many.
    fn mark_filled(&mut self, len: usize);
}

/// Implements `BufMut` for a type that is [`FixedBuffer`].
macro_rules! fixed_buf_mut {
    ($buffer:ty $(, const $size:ident)?) => {
        /// Appends after the filled bytes. The buffer never grows, so the `put` methods panic beyond `remaining_mut`, as they do for a
        /// slice. Bytes left from an earlier use cannot be read through this trait.
        #[allow(unsafe_code, reason = "argued in raw/buf_mut.rs")]
        // SAFETY: a chunk is a borrowed slice of `remaining_mut` bytes, and `UninitSlice` lets nothing uninitialised be written to it.
        unsafe impl$(<const $size: usize>)? bytes::BufMut for $buffer {
            #[inline]
            fn remaining_mut(&self) -> usize {
                self.spare_len()
            }

            #[inline]
            fn chunk_mut(&mut self) -> &mut bytes::buf::UninitSlice {
                bytes::buf::UninitSlice::new(self.spare())
            }

            // SAFETY: the memory is initialised already, so a wrong `len` can expose no uninitialised byte.
            #[inline]
            unsafe fn advance_mut(&mut self, len: usize) {
                let room = self.spare_len();
                assert!(len <= room, "cannot advance by {len} bytes in a buffer with room for {room}");
                self.mark_filled(len);
            }
        }
    };
}

/// Implements `BufMut` for a type that dereferences to a `BytesMut`.
macro_rules! forward_buf_mut {
    ($buffer:ty) => {
        /// Appends to the `BytesMut`, which grows if it has to.
        #[allow(unsafe_code, reason = "argued in raw/buf_mut.rs")]
        // SAFETY: every call goes to the same `BytesMut`, which keeps the trait's promises.
        unsafe impl bytes::BufMut for $buffer {
            #[inline]
            fn remaining_mut(&self) -> usize {
                bytes::BytesMut::remaining_mut(self)
            }

            #[inline]
            fn chunk_mut(&mut self) -> &mut bytes::buf::UninitSlice {
                bytes::BytesMut::chunk_mut(self)
            }

            // SAFETY: it asks of its caller what `BytesMut` asks.
            #[inline]
            unsafe fn advance_mut(&mut self, len: usize) {
                // SAFETY: the caller has initialised `len` bytes of the chunk, which is that of the `BytesMut`.
                unsafe { bytes::BytesMut::advance_mut(self, len) }
            }

            // Forward `put`, `put_slice` and `put_bytes` too. Unlike the trait's defaults, the `BytesMut` versions reserve space only once,
            // and `put` can take over the source's memory.
            #[inline]
            fn put<T: bytes::Buf>(&mut self, source: T) {
                bytes::BytesMut::put(self, source);
            }

            #[inline]
            fn put_slice(&mut self, source: &[u8]) {
                bytes::BytesMut::put_slice(self, source);
            }

            #[inline]
            fn put_bytes(&mut self, value: u8, count: usize) {
                bytes::BytesMut::put_bytes(self, value, count);
            }
        }
    };
}

pub(crate) use {fixed_buf_mut, forward_buf_mut};
