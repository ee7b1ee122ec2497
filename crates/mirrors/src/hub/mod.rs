//! Answers Hugging Face API requests from a commit's file listing.
mod list;
mod raw;
mod request;
mod sorted;

pub(crate) use list::ListEntry;
pub use list::{ListError, ListSearch, ListedFile};
pub use raw::{file_of_raw, raw_pointer};
pub use request::{HubQuestion, HubRepository, HubRequest};
pub use sorted::SortedFiles;
