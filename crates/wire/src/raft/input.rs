//! The forms in which the decoder takes its input.
use std::ops::Range;

use bytes::Bytes;

use super::input_copy::copy_input;

mod sealed {
    pub trait Sealed {}
}

/// Input for the Raft message decoder. Decoded messages share the memory of a [`Bytes`] input. A borrowed input is copied once, and only if
/// the message contains a payload.
pub trait IntoWireBytes: sealed::Sealed {
    /// The whole input.
    #[doc(hidden)]
    fn whole(&self) -> &[u8];
    /// Returns `range` of the input as [`Bytes`]. Borrowed input is copied into `shared` on the first call, and later calls slice that
    /// copy. Panics if `range` is out of bounds.
    #[doc(hidden)]
    fn share(&self, shared: &mut Option<Bytes>, range: Range<usize>) -> Bytes;
}

macro_rules! owned {
    ($type:ty) => {
        impl sealed::Sealed for $type {}
        impl IntoWireBytes for $type {
            fn whole(&self) -> &[u8] {
                self
            }

            #[inline]
            fn share(&self, _shared: &mut Option<Bytes>, range: Range<usize>) -> Bytes {
                self.slice(range)
            }
        }
    };
}
owned!(Bytes);
owned!(&Bytes);

macro_rules! borrowed {
    ($type:ty $(, $n:ident)?) => {
        impl $(<const $n: usize>)? sealed::Sealed for $type {}
        impl $(<const $n: usize>)? IntoWireBytes for $type {
            fn whole(&self) -> &[u8] {
                self.as_ref()
            }

            fn share(&self, shared: &mut Option<Bytes>, range: Range<usize>) -> Bytes {
                shared.get_or_insert_with(|| copy_input(self.as_ref())).slice(range)
            }
        }
    };
}
borrowed!(&[u8]);
borrowed!(&Vec<u8>);
borrowed!(&[u8; N], N);
