//! The record of an artifact, and the documents that a service with just these artifacts would send.
//!
//! ```text
//!   pages and lists of a service --> KindRules::describe --> ArtifactRecord --> a bundle
//!                                                                 |
//!                                                            StoredRecord --> PackagePage, lists, tags and referrers
//! ```
//! A kind is one file that implements [`KindRules`], and a variant of [`RecordKind`].
mod artifact;
mod card;
mod hub;
mod hub_entries;
pub mod image;
mod names;
mod npm;
mod pypi;
mod pypi_head;
mod pypi_link;
mod rules;
mod stored;

pub use crate::entry::ServiceEntry;
pub(crate) use artifact::MAX_ALIASES;
pub use artifact::{ArtifactRecord, RecordKind, RecordedFile, Referrer};
pub use card::{CardError, card_description};
pub use hub::hub_answer;
pub use hub_entries::description_in;
pub use names::{encoded_path, is_path};
pub(crate) use names::{is_lower_hex, is_target};
pub use rules::{KindRules, PackagePage, PageEdit};
pub use stored::{RecordReason, StoredRecord, TagTarget};

/// Makes the list of all kinds from the arms of a `match`, so that the compiler notices a kind that the list would lack.
macro_rules! rules_of_kinds {
    ($($kind:ident => $rules:expr,)*) => {
        /// Every kind.
        pub const ALL: &[Self] = &[$(Self::$kind),*];

        /// What tells it from the other kinds.
        pub fn rules(self) -> &'static dyn KindRules {
            match self {
                $(Self::$kind => &$rules,)*
            }
        }
    };
}

impl RecordKind {
    rules_of_kinds! {
        HuggingFace => hub::Models,
        Docker => image::Images,
        PyPi => pypi::Releases,
        Npm => npm::Packages,
    }

    /// The kind of the mirror with this name.
    pub fn of(preset: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|kind| kind.name() == preset)
    }

    /// Its name in `--mirror`.
    pub fn name(self) -> &'static str {
        self.rules().name()
    }
}
