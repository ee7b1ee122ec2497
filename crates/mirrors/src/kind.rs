//! [`RecordKind`]: the names under which records are stored.
use std::iter::once;

use serde::{Deserialize, Serialize};

/// The mirror kinds for which the node records artifact versions and their files. A new one goes last, because members tell each other how
/// many they know.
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
    /// Crates of cargo.
    Crates,
    /// Modules of Go.
    Go,
    /// Artifacts of Maven and Gradle.
    Maven,
    /// Packages of Debian and its derivatives.
    Apt,
    /// The assets and source archives of GitHub's releases.
    GitHub,
    /// Packages of conda's channels.
    Conda,
}

/// How help and messages show the names that begin with one prefix.
#[derive(Clone, Copy)]
struct NameSyntax {
    prefix: &'static str,
    repository: &'static str,
    /// Empty if `warm` takes no such name, because only a lock tells the files.
    version: &'static str,
}

/// Generates `ALL`, `of`, `name` and `syntax` from one table. The generated `match` is exhaustive, so a kind missing from the
/// table is a compile error.
macro_rules! kinds {
    ($($kind:ident => ($name:literal,  $repository:literal, $version:literal),)*) => {
        /// Every kind.
        pub const ALL: &[Self] = &[$(Self::$kind),*];

        /// Parses a [name](Self::name) such as `"pypi"`.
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

        fn syntax(self) -> NameSyntax {
            match self {
                $(Self::$kind => NameSyntax { prefix: $name, repository: $repository, version: $version },)*
            }
        }
    };
}

impl RecordKind {
    kinds! {
        HuggingFace => ("huggingface", "ORG/MODEL", "[@REVISION]"),
        Docker => ("docker", "IMAGE", "[:TAG|@DIGEST]"),
        PyPi => ("pypi", "PROJECT", "[@VERSION]"),
        Npm => ("npm", "PACKAGE", "[@VERSION]"),
        Crates => ("crates", "NAME", "[@VERSION]"),
        Go => ("go", "MODULE", "[@VERSION]"),
        Maven => ("maven", "GROUP:ARTIFACT", ""),
        Apt => ("apt", "PACKAGE", ""),
        GitHub => ("github", "OWNER/REPOSITORY", ""),
        Conda => ("conda", "CHANNEL/PACKAGE", ""),
    }

    /// How many kinds every release with records knows.
    pub const ORIGINAL_COUNT: usize = 4;

    /// Whether a release that knows `count` kinds can read the records of this one.
    pub fn is_among_first(self, count: usize) -> bool {
        (self as usize) < count
    }

    /// Whether a name tells `warm` the files of a version. Otherwise only a lock does.
    pub fn is_warmed_by_name(self) -> bool {
        !self.syntax().version.is_empty()
    }

    /// The argument with which a message tells the user to warm the artifact or the path `name`.
    pub fn warm_argument(name: &str) -> &str {
        match name.split_once(':').and_then(|(prefix, _)| Self::of(prefix)) {
            Some(kind) if !kind.is_warmed_by_name() => "--file LOCK",
            _ => name,
        }
    }

    /// Lists the prefixes of all kinds for a message, as in `pypi: and npm:`.
    pub fn list_prefixes() -> String {
        list(Self::syntaxes(Self::ALL.iter()).map(|syntax| format!("{}:", syntax.prefix)), "and")
    }

    /// Lists the names that `warm` takes for a message, as in `pypi:PROJECT or npm:PACKAGE`.
    pub fn list_names() -> String {
        list(Self::warmable_syntaxes().map(NameSyntax::name), "or")
    }

    /// Like [`Self::list_names`], with the optional version of each name.
    pub fn list_names_with_versions() -> String {
        list(Self::warmable_syntaxes().map(|syntax| syntax.name() + syntax.version), "or")
    }

    pub(crate) fn list_names_without_aliases() -> String {
        list(Self::ALL.iter().map(|kind| kind.syntax().name()), "or")
    }

    fn warmable_syntaxes() -> impl Iterator<Item = NameSyntax> {
        Self::syntaxes(Self::ALL.iter().filter(|kind| kind.is_warmed_by_name()))
    }

    /// Each kind's syntax, followed by that of its alias. Ollama's models are images, so they have no kind of their own.
    fn syntaxes(kinds: impl Iterator<Item = &'static Self>) -> impl Iterator<Item = NameSyntax> {
        let ollama = NameSyntax { prefix: "ollama", repository: "MODEL", version: "[:TAG]" };
        kinds.flat_map(move |&kind| {
            once(kind.syntax()).chain((kind == Self::Docker).then_some(ollama))
        })
    }
}

impl NameSyntax {
    fn name(self) -> String {
        format!("{}:{}", self.prefix, self.repository)
    }
}

pub(crate) fn list(items: impl Iterator<Item = String>, conjunction: &str) -> String {
    let mut items: Vec<_> = items.collect();
    let last = items.pop().unwrap_or_default();
    format!("{} {conjunction} {last}", items.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_list_the_kinds() {
        let prefixes = RecordKind::list_prefixes();
        assert!(prefixes.starts_with("huggingface:, docker:, ollama:, pypi:"), "{prefixes}");
        let names = RecordKind::list_names_without_aliases();
        assert!(names.starts_with("huggingface:ORG/MODEL, docker:IMAGE, pypi:PROJECT"), "{names}");
        let names = RecordKind::list_names_with_versions();
        assert!(names.contains("docker:IMAGE[:TAG|@DIGEST], ollama:MODEL[:TAG], "), "{names}");
    }
}
