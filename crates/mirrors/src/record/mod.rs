//! Artifact records, and the index pages and API responses that the node generates from them.
//!
//! ```text
//!   pages and lists of a service --> KindRules::describe --> ArtifactRecord --> a bundle
//!                                                                 |
//!                                                            StoredRecord --> PackagePage, lists, tags and referrers
//! ```
//! To add an artifact kind, implement [`KindRules`] in a new file and add a variant to [`RecordKind`].
mod artifact;
mod card;
mod hub;
mod hub_entries;
pub mod image;
mod listing;
mod names;
mod npm;
mod page_choice;
mod page_excerpt;
mod page_writer;
mod pypi;
mod pypi_head;
mod pypi_link;
mod readers;
mod releases;
mod rules;
mod stored;

pub use crate::document::parse_bounded;
pub use crate::entry::ServiceEntry;
pub use crate::kind::RecordKind;
pub(crate) use artifact::MAX_ALIASES;
pub use artifact::{ArtifactRecord, RecordedFile, Referrer};
pub use card::{CardError, card_description};
pub use hub::{file_table, hub_response, own_commit};
pub use hub_entries::description_in;
pub use listing::{ListingReader, PageListing};
pub use names::{encoded_path, is_safe_path};
pub(crate) use names::{is_lower_hex, is_safe_relative_path};
pub use npm::{is_abbreviated, version_sort_key};
pub(crate) use npm::{tarball_name, to_recorded_entry};
pub use page_choice::{StoredPage, choose_pages};
pub use page_excerpt::{PageEntry, PageExcerpt};
pub use page_writer::PageWriter;
pub use readers::{Audience, FileReaders};
pub use releases::{ReleaseDate, ReleaseList, ReleaseReader, parse_time};
pub use rules::{KindRules, PackagePage, PageAddition, PageEdits, PageMergeMode};
pub use stored::{RecordReason, StoredRecord, TagTarget};

impl RecordKind {
    /// The rules for this kind's names, paths and documents.
    pub fn rules(self) -> &'static dyn KindRules {
        match self {
            Self::HuggingFace => &hub::ModelRules,
            Self::Docker => &image::ImageRules,
            Self::PyPi => &pypi::PypiRules,
            Self::Npm => &npm::NpmRules,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_has_the_name_of_a_preset() {
        for kind in RecordKind::ALL {
            assert_eq!(kind.preset().about().name, kind.name());
            assert_eq!(kind.preset().record_kind(), Some(*kind));
        }
    }
}
