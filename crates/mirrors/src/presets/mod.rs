//! The presets, one file each.
mod apt;
mod conda;
mod crates;
mod docker;
mod github;
mod go;
mod hub_access;
mod hub_writes;
mod huggingface;
mod maven;
pub(crate) mod npm;
pub(crate) mod npm_table;
pub(crate) mod pypi;
mod pypi_table;

pub(crate) use self::docker::OLLAMA;
use crate::preset::Family;
use crate::preset::Preset;
use crate::record::RecordKind;

/// All presets, in the order in which messages list them.
pub static PRESETS: [&dyn Preset; 10] = [
    &huggingface::HuggingFace,
    &docker::Docker,
    &github::GitHub,
    &pypi::PyPi,
    &npm::Npm,
    &crates::Crates,
    &go::Go,
    &maven::Maven,
    &conda::Conda,
    &apt::Apt,
];

/// Finds a preset by name, ignoring case.
pub fn find_preset(name: &str) -> Option<&'static dyn Preset> {
    PRESETS.into_iter().find(|preset| preset.about().name.eq_ignore_ascii_case(name))
}

impl RecordKind {
    /// The preset of the mirrors that have such records.
    pub fn preset(self) -> &'static dyn Preset {
        match self {
            Self::HuggingFace => &huggingface::HuggingFace,
            Self::Docker => &docker::Docker,
            Self::PyPi => &pypi::PyPi,
            Self::Npm => &npm::Npm,
        }
    }

    /// The family of [`Self::preset`].
    pub fn family(self) -> Family {
        self.preset().family()
    }
}
