//! Finds the mirrors that serve the indexes which a lock file names.
mod locator;

pub use self::locator::{IndexLocator, main_mirror};
pub(crate) use self::locator::{default_index, selects_no_host};
