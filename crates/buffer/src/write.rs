//! `io::Write` for the buffers of a fixed capacity.
use std::io;

use crate::copy::{Reason, copy_counted, count_copied};
use crate::error::BufferError;
use crate::raw::buf_mut::FixedBuffer;

/// Appends as much as fits, and returns the number of bytes.
#[inline]
pub(crate) fn write(buffer: &mut impl FixedBuffer, bytes: &[u8]) -> usize {
    let written = copy_counted(buffer.spare(), bytes, Reason::Cursor);
    buffer.mark_filled(written);
    written
}

/// Appends all of `bytes`. If they do not fit, fails and appends nothing.
#[inline]
pub(crate) fn write_all(buffer: &mut impl FixedBuffer, bytes: &[u8]) -> io::Result<()> {
    let Some(place) = buffer.spare().get_mut(..bytes.len()) else {
        return Err(beyond_capacity(bytes.len(), buffer.spare_len()));
    };
    place.copy_from_slice(bytes);
    buffer.mark_filled(bytes.len());
    count_copied(bytes.len(), Reason::Cursor);
    Ok(())
}

#[cold]
fn beyond_capacity(len: usize, capacity: usize) -> io::Error {
    io::Error::new(io::ErrorKind::WriteZero, BufferError::BeyondCapacity { len, capacity })
}

/// Implements `io::Write` for a type that is [`FixedBuffer`].
macro_rules! fixed_write {
    ($buffer:ty $(, const $size:ident)?) => {
        /// Appends after the filled bytes, and counts the copy under [`Reason::Cursor`](crate::Reason::Cursor). The buffer never grows:
        /// `write` takes as much as fits, and `write_all` fails with `WriteZero` and changes nothing unless everything fits.
        impl$(<const $size: usize>)? std::io::Write for $buffer {
            #[inline]
            fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
                Ok($crate::write::write(self, bytes))
            }

            #[inline]
            fn write_all(&mut self, bytes: &[u8]) -> std::io::Result<()> {
                $crate::write::write_all(self, bytes)
            }

            fn flush(&mut self) -> std::io::Result<()> {
                Ok(())
            }
        }
    };
}

pub(crate) use fixed_write;
