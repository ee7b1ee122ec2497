//! [`LegacyKeepRecord`]: the format in which pre-ledger releases stored and replicated a keep.
use std::collections::{BTreeMap, BTreeSet, HashSet};

use serde::{Deserialize, Serialize};
use straightway_cache::{Keep, Purge};
use straightway_mirrors::record::{ArtifactRecord, RecordReason, TagTarget};
use straightway_proxy::clock::now_ms;
use straightway_proxy::keep::Completeness;
use straightway_proxy::redacted;

/// The name prefix of a *shelf*: a keep that has no paths and stores the artifact records of one repository. Operators cannot create such
/// names.
const SHELF_PREFIX: &str = "\u{1}records:";

/// The name prefix of a *lease*: a short-lived keep that reserves space for files during their download.
const LEASE_PREFIX: &str = "warming-";
/// A keep in the legacy format. It holds the paths of one version, or a single path, or the artifact records of one repository (a *shelf*).
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::ledger) struct LegacyKeepRecord {
    pub(super) name: String,
    pub(super) typed_names: BTreeSet<String>,
    /// When the keep expires, in milliseconds since the Unix epoch, or [`Keep::FOREVER`].
    pub(super) until_ms: u64,
    /// The `Host` header with which clients request the kept paths.
    pub(super) host: String,
    /// The kept paths, keyed by cache key prefix.
    pub(super) paths: BTreeMap<String, LegacyKeptPath>,
    /// Whether the version was imported, and so depends on the stored artifact records of its repository.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_imported: bool,
    /// The artifact records of one repository. Empty unless this keep is a [shelf](SHELF_PREFIX).
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) artifacts: Vec<ShelfRecord>,
    /// Maps the cache key of a branch's or tag's URL to that branch or tag, so that a purge of the key can remove it from `artifacts`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) pointers: BTreeMap<String, ShelfPointer>,
}

/// One artifact version at one mirror, in the storage format that predates the ledger.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ShelfRecord {
    /// The description of the artifact version. Its tags and signatures are stored separately, in the `tags` field.
    pub(super) artifact: ArtifactRecord,
    /// The cache key prefix of the version's mirror.
    pub(super) root: String,
    pub(super) reason: RecordReason,
    /// The time until which the version is kept, in milliseconds since the Unix epoch, or 0 if it is not kept.
    kept_until_ms: u64,
    stored_ms: u64,
    pub(super) tags: BTreeMap<String, TagTarget>,
}

/// A branch or tag with the cache key prefix of its mirror, in the storage format that predates the ledger.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ShelfPointer {
    pub(super) root: String,
    pub(super) tag: String,
}

/// One kept URL path in the legacy format.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent fields of a stored format")]
pub(super) struct LegacyKeptPath {
    pub(super) path: String,
    /// The cache key of the body, if the body is stored by digest.
    pub(super) blob: Option<String>,
    /// The length of the body, or 0 if that is not known.
    pub(super) bytes: u64,
    pub(super) is_document: bool,
    /// Which part of the response is known to have been cached. Repair refetches only that part, because the `warm` command may still be
    /// downloading the rest.
    pub(super) stored: Completeness,
    /// Whether the blob has been seen in the cache.
    pub(super) has_blob: bool,
    /// Whether the body is large but cannot be split across members, so that each replica must be complete.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_indivisible: bool,
    /// A number assigned when the path is added to the keep. A path that is purged and added again gets a new number, so an unchanged
    /// number proves that the path was not purged.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) generation: Option<u32>,
    /// The purge tags of the path's responses. They let a tag purge find the path even while its disk or member is unreachable.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) tags: BTreeSet<String>,
    /// Whether a purge by tag may have matched this path without being detected. An old entry without a `generation` may have an incomplete
    /// `tags` list. Any purge by tag therefore sets this flag on such an entry.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) has_met_tag_purge: bool,
}

/// The key prefixes, keys and tags of a set of purges. Used to test whether the purges affect a kept path, wholly or in part.
#[derive(Debug, Default)]
pub(super) struct PurgedStems {
    prefixes: Vec<String>,
    stems: HashSet<String>,
    /// The URLs whose signed-link variants (keys with the suffix `#link-…`) are purged.
    signed_link_urls: HashSet<String>,
    tags: BTreeSet<String>,
}

impl LegacyKeepRecord {
    pub(super) fn is_shelf(&self) -> bool {
        self.name.starts_with(SHELF_PREFIX)
    }

    pub(super) fn is_lease(&self) -> bool {
        self.name
            .strip_prefix(LEASE_PREFIX)
            .is_some_and(|suffix| suffix.len() == 16 && u64::from_str_radix(suffix, 16).is_ok())
    }

    /// Removes the expired entries from `artifacts`, and the `pointers` whose tags are gone. Returns `None` if no artifact remains.
    fn without_expired(mut self) -> Option<Self> {
        let now_ms = now_ms();
        self.artifacts.retain(|record| record.until_ms() > now_ms);
        let tags = self
            .artifacts
            .iter()
            .flat_map(|record| record.tags.keys().map(|tag| (&record.root, tag)));
        let tags: HashSet<_> = tags.collect();
        self.pointers.retain(|_, pointer| tags.contains(&(&pointer.root, &pointer.tag)));
        self.until_ms = self.artifacts.iter().map(ShelfRecord::until_ms).max()?;
        Some(self)
    }

    pub(super) fn is_touched_by(&self, purged_stems: &PurgedStems) -> bool {
        let purges_all = || purged_stems.prefixes.iter().any(String::is_empty);
        self.is_shelf()
            && (purges_all() || self.pointers.keys().any(|stem| purged_stems.covers(stem)))
            || self.paths.iter().any(|(stem, path)| {
                purged_stems.covers_path(stem, path)
                    || path.ignores_tags() && !purged_stems.tags.is_empty()
            })
    }

    /// Returns a copy of the record without the purged paths. Returns `None` if the keep should be deleted because its main content is
    /// gone, for example if only metadata or shared files remain.
    pub(super) fn without(&self, purged_stems: &PurgedStems) -> Option<Self> {
        if self.is_shelf() {
            let purged_tags = self.pointers.iter().filter(|(stem, _)| purged_stems.covers(stem));
            let purged_tags: HashSet<_> =
                purged_tags.map(|(_, pointer)| (&pointer.root, &pointer.tag)).collect();
            let mut updated_record = self.clone();
            // Models imported from local folders survive even a purge of everything. Only `rm` removes them, and lets their names resolve
            // to the upstream service again.
            updated_record.artifacts.retain(|record| {
                record.artifact.is_own || !purged_stems.prefixes.iter().any(String::is_empty)
            });
            for ShelfRecord { artifact, root, tags, .. } in &mut updated_record.artifacts {
                tags.retain(|tag, _| artifact.is_own || !purged_tags.contains(&(root, tag)));
            }
            return updated_record.without_expired();
        }
        let version = self.name.rsplit(['@', ':']).next().filter(|_| !self.name.starts_with('/'));
        let rank = |(stem, kept_path): (&String, &LegacyKeptPath)| {
            let has_version = version.is_some_and(|version| stem.contains(version));
            (redacted(&kept_path.path) == self.name, !kept_path.is_document, has_version)
        };
        let mut updated_record = self.clone();
        updated_record.paths.retain(|stem, kept_path| !purged_stems.covers_path(stem, kept_path));
        for kept_path in
            updated_record.paths.values_mut().filter(|kept_path| kept_path.ignores_tags())
        {
            kept_path.has_met_tag_purge = !purged_stems.tags.is_empty();
        }
        (updated_record.paths.iter().map(rank).max() == self.paths.iter().map(rank).max())
            .then_some(updated_record)
    }
}

impl ShelfRecord {
    fn until_ms(&self) -> u64 {
        if self.reason == RecordReason::Kept { self.kept_until_ms } else { u64::MAX }
    }
}

impl LegacyKeptPath {
    fn ignores_tags(&self) -> bool {
        self.generation.is_none() && !self.has_met_tag_purge
    }
}

impl PurgedStems {
    /// Adds a purge to the set. For a purge by tag, the caller should also add a purge for each key with that tag. The tag alone could miss
    /// a kept path, because the path's record may not list the tag yet.
    pub(super) fn add(&mut self, purge: &Purge) {
        let key = match purge {
            Purge::Key(key) => key,
            Purge::Prefix(prefix) => {
                self.prefixes.push(prefix.clone());
                prefix
            }
            Purge::All => return self.prefixes.push(String::new()),
            Purge::Tag(tag) => return self.tags.extend([tag.clone()]),
            _ => return,
        };
        if let Some(url) = key.strip_suffix("#link-") {
            self.signed_link_urls.insert(url.to_owned());
            return;
        }
        self.stems.extend(Keep::stems_of(key).map(str::to_owned));
    }

    fn covers_path(&self, stem: &str, kept_path: &LegacyKeptPath) -> bool {
        self.covers(stem)
            || !self.tags.is_disjoint(&kept_path.tags)
            || kept_path.blob.as_ref().is_some_and(|blob| self.covers(blob))
            || kept_path.path.contains('?') && self.signed_link_urls.contains(stem)
    }

    fn covers(&self, stem: &str) -> bool {
        self.stems.contains(stem) || self.prefixes.iter().any(|prefix| stem.starts_with(prefix))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn image() -> LegacyKeepRecord {
        let path = |stem: &str, blob: Option<&str>| {
            let is_document = blob.is_none();
            let blob = blob.map(|blob| format!("o/#{blob}"));
            (
                format!("o/app/{stem}"),
                LegacyKeptPath { blob, is_document, bytes: 1, ..LegacyKeptPath::default() },
            )
        };
        LegacyKeepRecord {
            is_imported: false,
            name: "docker:team/app@sha256:11".to_owned(),
            typed_names: ["docker:team/app".to_owned()].into(),
            until_ms: 1,
            host: String::new(),
            artifacts: Vec::new(),
            pointers: BTreeMap::new(),
            paths: BTreeMap::from([
                path("manifests/latest", Some("sha256:11")),
                path("manifests/sha256:11", Some("sha256:11")),
                path("blobs/sha256:22", Some("sha256:22")),
                path("tags/list", None),
            ]),
        }
    }

    #[test]
    fn a_purge_drops_paths_and_ends_a_keep_without_a_file_of_its_own() {
        let key = |key: &str| Purge::Key(key.into());
        let prefix = |prefix: &str| Purge::Prefix(prefix.into());
        for (what, left) in [
            (key("o/app/manifests/late"), Some(4)),
            (prefix("o/app/tags/list#link-"), Some(4)),
            (key("o/app/manifests/latest#name"), Some(3)),
            (prefix("o/app/tags/list#"), Some(3)),
            (key("o/#sha256:22"), Some(3)),
            (key("o/#sha256:11"), None),
            (prefix("o/app/manifests/sha"), None),
            (Purge::All, None),
        ] {
            let mut purged = PurgedStems::default();
            purged.add(&what);
            assert_eq!(image().without(&purged).map(|rest| rest.paths.len()), left, "{what:?}");
        }
    }
}
