//! Reads lock files, and chooses the files of their packages that some machines need. It resolves nothing and does no I/O.
//!
//! A condition that the description of a [`Machine`] does not decide counts as met, because a surplus file only takes space, whereas a
//! missing one fails an installation at a site that cannot fetch it.
mod file;
mod machine;
mod marker;
mod npm;
mod package;
mod pylock;
mod requirements;
#[cfg(test)]
mod tests;
mod uv;

pub use self::file::LockFormat;
pub use self::machine::{Machine, PythonVersion};
pub use self::package::{Lock, LockedPackage, OfferedFile};
