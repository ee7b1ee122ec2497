//! Access to the thread-local pool with plain `BytesMut` values, which the caller must return explicitly.
//!
//! The fast paths move a buffer only as a whole, and never inside an `Option`. Otherwise the compiler loads it in other pieces than it has
//! stored, and the store-forwarding stalls double the time. `ManuallyDrop` saves the destructor of placeholders, which own no memory.
use std::mem::ManuallyDrop;

use bytes::BytesMut;

use super::pool::{SIZES, allocate, class_for, class_of, has_room, is_oversized, with_local};

/// Takes an empty [`BytesMut`] with room for `size` bytes from this thread's pool. Pass it to [`return_buffer`] for reuse; dropping it
/// frees the memory. [`take_buffer`](crate::packet::take_buffer) recycles its buffer on drop.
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
    let mut buffer = ManuallyDrop::new(BytesMut::new());
    let taken = with_local(|local| {
        let stack = &mut local.unboxed[class_for(size)?];
        buffer = ManuallyDrop::new(stack.remove(stack.len().checked_sub(1)?));
        local.stats.hits += 1;
        Some(())
    });
    if taken.flatten().is_some() {
        ManuallyDrop::into_inner(buffer)
    } else {
        unbox_or_allocate(size)
    }
}

#[cold]
fn unbox_or_allocate(size: usize) -> BytesMut {
    let idle = with_local(|local| {
        let mut boxed = local.take(size)?;
        let buffer = std::mem::take(&mut *boxed);
        if local.empty.len() < local.empty.capacity() {
            local.empty.push(boxed);
        }
        Some(buffer)
    });
    idle.flatten().unwrap_or_else(|| allocate(size))
}

/// Returns a buffer to this thread's pool, whether it came from there or not. The buffer joins the largest size class that its capacity
/// covers. Memory that was split off or advanced over is reclaimed if no other handle uses it. The buffer is freed if it is too small or
/// too large, or if its class has reached [`PER_CLASS`](crate::packet::PER_CLASS).
#[inline(always)]
#[expect(clippy::inline_always, reason = "a call would move the buffer once more")]
pub fn return_buffer(buffer: BytesMut) {
    let mut buffer = ManuallyDrop::new(buffer);
    let kept = with_local(|local| {
        let class = SIZES.iter().position(|size| *size == buffer.capacity())?;
        let stack = &mut local.unboxed[class];
        if !has_room(stack, &local.idle[class]) {
            return None;
        }
        let pushed = stack.push_mut(std::mem::take(&mut *buffer));
        // A needless store of the length would stall the next `get_buffer`.
        if !pushed.is_empty() {
            pushed.clear();
        }
        if is_oversized(pushed) {
            stack.pop();
            local.stats.drops += 1;
        } else {
            local.stats.returns += 1;
        }
        Some(())
    });
    if kept.flatten().is_none() {
        return_slow(ManuallyDrop::into_inner(buffer));
    }
}

#[cold]
fn return_slow(mut buffer: BytesMut) {
    buffer.clear();
    let class = class_of(&mut buffer);
    with_local(|local| local.admit(class).map(|class| local.unboxed[class].push(buffer)));
}
