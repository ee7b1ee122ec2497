//! All that is particular to one kind of service, in one folder or file each, and the list of the kinds.
mod apt;
pub(crate) mod conda;
mod crates;
mod github;
mod go;
pub(crate) mod hub;
mod maven;
pub(crate) mod npm;
pub(crate) mod oci;
pub(crate) mod pypi;

pub(crate) use self::apt::ADVICE as APT_ADVICE;
pub(crate) use self::oci::preset::OLLAMA;
use crate::preset::Family;
use crate::preset::Preset;
use crate::preset::plain::PlainRules;
use crate::record::KindRules;
use crate::record::RecordKind;

/// All presets, in the order in which messages list them.
pub static PRESETS: [&dyn Preset; 10] = [
    &hub::preset::HuggingFace,
    &oci::preset::Docker,
    &github::preset::GitHub,
    &pypi::preset::PyPi,
    &npm::preset::Npm,
    &crates::preset::Crates,
    &go::preset::Go,
    &maven::preset::Maven,
    &conda::preset::Conda,
    &apt::preset::Apt,
];

/// Finds a preset by name, ignoring case.
pub fn find_preset(name: &str) -> Option<&'static dyn Preset> {
    PRESETS.into_iter().find(|preset| preset.about().name.eq_ignore_ascii_case(name))
}

impl RecordKind {
    /// The preset of the mirrors that have such records.
    pub fn preset(self) -> &'static dyn Preset {
        match self {
            Self::HuggingFace => &hub::preset::HuggingFace,
            Self::Docker => &oci::preset::Docker,
            Self::PyPi => &pypi::preset::PyPi,
            Self::Npm => &npm::preset::Npm,
            Self::Crates => &crates::preset::Crates,
            Self::Go => &go::preset::Go,
            Self::Maven => &maven::preset::Maven,
            Self::Apt => &apt::preset::Apt,
            Self::GitHub => &github::preset::GitHub,
            Self::Conda => &conda::preset::Conda,
        }
    }

    /// The rules for this kind's names, paths and documents.
    pub fn rules(self) -> &'static dyn KindRules {
        match self {
            Self::HuggingFace => &hub::record::ModelRules,
            Self::Docker => &oci::record::ImageRules,
            Self::PyPi => &pypi::record::PypiRules,
            Self::Npm => &npm::record::NpmRules,
            Self::Crates => &crates::record::CrateRules,
            Self::Go => &PlainRules(&go::preset::Go),
            Self::Maven => &PlainRules(&maven::preset::Maven),
            Self::Apt => &PlainRules(&apt::preset::Apt),
            Self::GitHub => &PlainRules(&github::preset::GitHub),
            Self::Conda => &PlainRules(&conda::preset::Conda),
        }
    }

    /// The family of [`Self::preset`].
    pub fn family(self) -> Family {
        self.preset().family()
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
