//! [`ArtifactName`]: `KIND:NAME`, by which operators name models, images and packages.
use std::fmt;

use super::Preset;

/// The name of a model, image or package, with an optional version. It can also be a prefix that selects several artifacts.
///
/// ```
/// use straightway_mirrors::ArtifactName;
///
/// let name: ArtifactName = "pypi:Typing_Extensions==4.0".parse()?;
/// assert_eq!(name.to_string(), "pypi:typing-extensions@4.0");
/// assert!(ArtifactName::parse_prefix("huggingface:ORG/")?.selects("org/model"));
/// # Ok::<(), straightway_mirrors::NameError>(())
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ArtifactName {
    /// The kind of mirror.
    pub kind: &'static dyn Preset,
    /// The name of the model, image or package. For a case-insensitive service, it is left in the case that the user typed.
    pub repository: String,
    /// The commit, branch, tag, manifest digest or package version, if the name specifies one.
    pub version: Option<String>,
    /// True if `repository` is a name prefix rather than a full name.
    pub is_beginning: bool,
}

impl ArtifactName {
    /// Creates an empty name prefix, which matches all artifacts of `kind`.
    pub fn all(kind: &'static dyn Preset) -> Self {
        Self { kind, repository: String::new(), version: None, is_beginning: true }
    }

    /// The name under which a scan of the keys finds the [shared indexes](crate::PlainFiles::is_shared_index). No repository has it.
    pub fn shared_indexes(kind: &'static dyn Preset) -> Self {
        Self { is_beginning: false, ..Self::all(kind) }
    }

    /// Whether `repository` is this name, perhaps after a channel or the folders of a mirror, which a lock leaves out. Ignores case.
    pub fn ends(&self, repository: &str) -> bool {
        let start = repository.len().checked_sub(self.repository.len());
        start.and_then(|start| repository.split_at_checked(start)).is_some_and(|(rest, end)| {
            end.eq_ignore_ascii_case(&self.repository)
                && (rest.is_empty() || rest.ends_with(['/', '.']))
        })
    }

    /// Whether this name or prefix matches `repository`, either in full or in its short form (`alpine` for `library/alpine`).
    pub fn selects(&self, repository: &str) -> bool {
        let pattern = self.repository.as_bytes();
        let is_prefix = self.is_beginning;
        let matches_name = |name: &str| {
            let name = name.as_bytes();
            let name = if is_prefix { name.get(..pattern.len()).unwrap_or(name) } else { name };
            if self.kind.ignores_case() {
                name.eq_ignore_ascii_case(pattern)
            } else {
                name == pattern
            }
        };
        matches_name(repository) || self.kind.short_name(repository).is_some_and(matches_name)
    }
}

impl fmt::Display for ArtifactName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.kind.about().name, self.repository)?;
        let Some(version) = &self.version else { return Ok(()) };
        write!(f, "{}{version}", self.kind.version_mark(version))
    }
}
