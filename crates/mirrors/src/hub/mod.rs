//! What the list of a commit's files says about a repository of a model hub.
mod list;
mod request;

pub use list::{ListError, ListSearch, ListedFile};
pub use request::{HubQuestion, HubRepository, HubRequest};
