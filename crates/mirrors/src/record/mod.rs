//! Artifact records, and the index pages and API responses that the node generates from them.
//!
//! ```text
//!   pages and lists of a service --> KindRules::describe --> ArtifactRecord --> a bundle
//!                                                                 |
//!                                                            StoredRecord --> PackagePage, lists, tags and referrers
//! ```
//! Each kind implements [`KindRules`] in its own folder.
pub(crate) mod artifact;
mod labels;
pub(crate) mod names;
mod package_labels;
mod page_choice;
mod page_excerpt;
mod page_writer;
mod readers;
pub(crate) mod rules;
mod stored;

pub use crate::document::parse_bounded;
pub use crate::entry::ServiceEntry;
pub use crate::kind::RecordKind;
pub use crate::kinds::hub::card::{CardError, card_description};
pub use crate::kinds::hub::entries::description_in;
pub use crate::kinds::hub::record::{file_table, hub_response, own_commit};

pub use crate::kinds::oci::record as image;
pub(crate) use artifact::MAX_ALIASES;
pub use artifact::{ArtifactRecord, IndexRow, RecordedFile, Referrer};
pub use labels::VersionLabels;
pub use names::{encoded_path, is_safe_path};
pub(crate) use names::{is_lower_hex, is_safe_relative_path};
pub use package_labels::{LabelChange, LabelEdit, LabelError, PackageLabels};
pub use page_choice::{PageRating, StoredPage, choose_pages};
pub use page_excerpt::{PageEntry, PageExcerpt, PageSyntax};
pub use page_writer::PageWriter;
pub use readers::{Audience, FileReaders};
pub use rules::{KindRules, PackagePage, PageAddition, PageEdits, PageMergeMode};
pub use stored::{RecordReason, StoredRecord, TagTarget};
