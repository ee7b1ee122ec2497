//! The limit on nesting in archives. Validating, deserialising and dropping a value all recurse once for each level.
use std::num::NonZeroUsize;

use rkyv::validation::archive::ArchiveValidator;

/// Maximum nesting depth of an archive. Deeper input fails validation, so that it cannot overflow the stack.
///
/// The root counts as one level. Each pointer adds a level: a `Box`, a `Vec`, a map, or a string longer than eight bytes.
///
/// Large values need more stack per level. If the archived root type is larger than 256 bytes, the limit is therefore `max(16, 64 KiB /
/// size)`, where `size` excludes data behind pointers.
///
/// The limit suits a 2 MiB stack, even in a debug build. It ignores the sizes of types behind pointers, so keep arrays of several KiB out
/// of recursive types, or box them. Encoding has no depth limit, and can produce an archive that is too deep to read.
pub const MAX_DEPTH: usize = 256;

const MIN_DEPTH: usize = 16;
/// The stack budget in bytes from which an archive's depth limit is derived, by dividing it by the size of the root type. It is far below
/// the real stack size, because a debug build keeps about ten copies of each level's value on the stack.
const STACK_BUDGET_BYTES: usize = 64 << 10;

/// Maximum nesting depth of an archive whose root has the archived type `A`.
pub(crate) const fn max_depth<A>() -> usize {
    match STACK_BUDGET_BYTES.checked_div(size_of::<A>()) {
        Some(..MIN_DEPTH) => MIN_DEPTH,
        Some(levels @ ..MAX_DEPTH) => levels,
        _ => MAX_DEPTH,
    }
}

/// Creates an archive validator with a maximum nesting depth of `levels`.
#[inline]
pub(crate) fn validator(bytes: &[u8], levels: usize) -> ArchiveValidator<'_> {
    // Pass `levels + 1`, because rkyv decrements its limit at each level and fails when the limit would reach zero.
    ArchiveValidator::with_max_depth(bytes, Some(NonZeroUsize::MIN.saturating_add(levels)))
}
