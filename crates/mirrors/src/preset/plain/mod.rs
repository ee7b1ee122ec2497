//! [`PlainFiles`]: the kinds whose versions are just files that a lock names, with no page that the node could edit.
//!
//! ```text
//!   lock --> FetchPlan --> stored files and shared indexes --> IndexRow --> record --> bundle
//!                                                                             |
//!                                                 an offline node writes <----+
//! ```
//! The node resolves nothing. It writes an index from all of its records, so deliveries add up, and `rm` unlists.
mod fetch;
mod rules;
mod signing;
mod written;

use std::collections::BTreeSet;
use std::io::{self, Read, Seek};

pub use self::fetch::{FetchPlan, FetchStep, PlannedFile, ReadDocuments};
pub(crate) use self::rules::{PlainRules, folder_of};
pub use self::signing::SigningKey;
pub use self::written::{IndexInputs, WrittenDocument, WrittenDocuments, WrittenIndex};
use super::locks::package::LockedPackage;
use super::selection::{SelectError, WantedVersion};
use crate::record::ArtifactRecord;

/// Opens the stored document at a path. Returns `None` if it cannot be read.
pub type OpenStored<'a> = dyn FnMut(&str) -> Option<Box<dyn Read>> + 'a;

/// Adds the rows that a search has found to a record of one of its files.
pub type AddRows = Box<dyn Fn(&mut ArtifactRecord) + Send + Sync>;

/// A file that can be read in any order.
pub trait ReadSeek: Read + Seek {}

impl<T: Read + Seek> ReadSeek for T {}

/// The rules of such a kind. No method does I/O by itself.
///
/// Paths are percent-encoded, relative to the mirror, and never select a host. A version has one record for each folder with its files.
/// [`ArtifactRecord::index`] is that folder, and the [name](crate::RequestedArtifact::file) of a file is the rest of its path.
pub trait PlainFiles: Sync {
    /// Decides what `warm` fetches for the `wanted` version. It is called again with each of the `documents` that it has asked for.
    ///
    /// # Errors
    /// The version cannot be warmed in the way in which it was named, or a document is unusable.
    fn plan(
        &self,
        wanted: &WantedVersion<'_>,
        _documents: &ReadDocuments,
    ) -> Result<FetchStep, SelectError> {
        FetchPlan::of_lock(wanted).map(FetchStep::Fetch)
    }

    /// Whether an export may lack this one of the files of `package`, because not every service has it.
    fn is_optional(&self, _package: &LockedPackage, _file: &str) -> bool {
        false
    }

    /// Hashes the file at `path` for a [`LockHash::Unpacked`](crate::lock::LockHash::Unpacked). Blocks.
    ///
    /// # Errors
    /// The file is malformed or cannot be read.
    fn hash_unpacked(&self, _path: &str, _file: &mut dyn ReadSeek) -> io::Result<String> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Whether records need rows from a [shared index](Self::is_shared_index), so that a file without any is worth a warning.
    fn has_rows(&self) -> bool {
        false
    }

    /// A sentence for that warning, if the service may list a file in a way that gives it no row.
    fn unlisted_note(&self) -> Option<&'static str> {
        None
    }

    /// Whether `path` is an index of many packages, from which [`Self::find_rows`] may read.
    fn is_shared_index(&self, _path: &str) -> bool {
        false
    }

    /// Searches the `stored` shared indexes for the rows of the files at `paths`. It reads each index at most once, as a stream. Blocks.
    fn find_rows(
        &self,
        _paths: &BTreeSet<String>,
        _stored: &BTreeSet<String>,
        _open: &mut OpenStored<'_>,
    ) -> AddRows {
        Box::new(|_| {})
    }

    /// The written index that answers for `path`, with a document or with its absence.
    fn written_index(&self, path: &str) -> Option<WrittenIndex>;

    /// Writes all documents of `index`. Returns `None` if the records know nothing of it. Blocks.
    fn write(&self, index: &WrittenIndex, inputs: &IndexInputs<'_>) -> Option<WrittenDocuments>;

    /// Whether [`Self::write`] uses [`IndexInputs::signing_key`].
    fn can_sign(&self) -> bool {
        false
    }

    /// The public half of `key` in the form that clients take, if `path` is one at which the mirror publishes that.
    fn public_key(&self, _path: &str, _key: &SigningKey) -> Option<WrittenDocument> {
        None
    }

    /// Whether an offline node that lacks `path` answers 404, after which clients go on. Otherwise it answers 504.
    fn is_absent_offline(&self, _path: &str) -> bool {
        true
    }
}
