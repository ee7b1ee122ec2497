//! The artifact kinds, and whether each is structured as a model, an image or a package.
use serde::{Deserialize, Serialize};

/// The mirror kinds for which the node records artifact versions and their files.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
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
    /// A commit of a Hugging Face repository, described by a listing of its files and folders.
    Model,
    /// OCI manifests that refer to blobs by digest. Bundles carry the manifests unchanged, and the artifact record is derived from them.
    Image,
    /// A release of a PyPI or npm package. It consists of files, such as wheels or a tarball, that clients find through the package's
    /// [index page](crate::record::PackagePage).
    Package,
}

/// Generates `ALL`, `of`, `name` and `shape` from one table. The generated `match` is exhaustive, so a kind missing from the table is a
/// compile error.
macro_rules! kinds {
    ($($kind:ident => ($name:literal, $shape:ident),)*) => {
        /// Every kind.
        pub const ALL: &[Self] = &[$(Self::$kind),*];

        /// Returns the kind for a preset name such as `"pypi"`, or `None` if the node records no versions for that preset.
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

        /// Returns whether artifacts of this kind are structured as models, images or packages.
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
