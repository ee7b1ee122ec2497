//! [`UploadReader`]: how the clients of one kind of package publish.
use std::io::{BufRead, Write};

use http::Method;
use serde_json::Value;

use super::account::AccountRequest;
use super::archive::{ExtractedFiles, SeekRead};
use super::error::{ArchiveFault, PackageError};
use super::search::PackageSearch;
use super::upload::Upload;
use crate::record::{ArtifactRecord, LabelEdit, StoredRecord};

/// Reads the requests that publish packages of one kind, and the archives in them.
pub trait UploadReader: Sync {
    /// Whether an upload is a multipart form, which names its package only in its body.
    fn takes_forms(&self) -> bool;

    /// Classifies a request for `path` below the mirror. `None` if it changes no package.
    fn write_at(&self, method: &Method, path: &str, query: Option<&str>) -> Option<PackageWrite>;

    /// Classifies a write whose path or body may hold a password or a token.
    fn account_request(&self, _path: &str) -> Option<Box<dyn AccountRequest>> {
        None
    }

    /// Reads all of an upload's body.
    fn read(&self, request: UploadRequest<'_>) -> Result<Submission, PackageError>;

    /// Classifies a read of `path` below the mirror that asks for the labels of a package, and is no request of an install.
    fn label_read_at(&self, _path: &str, _query: Option<&str>) -> Option<LabelRead> {
        None
    }

    /// Classifies a read of `path` below the mirror that searches for packages.
    fn search_at(&self, _path: &str, _query: &str) -> Option<Box<dyn PackageSearch>> {
        None
    }

    /// Returns where an own file is served, if `path` asks for it in the folder of another registry.
    fn usual_file_path(&self, path: &str) -> Option<String>;

    /// If `path` is that of an archive's [metadata](crate::package::read_metadata), returns that of the archive.
    fn archive_of_metadata<'a>(&self, _path: &'a str) -> Option<&'a str> {
        None
    }

    /// The reverse of [`Self::archive_of_metadata`].
    fn metadata_of_archive(&self, _path: &str) -> Option<String> {
        None
    }

    /// Makes a page offer the metadata of the files of an own `version`.
    fn offer_metadata(&self, _version: &mut ArtifactRecord) {}

    /// Whether the file at `path` in the archive `file_name` may describe a package of this kind.
    fn is_metadata(&self, file_name: &str, path: &str) -> bool;

    /// Describes the archive `input`, in which [`Self::is_metadata`] has `found` these files. `None` if it is of another kind.
    fn describe(
        &self,
        file_name: &str,
        found: &ExtractedFiles,
        input: &mut dyn SeekRead,
    ) -> Result<Option<ArtifactRecord>, ArchiveFault>;

    /// If a version cannot be installed without its entry on the page, returns what makes that entry from the version's only file.
    fn archive_describer(&self) -> Option<ArchiveDescriber> {
        None
    }

    /// Whether the version that a client has `stated` is the `recorded` one.
    fn is_same_version(&self, stated: &str, recorded: &str) -> bool;

    /// Gives `time` to the parts of `record` that clients want dated, unless they have a date.
    fn stamp(&self, record: &mut ArtifactRecord, time: &str);
}

/// Completes a version's empty record from the bytes of its archive. Returns `None` if they do not describe it.
pub type ArchiveDescriber = fn(ArtifactRecord, &[u8]) -> Option<ArtifactRecord>;

/// A request that may change a package.
#[derive(Debug)]
pub enum PackageWrite {
    /// A form, whose body names the package.
    Form,
    /// An upload of this package.
    Upload(String),
    /// Points this tag, which comes second, of this package at the version in the body.
    SetTag(String, String),
    /// Removes this tag, which comes second, of this package.
    RemoveTag(String, String),
    /// Any other change of this package.
    Change(String),
}

/// What the body of an upload brings.
#[derive(Debug)]
pub enum Submission {
    /// A file of a version.
    Archive(Upload),
    /// A change of published versions.
    Edit(LabelEdit),
}

/// A request for the labels of a package.
#[derive(Debug)]
pub struct LabelRead {
    /// The package.
    pub name: String,
    /// Makes the answer from the package's own versions.
    pub answer: fn(&[&StoredRecord]) -> Value,
}

/// An upload that is to be read.
pub struct UploadRequest<'a> {
    /// The package that the path names.
    pub name: Option<&'a str>,
    /// The value of `Content-Type`.
    pub content_type: &'a str,
    /// The request's body.
    pub body: &'a mut dyn BufRead,
    /// Gets the archive. It gets all of a form, which may have to be passed on.
    pub output: &'a mut dyn Write,
    /// Is called with each package that a form names, before the reader goes on. The upload fails if it returns false.
    pub accepts_name: &'a mut dyn FnMut(&str) -> bool,
}

impl PackageWrite {
    /// The package that the path names.
    pub fn name(&self) -> Option<&str> {
        match self {
            Self::Form => None,
            Self::Upload(name)
            | Self::SetTag(name, _)
            | Self::RemoveTag(name, _)
            | Self::Change(name) => Some(name),
        }
    }
}
