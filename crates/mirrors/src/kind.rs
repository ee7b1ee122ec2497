//! The kinds of artifacts and their shapes, which presets and records both follow.
use serde::{Deserialize, Serialize};

/// The mirror kinds for which the node records artifact versions and their files.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RecordKind {
    /// Models, datasets, spaces and kernels.
    HuggingFace,
    /// Images, and all else that an OCI registry holds.
    Docker,
    /// Python packages.
    PyPi,
    /// Packages of npm.
    Npm,
}

/// The structure of an artifact version. Code shared between mirror kinds branches on the shape instead of the kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ArtifactShape {
    /// A commit of a hub, with a list of its files and folders.
    Model,
    /// OCI manifests that refer to blobs by digest. Bundles carry the manifests unchanged, and the artifact record is derived from them.
    Image,
    /// Files that a [`PackagePage`](crate::record::PackagePage) links to.
    Package,
}

/// Makes the list of all kinds from the arms of a `match`, so that the compiler notices a kind that the list would lack.
macro_rules! kinds {
    ($($kind:ident => ($name:literal, $shape:ident),)*) => {
        /// Every kind.
        pub const ALL: &[Self] = &[$(Self::$kind),*];

        /// The kind of the mirror with this name.
        #[inline]
        pub fn of(preset: &str) -> Option<Self> {
            match preset {
                $($name => Some(Self::$kind),)*
                _ => None,
            }
        }

        /// The kind's name in `--mirror`.
        pub fn name(self) -> &'static str {
            match self {
                $(Self::$kind => $name,)*
            }
        }

        /// How the kind's versions are put together.
        #[inline]
        pub fn shape(self) -> ArtifactShape {
            match self {
                $(Self::$kind => ArtifactShape::$shape,)*
            }
        }
    };
}

impl RecordKind {
    kinds! {
        HuggingFace => ("huggingface", Model),
        Docker => ("docker", Image),
        PyPi => ("pypi", Package),
        Npm => ("npm", Package),
    }
}
