//! [`KeepRecord`]: one keep, as it is stored and as the members of a cluster share it.
use std::collections::{BTreeMap, BTreeSet, HashSet};

use serde::{Deserialize, Serialize};
use straightway_cache::{Keep, Purge};
use straightway_mirrors::record::StoredRecord;
use straightway_proxy::clock::now_ms;
use straightway_proxy::keep::StoredPart;
use straightway_proxy::redacted;

use super::messages::KeepSummary;

/// How the name of a *shelf* begins: a keep without paths that holds the records of one repository. No operator's name does.
pub(super) const SHELF_PREFIX: &str = "\u{1}records:";

/// How the name of a *lease* begins: a short keep that makes room for files while they arrive.
const LEASE_PREFIX: &str = "warming-";
/// How long a lease lasts, and how often it is renewed.
pub(crate) const LEASE_MS: u64 = 5 * 60 * 1000;
pub(crate) const RENEWAL_INTERVAL: std::time::Duration = std::time::Duration::from_mins(1);

/// A name for a new lease.
pub(crate) fn lease_name() -> String {
    format!("{LEASE_PREFIX}{:016x}", getrandom::u64().unwrap_or_default())
}

/// The paths of one version, or one path, or a shelf.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct KeepRecord {
    pub(super) name: String,
    pub(super) typed_names: BTreeSet<String>,
    /// As in [`Keep::until_ms`].
    pub(super) until_ms: u64,
    /// The `Host` of the requests for its paths.
    pub(super) host: String,
    /// By their stems.
    pub(super) paths: BTreeMap<String, KeptPath>,
    /// Whether it needs the shelf of its repository.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_imported: bool,
    /// Those of a shelf. The table leaves them on the disk.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) artifacts: Vec<StoredRecord>,
    /// By the stem at which clients ask for it, each branch and tag of a shelf. A purge finds them by that.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) pointers: BTreeMap<String, ShelfPointer>,
}

/// A branch or a tag at one mirror.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ShelfPointer {
    pub(super) root: String,
    pub(super) tag: String,
}

/// A path at the node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent fields of a stored format")]
pub(super) struct KeptPath {
    pub(super) path: String,
    /// The key of its body, if that lies under its digest.
    pub(super) blob: Option<String>,
    /// 0 if that is not known.
    pub(super) bytes: u64,
    pub(super) is_document: bool,
    /// What was seen under its stem. The node fetches only that again, so it never races with `warm`.
    pub(super) stored: StoredPart,
    /// The same for the blob.
    pub(super) has_blob: bool,
    /// Whether its body is long, and has to lie whole on each holder.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_indivisible: bool,
    /// Drawn when the path enters its keep. A purge takes it out, so the same generation means that there was none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) generation: Option<u32>,
    /// Those of the responses under its stem. A purge of a tag finds the path by them while its disk or member is away.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) tags: BTreeSet<String>,
    /// A path without a generation may not know its tags. They do not matter until any tag is purged.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) has_met_tag_purge: bool,
}

/// The stems that some purges cover, wholly or in part.
#[derive(Debug, Default)]
pub(super) struct PurgedStems {
    prefixes: Vec<String>,
    stems: HashSet<String>,
    /// Those whose files behind signed links are covered.
    linked: HashSet<String>,
    tags: BTreeSet<String>,
}

impl KeepRecord {
    pub(super) fn is_shelf(&self) -> bool {
        self.name.starts_with(SHELF_PREFIX)
    }

    pub(super) fn is_lease(&self) -> bool {
        self.name
            .strip_prefix(LEASE_PREFIX)
            .is_some_and(|own| own.len() == 16 && u64::from_str_radix(own, 16).is_ok())
    }

    /// The roots of the mirrors at which a shelf has own models.
    pub(super) fn own_roots(&self) -> BTreeSet<String> {
        self.artifacts.iter().filter(|it| it.artifact.is_own).map(|it| it.root.clone()).collect()
    }

    /// A shelf without what has ended. `None`: nothing is left.
    pub(super) fn tidied(mut self) -> Option<Self> {
        let now_ms = now_ms();
        self.artifacts.retain(|own| own.until_ms() > now_ms);
        let tags =
            self.artifacts.iter().flat_map(|own| own.tags.keys().map(|tag| (&own.root, tag)));
        let tags: HashSet<_> = tags.collect();
        self.pointers.retain(|_, own| tags.contains(&(&own.root, &own.tag)));
        self.until_ms = self.artifacts.iter().map(StoredRecord::until_ms).max()?;
        Some(self)
    }

    /// Each stem with the bytes that lie under it, and whether it is that of a document. Paths may share a blob.
    pub(super) fn stems(&self) -> impl Iterator<Item = (&str, u64, bool)> {
        self.paths.iter().flat_map(|(stem, own)| {
            let bytes = if own.blob.is_some() { 0 } else { own.bytes };
            let blob = own.blob.as_deref().map(|blob| (blob, own.bytes, false));
            [(stem.as_str(), bytes, own.is_document)].into_iter().chain(blob)
        })
    }

    /// This record, with the paths and names that an earlier one of its name has besides.
    pub(super) fn added_to(mut self, earlier: Option<&Self>) -> Self {
        let Some(earlier) = earlier else { return self };
        self.is_imported |= earlier.is_imported;
        self.typed_names.extend(earlier.typed_names.iter().cloned());
        if self.is_shelf() {
            let added = std::mem::replace(&mut self.artifacts, earlier.artifacts.clone());
            StoredRecord::add_all(&mut self.artifacts, &added);
            self.pointers.extend(earlier.pointers.clone());
            self.until_ms = self.until_ms.max(earlier.until_ms);
        }
        for (stem, old) in &earlier.paths {
            let new = self.paths.entry(stem.clone()).or_insert_with(|| old.clone());
            new.continue_from(old);
            if new.blob.is_none() || new.blob == old.blob {
                new.blob.clone_from(&old.blob);
                new.bytes = if new.bytes == 0 { old.bytes } else { new.bytes };
                new.stored = new.stored.max(old.stored);
                new.has_blob |= old.has_blob;
            }
        }
        self
    }

    pub(super) fn is_touched_by(&self, purged: &PurgedStems) -> bool {
        let has_all = || purged.prefixes.iter().any(String::is_empty);
        self.is_shelf() && (has_all() || self.pointers.keys().any(|stem| purged.covers(stem)))
            || self.paths.iter().any(|(stem, own)| {
                purged.covers_path(stem, own) || own.ignores_tags() && !purged.tags.is_empty()
            })
    }

    /// What a purge leaves of it. `None`: no file of its own, but at most documents and files that other versions have too.
    pub(super) fn without(&self, purged: &PurgedStems) -> Option<Self> {
        if self.is_shelf() {
            let ended = self.pointers.iter().filter(|(stem, _)| purged.covers(stem));
            let (ended, mut rest): (HashSet<_>, _) =
                (ended.map(|(_, own)| (&own.root, &own.tag)).collect(), self.clone());
            // Only `rm` gives the name of an own model back to its service.
            rest.artifacts
                .retain(|it| it.artifact.is_own || !purged.prefixes.iter().any(String::is_empty));
            for StoredRecord { artifact, root, tags, .. } in &mut rest.artifacts {
                tags.retain(|tag, _| artifact.is_own || !ended.contains(&(root, tag)));
            }
            return rest.tidied();
        }
        let version = self.name.rsplit(['@', ':']).next().filter(|_| !self.name.starts_with('/'));
        let rank = |(stem, own): (&String, &KeptPath)| {
            let has_version = version.is_some_and(|version| stem.contains(version));
            (redacted(&own.path) == self.name, !own.is_document, has_version)
        };
        let mut rest = self.clone();
        rest.paths.retain(|stem, own| !purged.covers_path(stem, own));
        for own in rest.paths.values_mut().filter(|own| own.ignores_tags()) {
            own.has_met_tag_purge = !purged.tags.is_empty();
        }
        (rest.paths.iter().map(rank).max() == self.paths.iter().map(rank).max()).then_some(rest)
    }

    pub(super) fn summary(&self) -> KeepSummary {
        let mut stems = BTreeMap::new();
        stems.extend(self.stems().map(|(stem, bytes, _)| (stem, bytes)));
        KeepSummary {
            name: self.name.clone(),
            typed_names: self.typed_names.iter().cloned().collect(),
            kept_until_ms: (self.until_ms != Keep::FOREVER).then_some(self.until_ms),
            paths: self.paths.len(),
            shortage: None,
            bytes: stems.into_values().fold(0, u64::saturating_add),
        }
    }
}

impl KeptPath {
    /// Takes over what tells that the path has not been purged.
    pub(super) fn continue_from(&mut self, earlier: &Self) {
        (self.generation, self.has_met_tag_purge) = (earlier.generation, earlier.has_met_tag_purge);
        self.tags.extend(earlier.tags.iter().cloned());
    }

    pub(super) fn ignores_tags(&self) -> bool {
        self.generation.is_none() && !self.has_met_tag_purge
    }
}

impl PurgedStems {
    /// A record may not know of a tag yet, so add the keys that have it too.
    pub(super) fn add(&mut self, what: &Purge) {
        let key = match what {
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
            self.linked.insert(url.to_owned());
            return;
        }
        self.stems.extend(Keep::stems_of(key).map(str::to_owned));
    }

    fn covers_path(&self, stem: &str, own: &KeptPath) -> bool {
        self.covers(stem)
            || !self.tags.is_disjoint(&own.tags)
            || own.blob.as_ref().is_some_and(|blob| self.covers(blob))
            || own.path.contains('?') && self.linked.contains(stem)
    }

    fn covers(&self, stem: &str) -> bool {
        self.stems.contains(stem) || self.prefixes.iter().any(|prefix| stem.starts_with(prefix))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn image() -> KeepRecord {
        let path = |stem: &str, blob: Option<&str>| {
            let (is_document, blob) = (blob.is_none(), blob.map(|blob| format!("o/#{blob}")));
            (
                format!("o/app/{stem}"),
                KeptPath { blob, is_document, bytes: 1, ..KeptPath::default() },
            )
        };
        KeepRecord {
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
        let (key, prefix) = (|it: &str| Purge::Key(it.into()), |it: &str| Purge::Prefix(it.into()));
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

    #[test]
    fn a_blob_of_several_paths_counts_once() {
        assert_eq!(image().summary().bytes, 3);
    }
}
