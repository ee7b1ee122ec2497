//! Runs scans of the [inventory](crate::inventory), and finds artifacts by the names that commands take.
mod finder;
mod holdings;
mod scanner;

pub use finder::{Finder, no_match_text};
pub(crate) use scanner::{InventoryScanner, MAX_CONCURRENT_SCANS};
