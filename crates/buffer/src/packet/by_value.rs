//! Access to the thread-local pool with plain `BytesMut` values, which the caller must return explicitly.
//!
//! The fast paths keep a buffer's fields in registers, because a wide load after narrow stores causes a store-forwarding stall. An `Option`
//! around the buffer would prevent that. `ManuallyDrop` saves the destructor of placeholders, which own no memory.
use std::mem::ManuallyDrop;

use bytes::BytesMut;

use super::pool::{SIZES, UnboxedStack, allocate, class_for, class_of, is_oversized, with_local};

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
    with_local(|local| {
        let UnboxedStack { first, rest } = &mut local.unboxed[class_for(size)?];
        if let Some(first) = first.take() {
            buffer = ManuallyDrop::new(first);
        } else {
            buffer = ManuallyDrop::new(rest.remove(rest.len().checked_sub(1)?));
        }
        local.stats.hits += 1;
        Some(())
    });
    if buffer.capacity() == 0 {
        buffer = ManuallyDrop::new(unbox_or_allocate(size));
    }
    // The buffer is empty, but this makes the compiler move its fields one by one.
    buffer.clear();
    ManuallyDrop::into_inner(buffer)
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
    buffer.clear();
    if let Some(class) = SIZES.iter().position(|size| *size == buffer.capacity())
        && (put::<true>(&mut buffer, class) || put::<false>(&mut buffer, class))
    {
        return;
    }
    return_slow(ManuallyDrop::into_inner(buffer));
}

/// Moves `buffer` into the `FIRST` place of its class, or behind the rest. Returns `false` if there is no room. A closure that tried both
/// would be too large to inline.
#[inline(always)]
#[expect(clippy::inline_always, reason = "a call would move the buffer once more")]
fn put<const FIRST: bool>(buffer: &mut BytesMut, class: usize) -> bool {
    let done = with_local(|local| {
        let has_room = local.has_room(class);
        let stack = &mut local.unboxed[class];
        let placed = if FIRST && has_room && stack.first.is_none() {
            stack.first.get_or_insert_with(|| std::mem::take(buffer))
        } else if !FIRST && has_room && stack.rest.len() < stack.rest.capacity() {
            stack.rest.push_mut(std::mem::take(buffer))
        } else {
            return false;
        };
        if is_oversized(placed) {
            drop_oversized(stack);
            local.stats.drops += 1;
        } else {
            local.stats.returns += 1;
        }
        true
    });
    done == Some(true)
}

#[cold]
fn return_slow(mut buffer: BytesMut) {
    let class = class_of(&mut buffer);
    with_local(|local| local.admit(class).map(|class| local.unboxed[class].rest.push(buffer)));
}

#[cold]
#[inline(never)]
fn drop_oversized(stack: &mut UnboxedStack) {
    stack.first.take_if(is_oversized);
    stack.rest.pop_if(is_oversized);
}
