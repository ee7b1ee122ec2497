//! Reads lock files, and chooses the files of their packages that some machines need. It resolves nothing and does no I/O.
//!
//! A condition that the description of a [`Machine`] does not decide counts as met, because a surplus file only takes space, whereas a
//! missing one fails an installation at a site that cannot fetch it.
mod file;
mod gaps;
mod machine;
mod marker;
mod npm;
mod npm_entry;
mod npm_optional;
mod package;
mod pip_options;
mod pnpm;
mod poetry;
mod pylock;
mod requirements;
#[cfg(test)]
mod tests;
mod text;
mod toml_parts;
mod tree;
mod unread;
mod uv;
mod yarn;

pub use self::file::LockFormat;
pub(crate) use self::gaps::WheelGap;
pub use self::machine::{Machine, PythonVersion};
pub use self::package::{Lock, LockedPackage, OfferedFile};
pub use self::text::MAX_FILE_BYTES;
