//! [`RequestedArtifact`]: the model, image or package that a request is about.

/// The repository, version and file that a request refers to, in normalized form. Access rules, pull counts and names in commands are all
/// based on it.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct RequestedArtifact {
    /// The percent-decoded name of the model, image or package, without a `KIND:` prefix. It is lowercase if the service is
    /// case-insensitive.
    pub repository: String,
    /// The percent-decoded commit, branch, tag, manifest digest or package version, if the request names one.
    pub version: Option<String>,
    /// The decoded path of a file in its repository, or the digest of a layer. `None` for a document that describes files.
    pub file: Option<String>,
}

impl RequestedArtifact {
    /// Creates a value that refers to a whole repository, with no version or file.
    pub(crate) fn for_repository(repository: impl Into<String>) -> Self {
        Self { repository: repository.into(), version: None, file: None }
    }

    pub(crate) fn with_version(self, version: impl Into<String>) -> Self {
        Self { version: Some(version.into()), ..self }
    }

    pub(crate) fn with_file(self, file: impl Into<String>) -> Self {
        Self { file: Some(file.into()), ..self }
    }
}
