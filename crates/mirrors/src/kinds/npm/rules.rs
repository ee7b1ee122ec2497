//! The entries of an npm document are its versions. Refused ones are taken off it.
use std::collections::BTreeMap;

use super::paths::{is_abbreviated, version_sort_key};
use crate::preset::{PathRole, ReleaseRules};
use crate::record::ArtifactRecord;
use crate::subject::RequestedArtifact;

pub(super) struct VersionRules;

impl ReleaseRules for VersionRules {
    fn dated_form(&self) -> &'static str {
        "application/json"
    }

    fn undated_form(&self) -> &'static str {
        "application/vnd.npm.install-v1+json"
    }

    // npm takes a version without a date for old enough.
    fn hides_dates(&self, content_type: &str, accept: &str) -> bool {
        is_abbreviated(content_type) && !is_abbreviated(accept)
    }

    fn role_of(&self, path: &str, subject: &RequestedArtifact, is_document: bool) -> PathRole {
        let package = &subject.repository;
        let tag = path.strip_prefix(package).and_then(|rest| rest.strip_prefix('/'));
        // A registry may keep its tarballs under paths that look like `NAME/TAG`.
        let stem = path.strip_suffix(".tgz").unwrap_or_default();
        PathRole {
            entry: subject.version.clone(),
            tag: tag.map(str::to_owned),
            lists_tags: path.ends_with("/dist-tags"),
            may_be_file: is_document && stem.len() > package.len(),
        }
    }

    fn entries_of<'a>(&self, record: &'a ArtifactRecord) -> Vec<&'a str> {
        vec![&record.version]
    }

    fn version_of(&self, entry: &str, _package: &str) -> Option<String> {
        Some(entry.to_owned())
    }

    fn refusal_of_page<'a>(&self, messages: &'a BTreeMap<String, String>) -> Option<&'a String> {
        Some(messages.iter().max_by_key(|(version, _)| version_sort_key(version))?.1)
    }
}
