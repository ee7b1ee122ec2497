//! [`PackageError`]: why a package or its upload is refused.
use std::io;

use thiserror::Error;

/// Maximum number of characters from an archive or a request that an error message quotes.
const MAX_QUOTED_CHARS: usize = 200;

/// Why a package or its upload is refused.
#[derive(Debug, Error)]
pub enum PackageError {
    /// The archive with this file name cannot be published.
    #[error("{0} {1}")]
    Archive(String, ArchiveFault),
    /// The body of an upload does not follow its protocol.
    #[error("the upload cannot be read, because {0}")]
    Request(&'static str),
    /// A request of npm brings neither a tarball nor a deprecation, as `npm star` does.
    #[error("the request has no tarball")]
    NoTarball,
    /// The caller's reader or writer of an upload has failed.
    #[error("the upload cannot be held")]
    Io(#[from] io::Error),
    /// The packages do not make a valid bundle.
    #[error(transparent)]
    Bundle(Box<dyn std::error::Error + Send + Sync>),
}

/// What is wrong with an archive. The message follows the file's name.
#[derive(Debug, Error)]
pub enum ArchiveFault {
    /// The archive cannot be unpacked.
    #[error("is damaged, or no wheel, source archive or npm tarball ({0}); build or copy it again")]
    Damaged(String),
    /// The archive exceeds a limit, which has this number and unit.
    #[error("has more than {0} {1}; make the package smaller")]
    Limit(u64, &'static str),
    /// The archive lacks the named file of metadata.
    #[error("has no {0} in a top folder; build it again")]
    NoMetadata(&'static str),
    /// A compressed tar archive is no package.
    #[error(
        "has neither package.json nor PKG-INFO in its top folder; if it is a bundle or an image, decompress it first"
    )]
    NoPackage,
    /// The named file of metadata is invalid for this reason.
    #[error("has an invalid {0}: {1}")]
    Metadata(&'static str, String),
    /// Installers could not parse the name of a Python archive.
    #[error(
        "is not named as NAME-VERSION-PYTHON-ABI-PLATFORM.whl, NAME-VERSION.tar.gz or NAME-VERSION.zip; give it the name from its build"
    )]
    FileName,
    /// The archive holds the first package, but its file name or its upload names the second.
    #[error("holds {0}, but is named as {1}; build it again")]
    OtherPackage(String, String),
    /// The upload states another value for this property.
    #[error("does not have the {0} that the upload states; upload it again")]
    NotAsStated(&'static str),
    /// Two archives get the same name at the mirror.
    #[error("is given twice with different content; leave one out")]
    Twice,
}

impl ArchiveFault {
    pub(crate) fn of(self, file_name: &str) -> PackageError {
        PackageError::Archive(quoted(file_name), self)
    }

    pub(crate) fn other_package(held: &str, named: &str) -> Self {
        Self::OtherPackage(quoted(held), quoted(named))
    }

    pub(crate) fn metadata(file: &'static str, reason: impl std::fmt::Display) -> Self {
        Self::Metadata(file, quoted(&reason.to_string()))
    }
}

impl From<io::Error> for ArchiveFault {
    fn from(error: io::Error) -> Self {
        Self::Damaged(quoted(&error.to_string()))
    }
}

fn quoted(text: &str) -> String {
    let printable = |char: char| if char.is_control() { '?' } else { char };
    text.chars().take(MAX_QUOTED_CHARS).map(printable).collect()
}
