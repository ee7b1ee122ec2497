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
mod page_choice;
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
pub use page_choice::{StoredPage, choose_pages};
pub use rules::{ArtifactShape, KindRules, PackagePage, PageEdit};
pub use stored::{RecordReason, StoredRecord, TagTarget};

use crate::preset::Preset;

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

    /// How its versions are put together.
    pub fn shape(self) -> ArtifactShape {
        self.rules().shape()
    }
}

impl ArtifactShape {
    /// The shape of a mirror's artifacts. `None`: they have no records.
    pub fn of(preset: &dyn Preset) -> Option<Self> {
        RecordKind::of(preset.about().name).map(RecordKind::shape)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The path of a hit asks the preset, which is cheaper than finding the kind.
    #[test]
    fn each_kind_has_a_preset_that_agrees_with_its_shape() {
        for kind in RecordKind::ALL {
            let preset = crate::presets::named(kind.name()).expect("a preset");
            let expected = match kind.shape() {
                ArtifactShape::Model => (true, true, false),
                ArtifactShape::Image => (false, true, false),
                ArtifactShape::Package => (false, false, true),
            };
            assert_eq!(
                (preset.is_hub(), preset.has_blobs(), preset.has_index_pages()),
                expected,
                "{kind:?}"
            );
        }
    }
}
