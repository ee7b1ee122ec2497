//! Access to the thread-local pool with plain `BytesMut` values, which the caller must return explicitly.
use bytes::BytesMut;

use super::pool::{ThreadBufferPool, allocate, class_of, has_spare_capacity, recycle, with_local};

/// Takes an empty [`BytesMut`] with room for `size` bytes from this thread's pool. Pass it to [`return_buffer`] for reuse; dropping it
/// frees the memory. [`take_buffer`](crate::packet::take_buffer) is faster, and recycles its buffer on drop.
///
/// ```
/// use straightway_buffer::packet::{get_buffer, return_buffer};
///
/// let mut buffer = get_buffer(300);
/// buffer.extend_from_slice(b"straightway");
/// return_buffer(buffer);
/// ```
///
/// # Panics
/// If there is no memory for `size` bytes, as [`BytesMut`] does.
#[inline]
pub fn get_buffer(size: usize) -> BytesMut {
    let idle = with_local(|local| {
        let mut boxed = local.take(size)?;
        let buffer = std::mem::take(&mut *boxed);
        if has_spare_capacity(&local.empty) {
            local.empty.push(boxed);
        }
        Some(buffer)
    });
    idle.flatten().unwrap_or_else(|| allocate(size))
}

/// Returns a buffer to this thread's pool, whether it came from there or not. The buffer joins the largest size class that its capacity
/// covers. Memory that was split off or advanced over is reclaimed if no other handle uses it. The buffer is freed if it is too small or
/// too large, or if its class has reached [`PER_CLASS`](crate::packet::PER_CLASS).
#[inline]
pub fn return_buffer(mut buffer: BytesMut) {
    buffer.clear();
    let class = class_of(&mut buffer);
    let kept = with_local(|ThreadBufferPool { idle, empty, stats }| {
        let stack = idle.get_mut(class?).filter(|stack| has_spare_capacity(stack))?;
        let mut boxed = empty.pop()?;
        std::mem::swap(&mut *boxed, &mut buffer);
        stack.push(boxed);
        stats.returns += 1;
        Some(())
    });
    if kept.flatten().is_some() {
        // After the swap, `buffer` is an empty placeholder that owns no memory. Forgetting it leaks nothing, and saves the call to its
        // destructor.
        std::mem::forget(buffer);
    } else {
        return_in_new_box(buffer);
    }
}

#[cold]
fn return_in_new_box(buffer: BytesMut) {
    recycle(Box::new(buffer));
}
