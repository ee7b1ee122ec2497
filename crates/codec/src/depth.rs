//! The limit on nesting in archives. Validating, deserialising and dropping a value all recurse once for each level.
use std::num::NonZeroUsize;

use rkyv::validation::archive::ArchiveValidator;

/// Maximum nesting depth of an archive. Deeper input fails validation, so that it cannot overflow the stack.
///
/// The root is one level. Each pointer below it adds one: a `Box`, a `Vec`, a map, a text of more than eight bytes.
///
/// Large values need more stack for each level. So a type whose archived form has more than 256 bytes, without the data
/// that it points to, gets 64 KiB divided by that size, but at least 16 levels.
///
/// The limit suits a stack of 2 MiB, also in a debug build. It cannot see the size of a type behind a pointer, so keep
/// arrays of several KiB out of recursive types, or box them. Encoding has no limit, and can write an archive that is too
/// deep to be read.
pub const MAX_DEPTH: usize = 256;

const MIN_DEPTH: usize = 16;
/// Stack budget that limits nesting: `depth * size of the root type` should not exceed this many bytes. A debug build keeps about ten
/// copies of each level's value on the stack.
const PATH_BYTES: usize = 64 << 10;

/// Maximum nesting depth of an archive whose root has the archived type `A`.
pub(crate) const fn max_depth<A>() -> usize {
    match PATH_BYTES.checked_div(size_of::<A>()) {
        Some(..MIN_DEPTH) => MIN_DEPTH,
        Some(levels @ ..MAX_DEPTH) => levels,
        _ => MAX_DEPTH,
    }
}

/// Creates an archive validator with a maximum nesting depth of `levels`.
#[inline]
pub(crate) fn validator(bytes: &[u8], levels: usize) -> ArchiveValidator<'_> {
    // rkyv refuses the level at which its count would reach zero.
    ArchiveValidator::with_max_depth(bytes, Some(NonZeroUsize::MIN.saturating_add(levels)))
}
