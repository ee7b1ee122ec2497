//! The artifact kinds, and whether each is structured as a model, an image or a package.
use std::iter::once;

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

/// How help and messages show the names that begin with one prefix.
#[derive(Clone, Copy)]
struct NameSyntax {
    prefix: &'static str,
    repository: &'static str,
    version: &'static str,
}

/// Generates `ALL`, `of`, `name`, `shape` and `syntax` from one table. The generated `match` is exhaustive, so a kind missing from the
/// table is a compile error.
macro_rules! kinds {
    ($($kind:ident => ($name:literal, $shape:ident, $repository:literal, $version:literal),)*) => {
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

        fn syntax(self) -> NameSyntax {
            match self {
                $(Self::$kind => NameSyntax { prefix: $name, repository: $repository, version: $version },)*
            }
        }
    };
}

impl RecordKind {
    kinds! {
        HuggingFace => ("huggingface", Model, "ORG/MODEL", "[@REVISION]"),
        Docker => ("docker", Image, "IMAGE", "[:TAG|@DIGEST]"),
        PyPi => ("pypi", Package, "PROJECT", "[@VERSION]"),
        Npm => ("npm", Package, "PACKAGE", "[@VERSION]"),
    }

    /// Lists the prefixes of all kinds for a message, as in `pypi: and npm:`.
    pub fn list_prefixes() -> String {
        list(Self::syntaxes().map(|syntax| format!("{}:", syntax.prefix)), "and")
    }

    /// Lists the names of all kinds for a message, as in `pypi:PROJECT or npm:PACKAGE`.
    pub fn list_names() -> String {
        list(Self::syntaxes().map(NameSyntax::name), "or")
    }

    /// Like [`Self::list_names`], with the optional version of each name.
    pub fn list_names_with_versions() -> String {
        list(Self::syntaxes().map(|syntax| syntax.name() + syntax.version), "or")
    }

    pub(crate) fn list_names_without_aliases() -> String {
        list(Self::ALL.iter().map(|kind| kind.syntax().name()), "or")
    }

    /// Each kind's syntax, followed by that of its alias. Ollama's models are images, so they have no kind of their own.
    fn syntaxes() -> impl Iterator<Item = NameSyntax> {
        let ollama = NameSyntax { prefix: "ollama", repository: "MODEL", version: "[:TAG]" };
        Self::ALL.iter().flat_map(move |&kind| {
            once(kind.syntax()).chain((kind == Self::Docker).then_some(ollama))
        })
    }
}

impl NameSyntax {
    fn name(self) -> String {
        format!("{}:{}", self.prefix, self.repository)
    }
}

fn list(items: impl Iterator<Item = String>, conjunction: &str) -> String {
    let mut items: Vec<_> = items.collect();
    let last = items.pop().unwrap_or_default();
    format!("{} {conjunction} {last}", items.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_list_every_kind() {
        assert_eq!(RecordKind::list_prefixes(), "huggingface:, docker:, ollama:, pypi: and npm:");
        assert_eq!(
            RecordKind::list_names(),
            "huggingface:ORG/MODEL, docker:IMAGE, ollama:MODEL, pypi:PROJECT or npm:PACKAGE"
        );
        assert_eq!(
            RecordKind::list_names_without_aliases(),
            "huggingface:ORG/MODEL, docker:IMAGE, pypi:PROJECT or npm:PACKAGE"
        );
        assert_eq!(
            RecordKind::list_names_with_versions(),
            "huggingface:ORG/MODEL[@REVISION], docker:IMAGE[:TAG|@DIGEST], ollama:MODEL[:TAG], pypi:PROJECT[@VERSION] or npm:PACKAGE[@VERSION]"
        );
    }
}
