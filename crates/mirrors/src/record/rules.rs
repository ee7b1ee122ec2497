//! [`KindRules`] and [`PackagePage`]: all that differs between the records of models, images and packages.
use http::Response;

use super::artifact::{ArtifactRecord, RecordedFile};
use crate::digest::Algorithm;

/// The names, paths and documents of one kind. All paths are percent-encoded, and below the mirror's.
///
/// No method has a default, so that a new kind must decide on each.
pub trait KindRules: Sync {
    /// Whether a bundle may have this repository.
    fn is_repository(&self, name: &str) -> bool;

    /// Whether a bundle may have this version.
    fn is_version(&self, version: &str) -> bool;

    /// Whether a bundle may have this branch or tag.
    fn is_tag(&self, tag: &str) -> bool;

    /// Whether no client could take a file for that of another artifact.
    fn may_have(&self, record: &ArtifactRecord, file: &RecordedFile) -> bool;

    /// The hash function by which a record knows a file, given that of its service.
    fn algorithm(&self, stated: Option<Algorithm>) -> Algorithm;

    /// Where an import stores a file.
    fn path_of(&self, record: &ArtifactRecord, file: &RecordedFile) -> String;

    /// The service's own fields in the name that opens a file. `None`: its files need no names, so storing one opens it to all clients.
    fn name_fields(
        &self,
        record: &ArtifactRecord,
        file: &RecordedFile,
    ) -> Option<Vec<(&'static str, String)>>;

    /// The path of the service's document that lists the files, unless that is one of them.
    fn list_path(&self, record: &ArtifactRecord) -> Option<String>;

    /// The paths at which clients ask where a branch or a tag points.
    fn pointer_paths(&self, repository: &str, tag: &str) -> Vec<String>;

    /// The records of a stored version: one for each index that lists some of its `files`. Those and its stored `pages` come with their
    /// paths. `earlier` are its stored records, which know what the pages no longer say.
    fn describe(
        &self,
        record: ArtifactRecord,
        files: Vec<(String, RecordedFile)>,
        pages: &[(String, Vec<u8>)],
        earlier: &[ArtifactRecord],
    ) -> Vec<ArtifactRecord>;

    /// An empty page, if the path is that of a page of this package.
    fn page(&self, repository: &str, path: &str) -> Option<Box<dyn PackagePage>>;
}

/// How a record changes a page.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PageEdit {
    /// The service has just sent the page, so only what it lacks is added.
    Complete,
    /// The service is out of reach, so the links and tags of the record count.
    Overrule,
}

/// The document by which clients choose among the versions of a package.
pub trait PackagePage: Send {
    /// Whether a record belongs on this page.
    fn lists(&self, record: &ArtifactRecord) -> bool;

    /// Adds a page of the service in any of its forms. `base` completes its relative links. `false`: it is no such page.
    fn read(&mut self, page: &[u8], base: &str) -> bool;

    /// Adds a file, and the tags of its version. Returns whether the page has changed.
    fn add(
        &mut self,
        record: &ArtifactRecord,
        file: &RecordedFile,
        link: String,
        tags: &[&str],
        edit: PageEdit,
    ) -> bool;

    /// Leaves out the files whose links are not wanted. A file that only accompanies such a one is not asked about.
    fn retain(&mut self, is_wanted: &mut dyn FnMut(&str) -> bool);

    /// The response for a client with this `Accept`. `None`: it asks for a version that is not there.
    fn write(&self, accept: &str) -> Option<Response<String>>;
}

/// A 200 with a body.
pub(super) fn document(content_type: &'static str, body: String) -> Response<String> {
    let mut response = Response::new(body);
    response.headers_mut().insert("content-type", http::HeaderValue::from_static(content_type));
    response
}
