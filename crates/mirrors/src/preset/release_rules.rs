//! [`ReleaseRules`]: what a mirror's rules need to know in order to judge each entry of a package's page.
use std::collections::BTreeMap;

use crate::record::ArtifactRecord;
use crate::subject::RequestedArtifact;

/// Relates paths, records and versions to the [entries](crate::ReleaseRow::name) of a kind's pages.
pub trait ReleaseRules: Sync {
    /// The `Accept` value of a client that gets the form of a page with dates.
    fn dated_form(&self) -> &'static str;

    /// The same for the other form.
    fn undated_form(&self) -> &'static str;

    /// Whether a page of this `content_type` would pass for one whose entries are all old, if it stood in for the form `accept`.
    fn hides_dates(&self, content_type: &str, accept: &str) -> bool;

    /// Says what the request for `path`, which is about `subject`, can bring.
    fn role_of(&self, path: &str, subject: &RequestedArtifact, is_document: bool) -> PathRole;

    /// The entries that a page has for a recorded version.
    fn entries_of<'a>(&self, record: &'a ArtifactRecord) -> Vec<&'a str>;

    /// The version to which `entry` belongs. `None` for anything but a release of `package`.
    fn version_of(&self, entry: &str, package: &str) -> Option<String>;

    /// If clients cannot use a page of which all entries are refused, returns the one of their `messages` that refuses the page.
    fn refusal_of_page<'a>(&self, messages: &'a BTreeMap<String, String>) -> Option<&'a String>;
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
