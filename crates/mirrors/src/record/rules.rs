//! [`KindRules`] and [`PackagePage`]: all that differs between the records of models, images and packages.
use std::collections::{BTreeMap, BTreeSet};

use http::Response;

use super::artifact::{ArtifactRecord, RecordedFile};
use super::names::is_package_tag;
use super::{PageEntry, PageRating, PageSyntax, StoredPage};
use crate::digest::Algorithm;

/// The rules for the names, paths and metadata documents of one artifact kind. All paths are percent-encoded and relative to the mirror.
pub trait KindRules: Sync {
    /// Whether this repository name is valid in a bundle.
    fn is_repository(&self, name: &str) -> bool;

    /// Whether this version string is valid in a bundle.
    fn is_version(&self, version: &str) -> bool;

    /// Whether this branch or tag name is valid in a bundle.
    fn is_tag(&self, tag: &str) -> bool {
        is_package_tag(tag)
    }

    /// Whether `record` may contain `file`. False if a client could mistake the file for part of another artifact.
    fn may_have(&self, record: &ArtifactRecord, file: &RecordedFile) -> bool;

    /// Chooses the hash algorithm for a recorded file, given the one that the upstream service uses, if any.
    fn algorithm(&self, _upstream_algorithm: Option<Algorithm>) -> Algorithm {
        Algorithm::Sha256
    }

    /// Returns the mirror-relative path at which an import stores `file`.
    fn path_of(&self, record: &ArtifactRecord, file: &RecordedFile) -> String;

    /// Returns the response headers for the cache entry that maps the file's URL to its content-addressed body. Returns `None` if this
    /// artifact kind stores files directly under their URLs. Such files are visible to all clients as soon as they are stored.
    fn name_fields(
        &self,
        _record: &ArtifactRecord,
        _file: &RecordedFile,
    ) -> Option<Vec<(&'static str, String)>> {
        None
    }

    /// Returns the path of the upstream document that lists the version's files. `None` if that document is itself one of the files.
    fn list_path(&self, record: &ArtifactRecord) -> Option<String>;

    /// Returns the API paths that clients request to resolve the branch or tag `tag` to a version.
    fn pointer_paths(&self, _repository: &str, _tag: &str) -> Vec<String> {
        Vec::new()
    }

    /// Builds the records of a cached version by filling in `record`. `files` are the version's files and `pages` are its cached index
    /// pages, each paired with its path. Details that the pages no longer contain are taken from `earlier_records`. For a package, returns
    /// one record for each index that lists any of the files.
    fn describe(
        &self,
        record: ArtifactRecord,
        files: Vec<(String, RecordedFile)>,
        pages: &[(String, Vec<u8>)],
        earlier_records: &[ArtifactRecord],
    ) -> Vec<ArtifactRecord>;

    /// Says what `page` can add to the record of `version`, which has `files`. `None` if it is no source for records.
    fn rate_page(
        &self,
        _page: &StoredPage,
        _version: &str,
        _files: &[(String, RecordedFile)],
    ) -> Option<PageRating> {
        None
    }

    /// How the entries of a [page](Self::page) are found.
    fn page_syntax(&self) -> PageSyntax {
        PageSyntax::NONE
    }

    /// Creates an empty page to fill in, if `path` is a package page of `repository`.
    fn page(&self, _repository: &str, _path: &str) -> Option<Box<dyn PackagePage>> {
        None
    }
}

/// How an artifact record is merged into a package's index page.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum PageMergeMode {
    /// The page is fresh from upstream, so the record only adds missing entries, and replaces those that contradict its digests.
    AddMissing,
    /// Upstream is unreachable, so the record's links and tags override the page's.
    Override,
}

impl PageMergeMode {
    /// Whether a page must mark `file` as withdrawn. `is_listed` says whether its source has the file.
    pub(crate) fn is_withdrawn(self, file: &RecordedFile, is_listed: bool) -> bool {
        file.is_withdrawn && (self == Self::Override || !is_listed)
    }
}

/// All inputs of a page besides its sources.
#[derive(Debug, Clone, Hash)]
pub struct PageEdits {
    /// Selects the format.
    pub accept: &'static str,
    /// The beginning of the links to the mirror's files.
    pub base_url: String,
    /// How `additions` are merged.
    pub mode: PageMergeMode,
    /// Whether the page is made from anything but the service's page in the requested form.
    pub is_substitute: bool,
    /// The recorded versions to list.
    pub additions: Vec<PageAddition>,
    /// If set, the sources' other links are dropped.
    pub available_links: Option<BTreeSet<String>>,
    /// The entries that clients must pass over, by [name](PageEntry::name), with the reason for a client that has pinned one.
    pub refusals: BTreeMap<String, String>,
    /// Whether the reasons also become the names of dist-tags. These are all that pnpm prints of a page that lacks a pinned version.
    pub explains_in_tags: bool,
}

/// A recorded version that a page is to list.
#[derive(Debug, Clone, Hash)]
pub struct PageAddition {
    /// The version.
    pub record: ArtifactRecord,
    /// Its dist-tags of npm.
    pub tags: Vec<String>,
    /// The links to list, each with the index of its file in the record.
    pub links: Vec<(usize, String)>,
}

impl PageEdits {
    pub(crate) fn offers(&self, link: &str) -> bool {
        self.available_links.as_ref().is_none_or(|links| links.contains(link))
    }
}

/// A package's index page, which lists its versions and files, such as a PyPI project page or an npm package document.
///
/// It holds what it reads in memory, so a `PageWriter` gives it only an excerpt, and passes the other entries by it.
pub trait PackagePage: Send {
    /// Whether the package version that `record` describes should be listed on this page.
    fn lists(&self, record: &ArtifactRecord) -> bool;

    /// Merges in an upstream `page` in any supported format. For npm, `base_url` is prepended to relative links. Returns `false` if the
    /// page cannot be used.
    fn read(&mut self, page: &[u8], base_url: &str) -> bool;

    /// Whether the page states another digest than that of `file` for the URL `link`.
    fn contradicts(&self, record: &ArtifactRecord, file: &RecordedFile, link: &str) -> bool;

    /// Lists `file` on the page with the URL `link`. `tags` are the npm dist-tags of its version. Returns whether the page has changed.
    fn add(
        &mut self,
        record: &ArtifactRecord,
        file: &RecordedFile,
        link: String,
        tags: &[&str],
        edit: PageMergeMode,
    ) -> bool;

    /// Removes the files whose link `should_retain` rejects. `should_retain` is not called for a removed file's companions, such as its
    /// `.metadata` file. A page that holds only the entries of its excerpt has nothing to remove.
    fn retain(&mut self, _should_retain: &mut dyn FnMut(&str) -> bool) {}

    /// Notes that the page lists `entry`, and returns its text, which follows that of the last passed entry. `None` leaves it out.
    fn pass(&mut self, entry: PageEntry<'_>, edits: &PageEdits) -> Option<Vec<u8>>;

    /// The text in the rendered page after which the passed entries belong.
    fn opening(&self, _accept: &str) -> &'static str {
        ""
    }

    /// The link of the companion that the file at `link` may have.
    fn companion(&self, _link: &str) -> Option<String> {
        None
    }

    /// Ends the edits. Returns whether the source cannot be sent as it is, even if no entry was added or removed.
    fn complete(&mut self, _edits: &PageEdits) -> bool {
        false
    }

    /// Renders the page in a format that matches `accept`. Returns `None` if the requested version is not on the page.
    fn write(&self, accept: &str) -> Option<Response<String>>;
}

/// Builds a 200 response with the given content type and body.
pub(crate) fn ok_response(content_type: &'static str, body: String) -> Response<String> {
    let mut response = Response::new(body);
    response.headers_mut().insert("content-type", http::HeaderValue::from_static(content_type));
    response
}
