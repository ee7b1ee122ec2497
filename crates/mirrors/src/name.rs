//! [`ArtifactName`]: `KIND:NAME`, by which operators name models, images and packages.
use std::fmt;
use std::str::FromStr;

use thiserror::Error;

use crate::kind::RecordKind;
use crate::kinds::{OLLAMA, find_preset};
use crate::preset::Preset;

/// Maximum length of a name in bytes.
const MAX_NAME_BYTES: usize = 1024;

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

/// An error from parsing an artifact name.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum NameError {
    /// The text does not begin with a kind of mirror and a colon.
    #[error("this is no name; write {}", RecordKind::list_names_without_aliases())]
    NoKind,
    /// The text after `KIND:` is not a valid name for that mirror kind.
    #[error("{typed:?} is no name; write {form}")]
    Malformed {
        /// The invalid input, truncated for the error message.
        typed: String,
        /// The expected name syntax, for the error message.
        form: String,
    },
}

impl ArtifactName {
    /// Creates an empty name prefix, which matches all artifacts of `kind`.
    pub fn all(kind: &'static dyn Preset) -> Self {
        Self { kind, repository: String::new(), version: None, is_beginning: true }
    }

    /// Parses a name prefix, which may be just `KIND:`. If the text includes a version, the repository name must be complete.
    ///
    /// # Errors
    /// The text has no kind, or its version or its characters do not fit the kind.
    pub fn parse_prefix(text: &str) -> Result<Self, NameError> {
        let (kind, rest) = split(text).ok_or(NameError::NoKind)?;
        let (repository, version) = kind.split_name(&rest);
        if version.is_some() {
            return text.parse();
        }
        // Normalize the prefix as if it were a full name. A prefix may end in a slash or a dash, which a full name cannot, so append `x`
        // first and strip it afterwards.
        let normalized = kind.repository_named(&format!("{repository}x"));
        let normalized = normalized.as_deref().and_then(|name| name.strip_suffix('x'));
        let repository = normalized.unwrap_or(repository).to_owned();
        let is_valid =
            repository.len() <= MAX_NAME_BYTES && !repository.contains(is_forbidden_char);
        is_valid
            .then(|| Self { repository, ..Self::all(kind) })
            .ok_or_else(|| malformed(text, kind))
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

impl FromStr for ArtifactName {
    type Err = NameError;

    fn from_str(text: &str) -> Result<Self, NameError> {
        let (kind, rest) = split(text).ok_or(NameError::NoKind)?;
        let (repository, version) = kind.split_name(&rest);
        let is_valid = rest.len() <= MAX_NAME_BYTES
            && !rest.contains(is_forbidden_char)
            && version.is_none_or(|version| kind.is_version(version));
        let repository = kind.repository_named(repository).filter(|_| is_valid);
        let repository = repository.ok_or_else(|| malformed(text, kind))?;
        Ok(Self { kind, repository, version: version.map(str::to_owned), is_beginning: false })
    }
}

impl fmt::Display for ArtifactName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.kind.about().name, self.repository)?;
        let Some(version) = &self.version else { return Ok(()) };
        write!(f, "{}{version}", self.kind.version_mark(version))
    }
}

/// Splits `KIND:REST` into the preset and `REST`.
fn split(text: &str) -> Option<(&'static dyn Preset, String)> {
    let (kind, rest) = text.split_once(':')?;
    if !kind.eq_ignore_ascii_case("ollama") {
        return Some((find_preset(kind)?, rest.to_owned()));
    }
    // Ollama models are OCI images, so convert `ollama:NAME` to an image name. Add the default registry and the default owner, `library`,
    // which Ollama's names omit.
    let image = match rest.matches('/').count() {
        0 if !rest.is_empty() => format!("{OLLAMA}/library/{rest}"),
        0 | 1 => format!("{OLLAMA}/{rest}"),
        _ => rest.to_owned(),
    };
    Some((find_preset("docker")?, image))
}

fn is_forbidden_char(char: char) -> bool {
    char.is_control() || char.is_whitespace() || "?#\\".contains(char)
}

fn malformed(text: &str, kind: &dyn Preset) -> NameError {
    NameError::Malformed { typed: text.chars().take(200).collect(), form: kind.name_form() }
}
