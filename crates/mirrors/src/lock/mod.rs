//! Parses lock files, and selects the package files that the target machines need. It resolves no dependencies and does no I/O.
//!
//! A condition that cannot be evaluated for a [`TargetMachine`] counts as met. An extra file only takes space, but a missing file breaks the
//! installation at a site that cannot download it.
mod format;
#[cfg(test)]
pub(crate) mod tests;
mod unread;

pub use self::format::LockFormat;
pub use crate::preset::locks::gaps::WheelGap;
pub use crate::preset::locks::hash::LockHash;
pub use crate::preset::locks::location::IndexLocation;
pub use crate::preset::locks::machine::{PythonVersion, TargetMachine};
pub use crate::preset::locks::package::{
    BuildRules, LockedPackage, OfferedFile, ParsedLockFile, describe_index,
};
pub use crate::preset::locks::reader::LockReader;
pub use crate::preset::locks::text::MAX_FILE_BYTES;
