//! The entries of an npm document are its versions. Refused ones are taken off it.
use std::collections::BTreeMap;

use super::paths::{is_abbreviated, version_sort_key};
use crate::preset::{PathRole, ReleaseRules};
use crate::subject::RequestedArtifact;

pub(super) struct VersionRules;

impl ReleaseRules for VersionRules {
    fn has_dates(&self) -> bool {
        true
    }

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

    fn may_bring_file(&self, path: &str) -> bool {
        // That folder has a package's tags and access rights.
        path.strip_prefix("-/package/").is_none_or(|rest| rest.contains("/-/"))
    }

    fn refusal_of_page<'a>(&self, messages: &'a BTreeMap<String, String>) -> Option<&'a String> {
        Some(messages.iter().max_by_key(|(version, _)| version_sort_key(version))?.1)
    }
}
