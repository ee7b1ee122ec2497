//! What the catalogue's page of a name needs besides the inventory: the order of its versions, and their descriptions.
mod description;
mod ranking;

pub use description::DescribingFiles;
pub use ranking::{label_of, rank_versions};
