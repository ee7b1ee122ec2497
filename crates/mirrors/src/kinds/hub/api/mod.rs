//! Answers Hugging Face API requests from a commit's file listing.
mod list;
mod raw;
mod request;
mod sorted;
mod table;
mod tag;

pub(crate) use list::ListEntry;
pub use list::{ListError, ListedFile, ListingScanner};
pub use raw::{raw_pointer, raw_to_resolve_path};
pub use request::{HubQuery, HubRepository, HubRequest};
pub use sorted::SortedFiles;
pub use table::{FileTable, TableRow};
pub(crate) use tag::{has_linked_size, stated_digest};
pub use tag::{is_linked_file, list_overrides};
