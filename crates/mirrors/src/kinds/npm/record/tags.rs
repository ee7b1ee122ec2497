//! Moves the dist-tags of an npm document as versions are added, left out or withdrawn.
use std::mem::take;

use serde_json::{Value, json};

use super::{PackageDocument, prerelease_label, version_sort_key};

impl PackageDocument {
    /// Points the dist-tag `tag` to `version` if the tag is unset or points to a lower version, and returns whether it changed. Only a
    /// withdrawal moves a tag backwards.
    pub(super) fn advance_tag(&mut self, tag: &str, version: &str) -> bool {
        let is_newer = self.tags.get(tag).and_then(Value::as_str).map(version_sort_key)
            < Some(version_sort_key(version));
        if is_newer {
            self.tags.insert(tag.to_owned(), version.into());
        }
        is_newer
    }

    /// Repoints each dist-tag whose version is unavailable to its [predecessor](Self::predecessor), or else drops it.
    pub(super) fn repair_dangling_tags(&mut self) {
        let mut tags = take(&mut self.tags);
        tags.retain(|_, tag_target| {
            let named = tag_target.as_str().unwrap_or_default();
            if self.versions.contains_key(named) || self.passed.contains(named) {
                return true;
            }
            self.predecessor(named).map(|older| *tag_target = json!(older)).is_some()
        });
        self.tags = tags;
    }

    /// Takes the tags off the withdrawn versions. One that no other version has had goes to the [predecessor](Self::predecessor).
    pub(super) fn lower_withdrawn_tags(&mut self) {
        let mut lowered = take(&mut self.withdrawn_tags);
        self.tags.retain(|tag, target| {
            let withdrawn = target.as_str().and_then(|number| self.withdrawn.get(number));
            lowered.extend(withdrawn.map(|number| (tag.clone(), number.clone())));
            withdrawn.is_none()
        });
        for (tag, number) in lowered {
            if let Some(older) = self.predecessor(&number).cloned() {
                self.tags.entry(tag).or_insert(older.into());
            }
        }
    }

    /// The newest version before `number` that has the same pre-release label and is not withdrawn.
    fn predecessor(&self, number: &str) -> Option<&String> {
        let older_versions = self.versions.keys().chain(&self.passed).filter(|candidate| {
            prerelease_label(candidate).eq(prerelease_label(number))
                && version_sort_key(candidate) < version_sort_key(number)
                && !self.withdrawn.contains(*candidate)
        });
        older_versions.max_by_key(|candidate| version_sort_key(candidate))
    }
}
