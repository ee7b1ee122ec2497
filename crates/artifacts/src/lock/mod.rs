//! Parses lock files, and selects the package files that the target machines need. It resolves no dependencies and does no I/O.
//!
//! A condition that cannot be evaluated for a [`TargetMachine`] counts as met. An extra file only takes space, but a missing file breaks the
//! installation at a site that cannot download it.
mod file;
mod gaps;
mod location;
mod locator;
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
pub use self::location::IndexLocation;
pub use self::locator::{IndexLocator, main_mirror};
pub(crate) use self::locator::{default_index, selects_no_host};
pub use self::machine::{PythonVersion, TargetMachine};
pub(crate) use self::package::describe_index;
pub use self::package::{LockedPackage, OfferedFile, ParsedLockFile};
pub use self::text::MAX_FILE_BYTES;
