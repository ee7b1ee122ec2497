//! [`ReleaseRules`]: what a mirror's rules need to know in order to judge each entry of a package's page.
use std::collections::BTreeMap;

use http::Response;

use crate::record::ArtifactRecord;
use crate::resource::Resource;
use crate::subject::RequestedArtifact;

/// Relates paths, records and versions to the [entries](crate::ReleaseRow::name) of a kind's pages. By default, an entry is a version, and
/// a page has one form.
pub trait ReleaseRules: Sync {
    /// Whether the pages say when each entry was published.
    fn has_dates(&self) -> bool;

    /// The `Accept` value of a client that gets the form of a page with dates.
    fn dated_form(&self) -> &'static str {
        Resource::ACCEPT_ANY
    }

    /// The same for the other form.
    fn undated_form(&self) -> &'static str {
        Resource::ACCEPT_ANY
    }

    /// Whether a page of this `content_type` would pass for one whose entries are all old, if it stood in for the form `accept`.
    fn hides_dates(&self, _content_type: &str, _accept: &str) -> bool {
        false
    }

    /// Says what the request for `path`, which is about `subject`, can bring.
    fn role_of(&self, _path: &str, subject: &RequestedArtifact, _is_document: bool) -> PathRole {
        PathRole { entry: subject.version.clone(), ..PathRole::default() }
    }

    /// Whether the service may answer with a package's file for `path`, which the node does not cache.
    fn may_bring_file(&self, _path: &str) -> bool {
        false
    }

    /// Whether clients must read `file` of a version in order to choose another. Then only a denial of the whole package refuses it.
    fn is_needed_to_pass_over(&self, _file: &str) -> bool {
        false
    }

    /// The entries that a page has for a recorded version.
    fn entries_of<'a>(&self, record: &'a ArtifactRecord) -> Vec<&'a str> {
        vec![&record.version]
    }

    /// The version to which `entry` belongs. `None` for anything but a release of `package`.
    fn version_of(&self, entry: &str, _package: &str) -> Option<String> {
        Some(entry.to_owned())
    }

    /// Whether a client may prefer the refused `entry` to the allowed ones of its version, for as long as the page lists it.
    fn displaces_others(&self, _entry: &str) -> bool {
        false
    }

    /// If clients cannot use a page of which all entries are refused, returns the one of their `messages` that refuses the page.
    fn refusal_of_page<'a>(&self, _messages: &'a BTreeMap<String, String>) -> Option<&'a String> {
        None
    }

    /// For a kind without [pages](crate::PackageKind::page_of), the list of versions that the document at `path` is, or is derived from.
    fn version_list(&self, _path: &str) -> Option<VersionList> {
        None
    }
}

/// What a request can bring of a package. The default is its page.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct PathRole {
    /// The one entry that it brings.
    pub entry: Option<String>,
    /// The tag whose version it describes.
    pub tag: Option<String>,
    /// Whether it brings only the package's tags.
    pub lists_tags: bool,
    /// Whether it looks like a document, but may be the file of an unknown version.
    pub may_be_file: bool,
}

/// A document that only names a package's versions, and so is short enough to be filtered in memory.
#[derive(Debug)]
pub struct VersionList {
    /// The package, as in a [subject](RequestedArtifact::repository).
    pub package: String,
    /// The percent-encoded path of the list.
    pub path: String,
    pub(crate) filter: ListFilter,
}

type ListFilter = fn(&str, &str, &mut dyn FnMut(&str) -> bool) -> FilteredList;

/// What becomes of a document without the refused versions.
#[derive(Debug)]
pub enum FilteredList {
    /// The service's document holds, or the list is malformed.
    Unchanged,
    /// This document takes its place.
    Changed(Response<String>),
    /// The document must name a version, and none is left.
    Exhausted,
}

impl VersionList {
    /// Makes the document at `path`, for which [`ReleaseRules::version_list`] has returned this, from the list's `text`.
    pub fn filter(
        &self,
        path: &str,
        text: &[u8],
        mut is_refused: impl FnMut(&str) -> bool,
    ) -> FilteredList {
        match str::from_utf8(text) {
            Ok(text) => (self.filter)(path, text.trim_start_matches('\u{feff}'), &mut is_refused),
            Err(_) => FilteredList::Unchanged,
        }
    }
}
