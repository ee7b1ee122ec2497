//! Finds the mirrors that serve the indexes which a lock file names.
mod locator;

pub use self::locator::{IndexLocator, main_mirror};
pub(crate) use self::locator::{default_index, has_index_folders, selects_no_host};
