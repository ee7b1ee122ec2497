//! What the list of a commit's files says about a repository of a model hub.
mod list;
mod raw;
mod request;
mod sorted;

pub(crate) use list::ListEntry;
pub use list::{ListError, ListSearch, ListedFile};
pub use raw::{file_of_raw, raw_pointer};
pub use request::{HubQuestion, HubRepository, HubRequest};
pub use sorted::SortedFiles;
