//! Parses an [`ArtifactName`], whose beginning names one of the kinds.
use std::str::FromStr;

use thiserror::Error;

use crate::kind::RecordKind;
use crate::kinds::{OLLAMA, find_preset};
use crate::preset::{ArtifactName, Preset};

/// Maximum length of a name in bytes.
const MAX_NAME_BYTES: usize = 1024;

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
